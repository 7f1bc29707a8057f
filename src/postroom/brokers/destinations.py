"""The destinations of routes: the existing streams and queues to which they publish."""

from collections.abc import Mapping

from postroom.broker import Destination, TopologyPart
from postroom.errors import RefusedForNow


def topics_by_name(destination: Destination, topics: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the known streams or queues of a destination, each with its topics."""
    if not destination:
        return {}
    names: dict[str, list[str]] = {}
    has_placeholder = destination.name_for("", "") != example_name(destination)
    if not has_placeholder:
        names[example_name(destination)] = []
    for message_type, topic in topics.items():
        names.setdefault(destination.name_for(message_type, topic), []).append(topic)
    return names


def example_name(destination: Destination) -> str:
    """Return the name with a valid word for each placeholder, so that the rest can be checked."""
    return destination.name_for("x", "x")


def destination_part(kind: str, name: str) -> TopologyPart:
    """Describe a stream or queue that a route publishes to; its state is still unknown."""
    return TopologyPart(kind=kind, name=name, detail="keeps its settings", foreign=True)


def missing_destination(problem: str, fix: str = "let its owner create it") -> RefusedForNow:
    """Return a refusal with which the message waits, even with `allow_no_subscribers`."""
    return RefusedForNow(f"{problem}; correct the route, or {fix}", count_attempt=False)
