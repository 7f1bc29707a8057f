"""Remember each topic's groups, so that they can be restored if the server loses them."""

from collections.abc import Collection


class Roster:
    """The groups of each topic, as last read from the server."""

    def __init__(self) -> None:
        """Start empty."""
        self._groups: dict[str, frozenset[bytes]] = {}

    def of(self, topic: str) -> frozenset[bytes]:
        """Return the last known groups of the topic."""
        return self._groups.get(topic, frozenset())

    def note(self, topic: str, groups: Collection[bytes]) -> None:
        """Replace the topic's known groups."""
        self._groups[topic] = frozenset(groups)

    def forget(self, group: str, topics: Collection[str] | None) -> None:
        """Remove a dropped group from all or these topics."""
        for topic, groups in self._groups.items():
            if topics is None or topic in topics:
                self._groups[topic] = groups - {group.encode("utf-8", "surrogateescape")}
