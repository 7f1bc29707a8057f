"""Collect what the databases and brokers know about one message.

A running `Postroom` records the last 20 failures of each message and route, with 1,000 characters
of each error. A timeline reads the last 1,000 audit records, and lists at most 100 caused rows.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial

from postroom._internal.printable import printable
from postroom.app import Postroom
from postroom.broker import DeadLetter, HasDeadLetters, QueueStatus, with_defaults
from postroom.consumer import Consumer
from postroom.desk.running_rows import is_handed_over
from postroom.message import Entry, Message, State, made_at
from postroom.message.chain import CAUSATION, header_of
from postroom.operations.dead.sources import BrokerSource
from postroom.operations.groups import by_consumer, consumer_of_group, published_topic
from postroom.operations.history import PruneCutoff
from postroom.operations.passive import broker_not_read, can_browse
from postroom.operations.running import RunningMessage, read_workers, running_messages
from postroom.operations.search_scan import CLOCK_SKEW, newest, newest_near
from postroom.operations.selection import (
    ALL,
    known_consumers,
    row_identity,
    spellings,
)
from postroom.operations.sources import Database, Sources
from postroom.store import (
    AuditRecord,
    Failure,
    Query,
    Store,
    consumer_of,
    inbox_route,
    pauses_by_route,
)
from postroom.store.browsing import Participants
from postroom.store.lane import Pause
from postroom.store.reserved_ids import notes_id
from postroom.store.workers import FinishedAttempt, Worker, fingerprint

_MAX_AUDITED = 1000
_MAX_CAUSED = 100
_NEAR = (
    "the messages that it caused were searched only around the times when it was put, sent and "
    "handled; later, scheduled or replayed ones may be missing"
)


@dataclass(slots=True, kw_only=True)
class Evidence:
    """The records of one message, before they are interpreted."""

    id: str
    at: datetime
    """When they were read, by the database's clock."""
    sources: Sources
    participants: Mapping[Database, Participants]
    queues: Mapping[str, Sequence[QueueStatus]]
    """By the name of each broker that could list them; here and in `letters`, `group` is the
    consumer's name."""
    rows: list[tuple[Database, Entry]] = field(default_factory=list)
    """Those of an outbox first."""
    handled: dict[str, datetime] = field(default_factory=dict)
    inboxes: set[Database] = field(default_factory=set)
    """The databases whose inbox was read."""
    letters: list[tuple[str, DeadLetter]] = field(default_factory=list)
    """Each with the name of its broker."""
    unread: set[str] = field(default_factory=set)
    """The consumers whose dead letters a passive query left out, and may include the message."""
    failures: list[Failure] = field(default_factory=list)
    notes: list[Failure] = field(default_factory=list)
    workers: list[Worker] = field(default_factory=list)
    pauses: list[tuple[Database, Pause]] = field(default_factory=list)
    audit: list[AuditRecord] = field(default_factory=list)
    """Oldest first; they may be about any message."""
    cutoffs: Sequence[PruneCutoff] = ()
    """Read only if a consumer has no record of the message."""
    topic: str | None = None
    """The message's topic in the broker."""
    cause: list[Entry] = field(default_factory=list)
    caused: list[Entry] = field(default_factory=list)

    @property
    def found(self) -> bool:
        """Whether a row, an inbox, a broker or a worker still has the message."""
        return bool(self.rows or self.handled or self.letters or self.running or self.succeeded)

    @property
    def running(self) -> list[RunningMessage]:
        """Its running attempts, except those that have ended since their last heartbeat."""
        return [
            attempt
            for attempt in running_messages(self.workers)
            if attempt.message_id == self.id and not self._has_ended(attempt)
        ]

    def _has_ended(self, attempt: RunningMessage) -> bool:
        if (row := self.stored(attempt.consumer)) is None:
            return attempt.consumer in self.handled
        return row.state is not State.READY and not is_handed_over(row)

    @property
    def succeeded(self) -> dict[str, FinishedAttempt]:
        """By consumer, its successful attempt, if a worker still remembers that."""
        wanted = fingerprint(self.id)
        return {
            worker.consumer: attempt
            for worker in self.workers
            for attempt in worker.finished
            if attempt.fingerprint == wanted and attempt.outcome == "succeeded"
        }

    def workers_of(self, consumer: str | None) -> list[Worker]:
        """Return the consumer's workers, including those that have ended."""
        return [worker for worker in self.workers if worker.consumer == consumer]

    @property
    def message(self) -> Message | None:
        """The message, unless only its id is left."""
        if self.rows:
            return self.rows[0][1].message
        return self.letters[0][1].message if self.letters else None

    @property
    def outbox_row(self) -> Entry | None:
        """Its row in an outbox."""
        return next((one for _, one in self.rows if consumer_of(one.route) is None), None)

    def stored(self, consumer: str) -> Entry | None:
        """Return its row in this consumer's inbox."""
        return next((one for _, one in self.rows if one.route == inbox_route(consumer)), None)

    def letter(self, consumer: str) -> DeadLetter | None:
        """Return its latest dead letter of this consumer in a broker."""
        return next((one for _, one in reversed(self.letters) if one.group == consumer), None)

    def failures_on(self, route: str) -> list[Failure]:
        """Return its recorded failures on this route, oldest first."""
        return [one for one in self.failures if one.route == route]

    def named(self, consumer: str) -> Consumer | None:
        """Return the consumer of this name, if the caller gave it."""
        return next((one for one in self.sources.consumers if one.name == consumer), None)

    def home(self, consumer: str) -> Database | None:
        """Return the database that has this consumer's inbox, if it is among those searched."""
        known = (home for home, users in self.participants.items() if consumer in users.consumers)
        return self.sources.homes.get(consumer) or next(known, None)


