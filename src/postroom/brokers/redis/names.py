"""Build the names of the driver's Redis keys and pseudo-consumers."""

from dataclasses import dataclass

GIVEN_BACK, LATER = b"postroom:given-back", b"postroom:later"
"""The pseudo-consumers that hold requeued entries, and entries that wait for a retry."""


@dataclass(frozen=True, slots=True)
class Names:
    """The names of the driver's keys, which all start with one prefix."""

    prefix: str

    def stream(self, topic: str) -> bytes:
        """Return the stream of a topic. Raises UnicodeEncodeError."""
        return f"{self.prefix}:{topic}".encode()

    def dead(self, group: str) -> bytes:
        """Return the stream of a group's dead letters."""
        return f"{self.prefix}.dead:{group}".encode()

    def delayed(self, group: str, topic: str) -> bytes:
        """Return the sorted set of the entries that wait for a retry, scored by due time."""
        return f"{self.prefix}.delayed:{_escaped(group)}:{topic}".encode()

    def active(self, group: str) -> bytes:
        """Return the key that names a group's single active consumer."""
        return f"{self.prefix}.active:{group}".encode()

    @property
    def topics(self) -> bytes:
        """The set of the topics for which groups were created."""
        return f"{self.prefix}.topics".encode()


def _escaped(group: str) -> str:
    """Escape colons in a group name, so that each (group, topic) pair has a unique key."""
    return group.replace("%", "%25").replace(":", "%3A")
