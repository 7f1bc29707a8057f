"""Name the Redis keys, and list the topology: a stream per topic, with its consumer groups."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from postroom.broker import TopologyPart

REQUEUED, DELAYED = b"postroom:given-back", b"postroom:later"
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


def parts(names: Names, groups: Mapping[str, Sequence[str]]) -> list[TopologyPart]:
    """Return the streams and groups needed for these groups and topics, in creation order.

    Raises ValueError for names that cannot be encoded as UTF-8.
    """
    found: dict[tuple[str, str], TopologyPart] = {}
    for group, topics in groups.items():
        for topic in topics:
            stream = _text(names, topic)
            group.encode()
            for part in (
                TopologyPart(
                    kind="stream",
                    name=stream,
                    detail="holds one topic; trimmed only with maxlen or delete_acked",
                ),
                TopologyPart(
                    kind="group",
                    name=f"{group} of {stream}",
                    detail="starts at the oldest entry; entries are acknowledged explicitly",
                ),
            ):
                found.setdefault((part.kind, part.name), part)
    return list(found.values())


def _text(names: Names, topic: str) -> str:
    return names.stream(topic).decode()
