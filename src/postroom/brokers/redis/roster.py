"""Which groups a topic has, for the day on which the server has lost them."""

from collections.abc import Collection


class Roster:
    """Remembers the groups of each topic, as they were at the last look."""

    def __init__(self) -> None:
        """Know of none yet."""
        self._groups: dict[str, frozenset[bytes]] = {}

    def of(self, topic: str) -> frozenset[bytes]:
        """Return the groups that the topic had."""
        return self._groups.get(topic, frozenset())

    def note(self, topic: str, groups: Collection[bytes]) -> None:
        """Remember these, and no others."""
        self._groups[topic] = frozenset(groups)

    def forget(self, group: str, topics: Collection[str] | None) -> None:
        """Let go of a group that somebody has ended, of all topics or of these."""
        for topic, groups in self._groups.items():
            if topics is None or topic in topics:
                self._groups[topic] = groups - {group.encode("utf-8", "surrogateescape")}
