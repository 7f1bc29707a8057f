"""The places that hold messages: the rows of a database, and a broker's dead letters."""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial

from postroom.broker import DeadLetter, HasDeadLetters, QueueStatus
from postroom.consumer import Consumer
from postroom.consumer.receiving.identifier import Identifier
from postroom.errors import BrokerUnavailable, CodecUnavailable
from postroom.ids import own
from postroom.message import Entry, Message
from postroom.operations.selection import ALL, Selection, count_rows, scan_rows
from postroom.operations.sources import Database
from postroom.store import Query, consumer_of, inbox_route
from postroom.store.external import error_of

NEVER = datetime.min.replace(tzinfo=UTC)
"""Stands for a missing time, and sorts first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessage:
    """A dead message in the database, which has an `entry`, or in a `broker`."""

    message: Message
    error: str | None
    attempts: int
    dead_at: datetime | None
    consumer: str | None
    """The consumer that failed on it; None if it could not be published."""
    entry: Entry | None = None
    """Its row in the database."""
    broker: str | None = None
    """The name of its broker in the settings."""
    position: int | None = None
    """Identifies it in its broker, where several dead letters can have the same id."""

    @property
    def route(self) -> str:
        """The route of its row; for a broker's dead letter, the route of its consumer's inbox."""
        return self.entry.route if self.entry else inbox_route(self.consumer or "")


@dataclass(frozen=True, slots=True, eq=False)
class StoreSource:
    """The matching rows of one database."""

    database: Database
    query: Query
    skipped: Collection[str] = ()
    """The routes that it leaves out, because another source has them."""

    @property
    def server(self) -> Database:
        """What fails if it cannot be read."""
        return self.database

    async def read(self, ids: Collection[str] | None = None) -> AsyncIterator[DeadMessage]:
        """Yield the rows page by page; `ids` narrows them."""
        if not self.database.down:
            query = replace(self.query, ids=ids or self.query.ids)
            async for entry in scan_rows(self.database.store, query):
                if entry.route not in self.skipped:
                    yield message_of_row(entry)

    async def count(self) -> int:
        """Count the rows without reading them."""
        store, query = self.database.store, self.query
        skipped = [await count_rows(store, replace(query, route=route)) for route in self.skipped]
        return await count_rows(store, query) - sum(skipped)


def message_of_row(entry: Entry) -> DeadMessage:
    """Return a row in the form that it shares with a broker's dead letter."""
    return DeadMessage(
        message=entry.message,
        error=error_of(entry),
        attempts=entry.attempts,
        dead_at=entry.settled_at,
        consumer=consumer_of(entry.route),
        entry=entry,
    )


@dataclass(slots=True, eq=False)
class BrokerSource:
    """The matching dead letters of one consumer group in one broker."""

    broker: HasDeadLetters
    server: str
    """The broker's name in the settings."""
    group: str
    consumer: str
    """The name of the group's consumer in its inbox."""
    selection: Selection = field(default_factory=Selection)
    ids: Collection[str] | None = None
    """If given, it has only the dead letters with these message ids."""
    receiver: Consumer | None = None
    """The group's consumer, if it is loaded; its rules identify the dead letters."""
    _letters: Sequence[DeadLetter] | None = field(default=None, init=False)

    async def letters(self) -> Sequence[DeadLetter]:
        """Read the dead letters once, because that is costly; most brokers must read all."""
        if self._letters is None:
            has_own_ids = self.receiver is None or self.receiver.ids is own
            if self.ids is not None and has_own_ids and self.broker.looks_up_dead_letters:
                letters = await self.broker.dead_letters_with(self.group, self.ids)
            else:
                letters = await self.broker.dead_letters(self.group, limit=ALL)
            self._letters = await self.identified(letters)
        return self._letters

    async def identified(self, letters: Sequence[DeadLetter]) -> Sequence[DeadLetter]:
        """Return them as their consumer sees them, since the broker keeps the original."""
        if self.receiver is None or not (identifier := Identifier(self.receiver)).is_active:
            return letters
        identified = []
        for letter in letters:
            try:
                message = await identifier.run(partial(identifier.of_dead_letter, letter.message))
            except CodecUnavailable as error:  # a selection by id or key would miss it
                raise BrokerUnavailable(error.reason) from error
            identified.append(replace(letter, message=message))
        return identified

    async def read(self, ids: Collection[str] | None = None) -> AsyncIterator[DeadMessage]:
        """Yield the matches, oldest first; `ids` narrows them."""
        ids, selection = ids or self.ids, self.selection
        for letter in await self.letters():
            if (
                (ids is None or letter.message.id in ids)
                and selection.type in {None, letter.message.type}
                and selection.key in {None, letter.message.key}
                and (selection.since is None or letter.died_at >= selection.since)
                and (selection.until is None or letter.died_at < selection.until)
            ):
                yield DeadMessage(
                    message=letter.message,
                    error=letter.reason,
                    attempts=letter.attempts,
                    dead_at=letter.died_at,
                    consumer=self.consumer,
                    broker=self.server,
                    position=letter.position,
                )

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the group's queues as they are now."""
        return [queue for queue in await self.broker.queues() if queue.group == self.group]


MessageSource = StoreSource | BrokerSource
