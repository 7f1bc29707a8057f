"""Name the Redis keys, and list the topology: a stream per topic, with its consumer groups.

Beside the streams, `postroom.topics` is the set of topics that have groups, and
`postroom.active:GROUP` names the group's reader. `postroom.members.1:GROUP` has the leases of the
reader and its standbys. With 12 partitions, that key is `postroom.members.12:GROUP`, and partition
3 has `postroom.3of12.active:GROUP` and `postroom.3of12.delayed:GROUP:TOPIC`. Each partition uses
one connection in the process that owns it.

When a group handles a new topic, the subscribing consumer adds the group to that stream. It also
creates a missing stream, except with `delete_acked`: its group would be the only one, and would
delete entries that other groups need. An existing stream accepts messages even without groups. A
group that was dropped just before a loss of data may reappear.
"""

from dataclasses import dataclass, replace

from postroom._internal.clock import to_micros
from postroom.broker import Source, TopologyPart
from postroom.brokers.sources import DEFAULT_SOURCE, group_must_exist

REQUEUED, DELAYED = b"postroom:given-back", b"postroom:later"
"""The pseudo-consumers that hold requeued entries, and entries that wait for a retry."""
OWN_CONSUMERS = "postroom:"
"""The prefix of our consumer names in a stream that others own."""
_MAX_SEQUENCE = 2**64 - 1


@dataclass(frozen=True, slots=True)
class Names:
    """The names of the driver's keys, which all start with one prefix."""

    prefix: str
    partition: int | None = None
    """The partition to which streams, retries and the active consumer belong."""
    partitions: int | None = None
    source: Source = DEFAULT_SOURCE
    """A stream that it names is the only topic, and has no prefix."""

    def split(self, partitions: int | None) -> list[Names]:
        """Return the names of each partition; without partitions, only the plain names."""
        numbers = [None] if partitions is None else range(partitions)
        return [replace(self, partition=number, partitions=partitions) for number in numbers]

    def group(self, group: str) -> str:
        """Return a group's name in Redis."""
        return self.source.group or group

    def _lease_scope(self, group: str) -> str:
        stream = self.source.stream
        return f"{_escaped(self.group(group))}:{stream}" if stream else group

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
        return f"{self.prefix}.members.{partitions}:{self._lease_scope(group)}".encode()

    def stream(self, topic: str) -> bytes:
        """Return the stream of a topic. Raises UnicodeEncodeError."""
        return (self.source.stream or f"{self._base}:{topic}").encode()

    def dead(self, group: str) -> bytes:
        """Return the stream of a group's dead letters."""
        return f"{self.prefix}.dead:{group}".encode()

    def delayed(self, group: str, topic: str) -> bytes:
        """Return the sorted set of the entries that wait for a retry, scored by due time."""
        return f"{self._base}.delayed:{_escaped(group)}:{topic}".encode()

    def gap(self, group: str, topic: str) -> bytes:
        """Return the key that notes a group's trimmed entries until its consumer records them."""
        return f"{self._base}.gap:{_escaped(group)}:{topic}".encode()

    def left(self, group: str, topic: str) -> bytes:
        """Return the key that exists for two seconds after one of a group's consumers has left."""
        return f"{self._base}.left:{_escaped(group)}:{topic}".encode()

    def active(self, group: str) -> bytes:
        """Return the key that names a group's single active consumer."""
        part = "" if self.partition is None else f".{self.partition}of{self.partitions}"
        return f"{self.prefix}{part}.active:{self._lease_scope(group)}".encode()

    @property
    def topics(self) -> bytes:
        """The set of the topics for which groups were created."""
        return f"{self.prefix}.topics".encode()


def _escaped(group: str) -> str:
    """Escape colons in a group name, so that each (group, topic) pair has a unique key."""
    return group.replace("%", "%25").replace(":", "%3A")


def id_before(entry: bytes) -> str:
    """Return the highest id that is below an entry's."""
    milliseconds, sequence = map(int, entry.split(b"-"))
    return f"{milliseconds}-{sequence - 1}" if sequence else f"{milliseconds - 1}-{_MAX_SEQUENCE}"


def start_id(source: Source, since: bytes = b"0") -> bytes:
    """Return the id after which a new group starts, which is not before `since`."""
    if isinstance(source.start, str):
        return b"$" if source.start == "latest" else since
    milliseconds = to_micros(source.start) // 1000
    if milliseconds <= int(since.partition(b"-")[0]):
        return since
    return b"%d-%d" % (milliseconds - 1, _MAX_SEQUENCE)


def stream_part(names: Names, topic: str) -> TopologyPart:
    """Describe a topic's stream. Raises ValueError for a name that is not valid Unicode."""
    content = "one topic" if names.partitions is None else "one partition of a topic"
    foreign = names.source.stream is not None
    detail = f"holds {content}; trimmed only with maxlen or delete_acked"
    return TopologyPart(
        kind="stream",
        name=names.stream(topic).decode(),
        detail="never trimmed by Postroom" if foreign else detail,
        foreign=foreign,
    )


def group_part(names: Names, group: str, topic: str) -> TopologyPart:
    """Describe a group of a stream. Raises ValueError for a name that is not valid Unicode."""
    group.encode()
    start = str(names.source.start)
    start = {"earliest": "the oldest entry", "latest": "the end"}.get(start, start)
    foreign = group_must_exist(names.source)
    detail = f"starts at {start}; entries are acknowledged explicitly"
    return TopologyPart(
        kind="group",
        name=f"{names.group(group)} of {names.stream(topic).decode()}",
        detail="continues with its pending entries" if foreign else detail,
        foreign=foreign,
    )
