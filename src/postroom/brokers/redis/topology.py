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
    partition: int | None = None
    """The partition to which streams, retries and the active consumer belong."""
    partitions: int | None = None

    def split(self, partitions: int | None) -> list["Names"]:
        """Return the names of each partition; without partitions, only the plain names."""
        if partitions is None:
            return [Names(self.prefix)]
        return [Names(self.prefix, number, partitions) for number in range(partitions)]

    @property
    def _base(self) -> str:
        """Partition 0 uses the plain keys, so it also receives from other programs."""
        return (
            f"{self.prefix}.{self.partition}of{self.partitions}" if self.partition else self.prefix
        )

    def layout(self, topic: str) -> bytes:
        """Return the key that holds a topic's number of partitions."""
        return f"{self.prefix}.partitions:{topic}".encode("utf-8", "backslashreplace")

    def members(self, group: str, partitions: int) -> bytes:
        """Return the key that lists a group's subscriptions and their partitions."""
        return f"{self.prefix}.members.{partitions}:{group}".encode()

    def stream(self, topic: str) -> bytes:
        """Return the stream of a topic. Raises UnicodeEncodeError."""
        return f"{self._base}:{topic}".encode()

    def dead(self, group: str) -> bytes:
        """Return the stream of a group's dead letters."""
        return f"{self.prefix}.dead:{group}".encode()

    def delayed(self, group: str, topic: str) -> bytes:
        """Return the sorted set of the entries that wait for a retry, scored by due time."""
        return f"{self._base}.delayed:{_escaped(group)}:{topic}".encode()

    def active(self, group: str) -> bytes:
        """Return the key that names a group's single active consumer."""
        part = "" if self.partition is None else f".{self.partition}of{self.partitions}"
        return f"{self.prefix}{part}.active:{group}".encode()

    @property
    def topics(self) -> bytes:
        """The set of the topics for which groups were created."""
        return f"{self.prefix}.topics".encode()


def _escaped(group: str) -> str:
    """Escape colons in a group name, so that each (group, topic) pair has a unique key."""
    return group.replace("%", "%25").replace(":", "%3A")


def parts(
    names: Names, groups: Mapping[str, Sequence[str]], partitions: int | None
) -> list[TopologyPart]:
    """Return the streams and groups needed for these groups and topics, in creation order.

    Raises ValueError for names that cannot be encoded as UTF-8.
    """
    found: dict[tuple[str, str], TopologyPart] = {}
    content = "one topic" if partitions is None else "one partition of a topic"
    for group, topics in groups.items():
        for stream in (_text(one, topic) for topic in topics for one in names.split(partitions)):
            group.encode()
            for part in (
                TopologyPart(
                    kind="stream",
                    name=stream,
                    detail=f"holds {content}; trimmed only with maxlen or delete_acked",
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