async def collect(sources: Sources, message_id: str, *, quick: bool) -> Evidence:
    """Look the id up everywhere; an exact match wins over other spellings."""
    postroom, passive = sources.postroom, sources.passive
    # Only the outbox table must be readable: a support role may have no other grant.
    await _rows(sources, message_id)
    # Some brokers list only the groups that they are told of, so no consumer may be missing.
    exact = not quick or any(
        with_defaults(broker).needs_group_names for broker in postroom.brokers.values()
    )
    read = partial(_participants, exact=exact)
    users = dict(await sources.optional("the relays and consumers", read))
    queues = await sources.queues(name for own in users.values() for name in own.consumers)
    named = {broker: by_consumer(postroom, listed) for broker, listed in queues.items()}
    now = await sources.main.store.now()
    evidence = Evidence(id=message_id, at=now, sources=sources, participants=users, queues=named)
    evidence.workers = [worker for _, worker in await read_workers(sources)]
    ids = spellings(message_id)
    if passive:
        await _read_records(evidence, message_id)  # they may rule out a group's dead letters
    letters = await _letters(evidence, queues, ids)
    for spelling in ids:
        evidence.letters = [one for one in letters if one[1].message.id == spelling]
        if not (passive and spelling == message_id):
            await _read_records(evidence, spelling)
        evidence.id = spelling
        if evidence.found or evidence.failures:
            break
    else:
        evidence.id = message_id
    evidence.pauses = await sources.optional("the pauses", _pauses)
    audit = await sources.optional("the audit log", lambda store: store.audit(limit=_MAX_AUDITED))
    records = dict.fromkeys(one for _, one in reversed(audit))
    evidence.audit = sorted(records, key=lambda one: one.at)
    if evidence.found:
        await _read_chain(evidence, quick=quick)
    evidence.topic = _topic(postroom, evidence)
    return evidence


def _topic(postroom: Postroom, evidence: Evidence) -> str | None:
    if (row := evidence.outbox_row) is not None:
        topic = row.message.topic or row.message.type
        return published_topic(postroom, postroom.routes.named(row.route), topic)
    message = evidence.message
    return None if message is None else message.topic or message.type


async def _participants(store: Store, *, exact: bool) -> Sequence[Participants]:
    if not exact:
        return [await store.participants()]
    stats = await store.quick_stats()
    return [Participants(stats.relays, known_consumers(stats))]


