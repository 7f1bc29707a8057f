"""Erase one key from all databases, in an order that a second run can complete.

Failures are found by message id, and ids through the rows and audit records of any database. So
failures go first everywhere, then rows, then audit records; a database that fails stops the run.
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal, cast

from postroom._internal.arguments import check_arguments
from postroom._internal.erasing import ERASED, Erasable, KeyRow, Subject
from postroom._internal.external import VERIFIED_ONLY, Replicating
from postroom._internal.observers import Observers
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation
from postroom.events import DeskActed
from postroom.message import State
from postroom.observe.failures import notes_id
from postroom.operations.changes.execute import checked_actor
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import UNSTORABLE
from postroom.operations.sources import Database, Sources
from postroom.store import Pausable, Query, Store, driver_of

Unsent = Literal["discard", "keep"]

_BATCH = 200
_MIN_WORD, _MIN_NUMBER = 4, 8
"""A shorter key occurs in unrelated texts, as in "HTTP 500"."""
_NOT_REACHED = (
    "brokers' copies and dead letters, also the embedded broker's; queued ones are still delivered",
    "follow-up messages, tasks and webhooks with another key or none",
    "failures that do not quote the key, of messages that have no row left; `prune` deletes them",
    "the SHA-256 hashes of the key and the ids, which detect duplicates and stale versions",
    "databases of consumers that were not named, and your own tables",
    "archives of `prune --archive`, backups, logs and traces",
    "deleted rows in the databases' free pages and transaction logs",
)
_SQLITE_FILES = "; on SQLite, run `VACUUM; PRAGMA wal_checkpoint(TRUNCATE);`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasedCounts:
    """What an erasure removed from one database."""

    database: str
    """`main`, `outbox NAME`, or the name of a consumer."""
    messages: int = 0
    """Outbox rows and stored messages."""
    failures: int = 0
    """Their failed attempts and notes."""
    records: int = 0
    """Audit records, key versions and inbox ids in which the key was replaced."""
    mentions: int = 0
    """Other records whose text contained the key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EraseResult:
    """What an erasure removed or, from `preview`, would remove. It does not contain the key."""

    count: int
    """The sum of all counts in `databases`."""
    databases: Sequence[ErasedCounts]
    """Those that had anything to remove."""
    unsent: int
    """The messages that were still to be published or handled at the start."""
    remaining: int
    """The messages that are left: kept, not reached, or written meanwhile."""
    complete: bool
    """Whether all named databases were reached, and no message is left."""
    not_reached: Sequence[str]
    """The places that no erasure changes."""
    warnings: Sequence[Notice]


class Erasure:
    """The removal of one key, made by `Operations.erase`; nothing happens before `apply`."""

    def __init__(
        self,
        postroom: Postroom,
        key: str,
        *,
        unsent: Unsent | None,
        mentions: bool | None,
        consumers: Sequence[Consumer],
        outboxes: Mapping[str, Store] | None = None,
    ) -> None:
        """Not for direct use: call `Operations.erase`."""
        check_arguments(
            Erasure.__init__, InvalidOperation, key=key, unsent=unsent, mentions=mentions
        )
        if not key.strip() or key == ERASED or UNSTORABLE.search(key):
            raise InvalidOperation(
                "the key is empty or invalid", fix="pass it as `postroom find` shows it"
            )
        if mentions is None:
            mentions = len(key) >= (_MIN_NUMBER if key.isdecimal() else _MIN_WORD)
        self._postroom = postroom
        self._subject = Subject(key, mentions)
        self._unsent = unsent
        self._consumers = consumers
        self._outboxes = outboxes or {}

    async def preview(self) -> EraseResult:
        """Count what `apply` would remove now; changes nothing and takes no write lock."""
        run = await self._start("", dry_run=True)
        unsent = run.unsent
        await run.each(run.erase_rows)
        await run.each(run.erase_traces)
        return run.result(unsent, remaining=0 if self._unsent == "discard" else unsent)

    async def apply(self, *, actor: str) -> EraseResult:
        """Erase the key in short transactions, and audit that under `actor`; safe to repeat.

        Raises InvalidOperation first if there are unsent messages, and `unsent` was not given.
        """
        run = await self._start(checked_actor(actor), dry_run=False)
        require_choice(unsent := run.unsent, self._unsent)
        await run.each(partial(run.erase_traces, only_by_id=True))
        await run.each(run.erase_rows)
        await run.each(run.read_rows)
        left = [row.id for rows in run.rows.values() for row in rows]
        # `reconcile` still needs the audit records of the messages that are left.
        run.subject = replace(run.subject, ids=run.subject.ids.difference(left))
        await run.each(run.erase_traces)
        result = run.result(unsent, remaining=len(left))
        if result.count:
            Observers(self._postroom.observers).emit(DeskActed(action="erase", count=result.count))
        return result

    async def _start(self, actor: str, *, dry_run: bool) -> "_Run":
        sources = Sources(self._postroom, self._consumers)
        sources.databases += [
            Database(store, f"outbox {name}") for name, store in self._outboxes.items()
        ]
        run = _Run(await sources.open(), self._subject, self._unsent, actor, dry_run=dry_run)
        await run.each(run.read_rows)
        await run.each(run.read_ids)
        return run


def require_choice(count: int, unsent: Unsent | None) -> None:
    """Refuse to decide what happens to unsent messages."""
    if count and unsent is None:
        raise InvalidOperation(
            f"nothing was erased: the key has {counted(count, 'unsent or unhandled message')}",
            fix='wait for the delivery, or pass unsent="discard" or unsent="keep"',
        )


