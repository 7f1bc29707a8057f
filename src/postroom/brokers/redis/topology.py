"""List the required Redis topology: a stream per topic, with its consumer groups."""

from collections.abc import Mapping, Sequence

from postroom.broker import TopologyPart
from postroom.brokers.redis.names import Names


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
                TopologyPart(kind="stream", name=stream, detail="of a topic, never trimmed by us"),
                TopologyPart(
                    kind="group",
                    name=f"{group} of {stream}",
                    detail="begins with the oldest entry; is told when entries are done",
                ),
            ):
                found.setdefault((part.kind, part.name), part)
    return list(found.values())


def _text(names: Names, topic: str) -> str:
    return names.stream(topic).decode()
