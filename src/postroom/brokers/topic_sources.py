"""The sources of a broker's groups, for the drivers whose consumers can name existing topics."""

from postroom.broker import Source
from postroom.errors import SettingsError

_DEFAULT = Source()


class TopicSources:
    """Knows what each group reads, and so which topics and queues others own."""

    def __init__(self) -> None:
        self._sources: dict[str, Source] = {}
        self._foreign: set[str] = set()
        self._readers: dict[tuple[str, str], str] = {}
        """By topic and name in the broker: the consumer that reads it."""

    def add(self, group: str, source: Source) -> None:
        """Record a group's source. Raises SettingsError if two would share its messages."""
        consumer = group.partition("@")[0]  # the topics of its tenants have different prefixes
        names = [source.queue] if source.queue else source.topics
        for name in names:
            if source.queue:
                reader, key = group, (name, "")
            else:
                reader, key = consumer, (name, source.group or consumer)
            if (other := self._readers.setdefault(key, reader)) != reader:
                raise SettingsError(
                    f"the consumers {other} and {reader} would each get only a part of {name}; "
                    f"give each its own {'queue' if source.queue else 'group'}"
                )
        self._sources[group] = source
        self._foreign.update(names)

    def of(self, group: str) -> Source:
        """Return a group's source."""
        return self._sources.get(group, _DEFAULT)

    def is_foreign(self, name: str, group: str = "") -> bool:
        """Return whether a source names the topic or queue, which this group uses."""
        tenant = group.partition("@")[2]
        return name in self._foreign or name.removeprefix(f"{tenant}.") in self.of(group).topics