class _Run:
    """The steps and counts of one preview or erasure."""

    def __init__(
        self,
        sources: Sources,
        subject: Subject,
        unsent: Unsent | None,
        actor: str,
        *,
        dry_run: bool,
    ) -> None:
        self.subject = subject
        self.rows: dict[Database, Sequence[KeyRow]] = {}
        self._sources = sources
        self._discard = unsent == "discard"
        self._actor = actor
        self._dry_run = dry_run
        self._counts: dict[Database, Counter[str]] = defaultdict(Counter)
        self._kept_mentions = 0

    @property
    def unsent(self) -> int:
        return sum(row.unsent for rows in self.rows.values() for row in rows)

    async def each(self, step: Callable[[Database, Erasable], Awaitable[None]]) -> None:
        for database in self._sources.databases:
            if isinstance(database.store, Erasable) and not self._sources.incomplete:
                with self._sources.tolerating(database):
                    await step(database, database.store)

    async def read_rows(self, database: Database, store: Erasable) -> None:
        if self._dry_run or not isinstance(store, Replicating):
            rows = await self._key_rows(database.store)
        else:
            # Kafka is read only for a key that has unverified rows.
            rows = await self._key_rows(store.limited_to(VERIFIED_ONLY))
            if any(row.unconfirmed for row in rows):
                rows = await self._key_rows(await self._sources.verified(database, self._actor))
        self.rows[database] = rows
        if any(row.unconfirmed for row in rows):
            text = (
                "messages of external routes count as unsent until the connector is known to have "
                "published them; it may publish them from the log even after a discard"
            )
            self._warn("not_confirmed", text)

    async def _key_rows(self, store: Store) -> Sequence[KeyRow]:
        erasable = cast("Erasable", store)
        return await erasable.key_rows(self.subject.key, actor=self._actor, dry_run=self._dry_run)

    async def read_ids(self, database: Database, store: Erasable) -> None:
        ids, number = {*self.subject.ids, *(row.id for row in self.rows[database])}, 0
        while page := await store.audit_after(number, limit=_BATCH):
            ids.update(*(self.subject.ids_in(record) for _, record in page))
            number = page[-1][0]
        failure_ids = frozenset({*ids, *map(notes_id, ids)})
        self.subject = replace(self.subject, ids=frozenset(ids), failure_ids=failure_ids)

    async def erase_rows(self, database: Database, store: Erasable) -> None:
        by_route = defaultdict(list)
        for row in self.rows[database]:
            if self._discard or not row.unsent:
                by_route[row.route].append(row.id)
            if self._discard and row.state is State.READY:
                text = "a relay or handler that has already read a message may still finish it"
                self._warn("in_flight", text)
        # The states exclude a row that was replayed since it was read.
        states = () if self._discard else (State.SENT, State.DEAD)
        for route, ids in by_route.items():
            # Newest first: deleting a head would free the rows that are held behind it.
            for start in range(0, len(ids), _BATCH):
                batch = ids[start : start + _BATCH]
                query = Query(route=route, key=self.subject.key, ids=batch, states=states)
                self._counts[database]["messages"] += (
                    len(batch)
                    if self._dry_run
                    else await store.erase_rows(self.subject, query, actor=self._actor)
                )

    async def erase_traces(
        self, database: Database, store: Erasable, *, only_by_id: bool = False
    ) -> None:
        counts = await store.erase_traces(
            self.subject, only_by_id=only_by_id, actor=self._actor, dry_run=self._dry_run
        )
        if not self.subject.mentions:
            self._kept_mentions += counts.pop("mentions", 0)
        self._counts[database].update(counts.elements())
        pauses = await store.pauses() if isinstance(store, Pausable) else ()
        if any(self.subject.redact(pause.reason) != pause.reason for pause in pauses):
            self._warn("pause_reason", "the reason of a pause contains the key until it is resumed")

    def result(self, unsent: int, *, remaining: int) -> EraseResult:
        sources = self._sources
        unsupported = [
            *(home.title for home in sources.databases if not isinstance(home.store, Erasable)),
            *(
                f"the database of {consumer.name}"
                for consumer in sources.consumers
                if consumer.name not in sources.homes
            ),
        ]
        for title in unsupported:
            self._warn("not_erasable", f"{title} is not reached, because its driver cannot erase")
        if sources.incomplete:
            self._warn("stopped", "an erasure needs all its databases; repeat it when they are up")
        elif remaining:
            text = f"this leaves {counted(remaining, 'message')} of the key, unsent or new"
            self._warn("messages_left", text)
        if self._kept_mentions:
            texts = counted(self._kept_mentions, "other text")
            self._warn("mentions_kept", f"this leaves {texts} with the key, maybe by coincidence")
        *places, files = _NOT_REACHED
        if any(driver_of(database.store) == "sqlite" for database in sources.databases):
            files += _SQLITE_FILES
        return EraseResult(
            count=sum(counts.total() for counts in self._counts.values()),
            databases=[
                ErasedCounts(database=database.owner or "main", **self._counts[database])
                for database in sources.databases
                if self._counts[database].total()
            ],
            unsent=unsent,
            remaining=remaining,
            complete=not (remaining or unsupported or sources.incomplete),
            not_reached=[*places, files],
            warnings=sources.notices,
        )

    def _warn(self, code: str, message: str) -> None:
        self._sources.warnings.append(Notice(code=code, message=message))
