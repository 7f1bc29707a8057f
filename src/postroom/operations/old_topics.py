"""Find the messages that were put before their type's topic changed, and keep the old one.

A row does not record whether `put` chose its topic. It is taken for such a choice if a consumer
reads only that topic, or if the type's current topic was already in use before it.
"""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from functools import lru_cache

from postroom.checks.finding import Finding
from postroom.checks.routes import unsent_rows
from postroom.consumer import Consumer
from postroom.consumer.derived import is_local
from postroom.ids import native, own
from postroom.message import Entry, Message, State, declared_types
from postroom.operations.groups import has_handler
from postroom.operations.notices import counted
from postroom.operations.sources import Sources
from postroom.store import Query
from postroom.store.reconciling import SentRow

_GUIDE = "see docs/guides/changing.md#change-a-topic"


def _configured_topic(sources: Sources, kind: str) -> str | None:
    route = sources.postroom.routes.of_type(kind)
    topics = (declared.topic for declared in declared_types().values() if declared.name == kind)
    return next(topics, None) or (route.topic if route else None)


def _readers(sources: Sources, route: str, topic: str, kind: str) -> list[Consumer]:
    return [
        consumer
        for consumer in sources.consumers
        if not is_local(consumer) and has_handler(sources.postroom, consumer, route, topic, kind)
    ]


def _missed_by(sources: Sources, route: str, topic: str, kind: str) -> list[str]:
    """Return the consumers that get this type from its current topic, but not from this one."""
    current = _configured_topic(sources, kind) or kind
    current_route = sources.postroom.routes.of_type(kind)
    if topic == current or current_route is None:
        return []
    old = {consumer.name for consumer in _readers(sources, route, topic, kind)}
    new = {consumer.name for consumer in _readers(sources, current_route.name, current, kind)}
    return [] if old - new else sorted(new - old)


async def _is_chosen_by_put(sources: Sources, kind: str, first_seq: int) -> bool:
    query = Query(type=kind, topic=_configured_topic(sources, kind) or kind)
    return any(row.seq < first_seq for row in await sources.main.store.find(query, limit=1))


async def unsent_to_old_topics(sources: Sources, rows: Sequence[Entry]) -> AsyncIterator[Finding]:
    """Yield a finding for each old topic among these unsent rows and the dead ones."""
    dead = await unsent_rows(sources.main.store, sources.postroom.routes, [State.DEAD])
    newest_first = sorted([*rows, *dead], key=lambda row: -row.seq)
    first_seqs = {(row.route, row.message.topic, row.message.type): row.seq for row in newest_first}
    loaded = {declared.name for declared in declared_types().values()}
    for (route, topic, kind), seq in sorted(first_seqs.items()):
        current, names = _configured_topic(sources, kind), _missed_by(sources, route, topic, kind)
        # A class that is not loaded may be what gives the topic.
        is_old = current not in {None, topic} and (topic == kind or kind in loaded)
        is_reported = names or (is_old and not _readers(sources, route, topic, kind))
        if is_reported and not await _is_chosen_by_put(sources, kind, seq):
            effect = (
                f"{', '.join(names)} would miss them" if names else "its consumers may miss them"
            )
            yield Finding(
                about=f"route {route}",
                problem=f"unsent messages of {kind} have the topic {topic}, but the type now goes "
                f"to {current or kind}, so {effect}",
                fix=f'until they are handled, register each handler of it twice, with topic="'
                f'{topic}" and topic="{current or kind}"; {_GUIDE}',
                # Without the consumers, nothing shows whether the advice has been followed.
                severity="warning" if names else "note",
            )


class SentToOldTopics:
    """Counts the sent messages that consumers lack, because they no longer read their topic."""

    def __init__(self, sources: Sources, consumers: Sequence[Consumer]) -> None:
        self._sources = sources
        self._consumers = {consumer.name: consumer for consumer in consumers}
        self._missed_by = lru_cache(maxsize=4096)(_missed_by)
        self._first_seqs: dict[tuple[str, str, str], int] = {}
        """This and the counts are by consumer, topic and type."""
        self._sent: Counter[tuple[str, str, str]] = Counter()
        self._absent: Counter[tuple[str, str, str]] = Counter()

    async def add(self, rows: Sequence[SentRow]) -> None:
        """Look up a page of sent rows."""
        groups: dict[tuple[str, str, str], list[str]] = {}
        for row in rows:
            for name in self._missed_by(self._sources, row.route, row.topic, row.type):
                groups.setdefault((name, row.topic, row.type), []).append(row.id)
                self._first_seqs.setdefault((name, row.topic, row.type), row.seq)
        for key, ids in groups.items():
            name, home = key[0], self._sources.inbox(key[0])
            if self._has_inbox_rows(name, key[2]):
                with self._sources.tolerating(home):
                    self._absent[key] += len(await home.store.unmarked(name, ids))
                    self._sent[key] += len(ids)

    def _has_inbox_rows(self, name: str, kind: str) -> bool:
        """Return whether the consumer's inbox can tell that it has handled such a message."""
        consumer, home = self._consumers.get(name), self._sources.homes.get(name)
        if consumer is None or home is None or home.down or consumer.ids not in (own, native):
            return False
        topic = _configured_topic(self._sources, kind) or kind
        return consumer.handlers.uses_inbox(Message(type=kind, topic=topic, payload=b""))

    async def warn(self) -> None:
        """Add a warning for each old topic."""
        for key, count in sorted((+self._absent).items()):
            name, topic, kind = key
            was_read = count < self._sent[key]
            if was_read or not await _is_chosen_by_put(self._sources, kind, self._first_seqs[key]):
                self._sources.warn(
                    "topic_not_read",
                    f"consumer {name}: it has not handled {counted(count, 'message')} of {kind} "
                    f"from the topic {topic}, which it does not read; register that handler with "
                    f'topic="{topic}" too, and reconcile again; {_GUIDE}',
                )