async def _read_records(evidence: Evidence, message_id: str) -> None:
    async def handled(store: Store) -> Sequence[Mapping[str, datetime]]:
        return [await store.handled(message_id)]

    async def failures(store: Store) -> Sequence[Failure]:
        ids = (message_id, notes_id(message_id))
        return [failure for one in ids for failure in await store.failures(one)]

    sources = evidence.sources
    evidence.rows = await _rows(sources, message_id)
    marks = dict(await sources.optional("the inbox", handled))
    evidence.inboxes = set(marks)
    evidence.handled = {name: at for found in marks.values() for name, at in found.items()}
    recorded = await sources.optional("the failed attempts", failures)
    records = dict.fromkeys(record for _, record in recorded)
    evidence.failures = [record for record in records if record.outcome != "note"]
    evidence.notes = [record for record in records if record.outcome == "note"]


async def _pauses(store: Store) -> Sequence[Pause]:
    return list((await pauses_by_route(store)).values())


async def _rows(sources: Sources, message_id: str) -> list[tuple[Database, Entry]]:
    found = await sources.each(lambda one: one.store.find(Query(ids=[message_id]), limit=ALL))
    rows: dict[object, tuple[Database, Entry]] = {}
    for database, entries in found.items():
        for entry in entries:
            rows.setdefault(row_identity(entry), (database, entry))
    return sorted(rows.values(), key=lambda one: consumer_of(one[1].route) is not None)


async def _read_chain(evidence: Evidence, *, quick: bool) -> None:
    """Find the rows of the message's cause, and of the messages that it caused."""
    sources, message, row = evidence.sources, evidence.message, evidence.outbox_row
    if message is not None and (cause := header_of(message.headers, CAUSATION)):
        evidence.cause = [one for _, one in await _rows(sources, printable(cause))]
    # No index has the headers, so read only the rows that can be younger than the message.
    start = (row and row.created_at) or made_at(evidence.id)
    query = Query(created_from=None if start is None else start - CLOCK_SKEW)
    # A handler puts its messages in the transaction that marks this one as handled.
    times = [start, *evidence.handled.values(), *(entry.settled_at for _, entry in evidence.rows)]
    header, limit = (CAUSATION, evidence.id), _MAX_CAUSED + 1

    async def read(store: Store) -> Sequence[Entry]:
        if not quick:
            return await newest(store, query, limit=limit, header=header)
        near, bounded = await newest_near(
            store, query, filter(None, times), limit=limit, header=header
        )
        if bounded:
            sources.note("search_bounded", _NEAR)
        return near

    rows = await sources.optional("the messages that it caused", read)
    caused = list({row_identity(entry): entry for _, entry in rows}.values())
    if len(caused) > _MAX_CAUSED:
        text = f"only {_MAX_CAUSED} rows of the messages that it caused are shown"
        sources.note("truncated", text)
    evidence.caused = caused[:_MAX_CAUSED][::-1]


def _may_be_letter(evidence: Evidence, consumer: str) -> bool:
    """Return whether the consumer may have the message only as a dead letter in a broker."""
    if consumer in evidence.handled or evidence.stored(consumer) is not None:
        return False
    rows = [one for _, one in evidence.rows if consumer_of(one.route) is None]
    published = any(one.replayed or one.state in {State.READY, State.SENT} for one in rows)
    return published or not rows or bool(evidence.failures_on(inbox_route(consumer)))


async def _letters(
    evidence: Evidence, queues: Mapping[str, Sequence[QueueStatus]], ids: Sequence[str]
) -> list[tuple[str, DeadLetter]]:
    letters, sources = [], evidence.sources
    for name, broker in sources.postroom.brokers.items():
        if not isinstance(broker, HasDeadLetters):
            continue
        with sources.tolerating(name):
            for group in sorted({queue.group for queue in queues.get(name, ()) if queue.dead}):
                consumer = consumer_of_group(sources.postroom.name, group)
                if sources.passive and not broker.looks_up_dead_letters:
                    if not _may_be_letter(evidence, consumer):
                        continue
                    if not can_browse(broker):
                        count = sum(queue.dead for queue in queues[name] if queue.group == group)
                        sources.warnings.append(broker_not_read(name, group, count))
                        evidence.unread.add(consumer)
                        continue
                letters += [
                    (name, replace(letter, group=consumer))
                    for letter in await BrokerSource(
                        broker,
                        name,
                        group,
                        consumer,
                        ids=ids,
                        receiver=sources.receiver(name, group),
                    ).letters()
                    if letter.message.id in ids
                ]
    return letters
