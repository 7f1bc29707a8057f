"""Erase one key from all databases and embedded brokers, so that a second run can complete it.

Failures are found by message id, and ids through the rows and audit records of any database. So
failures go first everywhere, then rows, then audit records; a server that fails stops the run.

A mention is the key as a whole word in another record, also if it is escaped for JSON, Python or a
URL. A recorded failure with a mention is deleted; elsewhere the key is replaced. A message that is
put after the preview is not discarded, and is reported as remaining. While a message of the key is
running, nothing is erased unless the unsent messages are to be kept.

In an embedded broker, a message that a group has not finished, or whose topic has no group yet,
counts as unsent. Messages that other named outboxes sent with the same key are kept and reported.
After each batch, the erasure waits up to two seconds for other connections, so that it can empty
the WAL file. If a connection reads for longer, the old pages stay until a later checkpoint.

A message of an external route counts as unsent until it is known to be published. By default, only
an earlier prune, or an erasure that keeps unsent messages, finds that out.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Literal

from postroom._internal.arguments import check_arguments
from postroom.app import Postroom
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.archive.files import folder_of, list_folders, read_file, require_folder
from postroom.operations.changes.execute import announce, audit_broker_change, checked_actor
from postroom.operations.changes.hooks import hooks_of_key, queued_hook_ids
from postroom.operations.endpoint_keys import note_numbered_keys
from postroom.operations.notices import Notice, broker_title, counted
from postroom.operations.running import read_workers
from postroom.operations.selection import UNSTORABLE
from postroom.operations.sources import Database, Sources
from postroom.store import Query, Store, pauses_by_route
from postroom.store.erasing import ERASED, BrokerCopy, KeyRow, Subject
from postroom.store.external import VERIFIED_ONLY
from postroom.store.reserved_ids import notes_id

Unsent = Literal["discard", "keep"]

_BATCH = 200
_MIN_WORD, _MIN_NUMBER = 4, 8
"""A shorter key occurs in unrelated texts, as in "HTTP 500"."""
_NOT_REACHED = (
    "brokers' copies and dead letters, except in an embedded broker's file on this machine",
    "follow-up messages, tasks and webhooks with another key or none",
    "failures that do not quote the key, of messages that have no row left; `prune` deletes them",
    "the SHA-256 hashes of the key and the ids, which detect duplicates and stale versions",
    "databases of consumers that were not named, and your own tables",
    "archives of `prune --archive`, backups, logs and traces",
    "deleted rows in the databases' free pages and transaction logs",
)
_IN_FLIGHT = "a relay or handler that has already read a message may still finish it"
_SQLITE_FILES = "; on SQLite, run `VACUUM; PRAGMA wal_checkpoint(TRUNCATE);`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasedCounts:
    """What an erasure removed from one database or embedded broker."""

    database: str
    """`main`, `outbox NAME`, `broker`, `broker NAME`, or the name of a consumer."""
    messages: int = 0
    """Outbox rows and stored messages, or a broker's messages and dead letters."""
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
    """The databases' messages that were still to be published or handled at the start."""
    remaining: int
    """The messages that are left: kept, queued, archived, not reached, or written meanwhile."""
    complete: bool
    """Whether all named databases and archives were reached, and no message is left."""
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
        archive: Path | str | None = None,
    ) -> None:
        """Not for direct use: call `Operations.erase`."""
        check_arguments(
            Erasure.__init__, InvalidOperation, key=key, unsent=unsent, mentions=mentions
        )
        check_arguments(Erasure.__init__, InvalidOperation, archive=archive)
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
        self._archive = None if archive is None else Path(archive).expanduser()
        self._previewed: _ErasureSteps | None = None

    async def preview(self) -> EraseResult:
        """Count what `apply` would remove now; changes nothing and takes no write lock."""
        self._previewed = None
        # It refuses nothing: it shows the unsent messages, so that the caller can choose.
        run = await self._select(None, "", dry_run=True)
        await run.erase_messages()
        await run.erase_records()
        self._previewed = run
        kept = 0 if self._unsent == "discard" else run.unsent + run.queued
        return run.result(run.unsent, remaining=max(kept, len(run.running)))

    async def apply(self, *, actor: str) -> EraseResult:
        """Erase the key in short transactions, and audit that under `actor`; safe to repeat.

        Raises InvalidOperation first if there are unsent messages, and `unsent` was not given.
        After a `preview`, it discards no unsent message that was put since.
        """
        checked_actor(actor)
        previewed, self._previewed = self._previewed, None
        run = await self._select(previewed, actor, dry_run=False)
        unsent = run.unsent
        refuse_running(run.sources.notices, self._unsent)
        require_choice(unsent, self._unsent)
        try:
            await run.each(partial(run.erase_traces, only_by_id=True))
            await run.erase_messages()
            await run.read_messages()
            left = run.message_ids
            left += run.running.difference(left)  # a broker's delivery has no row
            # `reconcile` still needs the audit records of the messages that are left.
            run.subject = replace(run.subject, ids=run.subject.ids.difference(left))
            await run.erase_records()
        finally:  # the batches before a failure are committed
            announce(run.sources, "erase", run.count)
        return run.result(unsent, remaining=len(left))

    async def _select(
        self, previewed: _ErasureSteps | None, actor: str, *, dry_run: bool
    ) -> _ErasureSteps:
        sources = Sources(self._postroom, self._consumers)
        outboxes: dict[str | None, Database] = {
            name: Database(store, f"outbox {name}") for name, store in self._outboxes.items()
        }
        sources.databases += outboxes.values()
        # With many outboxes, `main` is an empty store that keeps no audit record.
        outboxes[self._postroom.name] = next(iter(outboxes.values()), sources.main)
        run = _ErasureSteps(await sources.open(), self._subject, outboxes, actor, dry_run=dry_run)
        if self._archive is not None:
            await asyncio.to_thread(self._search_archive, run, self._archive)
        await run.read_messages()
        await run.read_running()
        await run.each(run.read_ids)
        await note_numbered_keys(sources, self._subject.key)
        if self._unsent == "discard":
            run.discardable = (previewed or run).subject.ids - run.running
        return run

    def _search_archive(self, run: _ErasureSteps, archive: Path) -> None:
        """Find the ids of the key's messages in each file."""
        require_folder(archive)
        if self._postroom.name is None:
            outboxes = sorted(archive.glob("outbox-*"))
        else:
            outboxes = [folder_of(archive, self._postroom.name)]
        folders = [archive, *outboxes, *sorted(archive.glob("consumer-*"))]
        listing = list_folders(folders)
        run.sources.warnings += listing.warnings()
        run.is_archive_incomplete = listing.may_hide_messages
        key = self._subject.key
        run.archived = {
            path: [row.message.id for row in read_file(path) if row.message.key == key]
            for path in listing.files
        }


def require_choice(count: int, unsent: Unsent | None) -> None:
    """Refuse to decide what happens to unsent messages."""
    if count and unsent is None:
        raise InvalidOperation(
            f"nothing was erased: the key has {counted(count, 'unsent or unhandled message')}",
            fix='wait for the delivery, or pass unsent="discard" or unsent="keep"',
        )


def refuse_running(warnings: Sequence[Notice], unsent: Unsent | None) -> None:
    """Refuse to erase a key while its handler runs, unless unsent messages are kept."""
    for warning in warnings:
        if warning.code == "running" and unsent != "keep":
            raise InvalidOperation(f"nothing was erased: {warning.message}")


class _ErasureSteps:
    """The steps and counts of one preview or erasure."""

    def __init__(
        self,
        sources: Sources,
        subject: Subject,
        outboxes: Mapping[str | None, Database],
        actor: str,
        *,
        dry_run: bool,
    ) -> None:
        self.subject = subject
        self.rows: dict[Database, Sequence[KeyRow]] = {}
        self.discardable = frozenset[str]()
        """The ids of the messages to delete even if they are unsent."""
        self.running = set[str]()
        """The ids of the messages that a worker was running at the start."""
        self._hook_ids = set[str]()
        """The `on_failure` hooks of the key's calls; they have no key themselves."""
        self.archived: Mapping[Path, Sequence[str]] | None = None
        """The ids of the key's messages by file; None if no archive was given."""
        self.is_archive_incomplete = False
        self._copies: dict[str, Sequence[BrokerCopy]] = {}
        self.sources = sources
        self._outboxes = outboxes
        self._actor = actor
        self.dry_run = dry_run
        self._counts: dict[Database | str, Counter[str]] = defaultdict(Counter)
        """By database, or by the name of a broker."""
        self._kept_mentions = 0

    @property
    def count(self) -> int:
        return sum(counts.total() for counts in self._counts.values())

    @property
    def unsent(self) -> int:
        return sum(row.unsent for rows in self.rows.values() for row in rows)

    @property
    def queued(self) -> int:
        return sum(copy.queued for copies in self._copies.values() for copy in copies)

    @property
    def message_ids(self) -> list[str]:
        in_databases = [row.id for rows in self.rows.values() for row in rows]
        return in_databases + [copy.id for copies in self._copies.values() for copy in copies]

    async def read_messages(self) -> None:
        await self.each(self.read_rows)
        await self._each_broker(self._read_copies)

    async def read_running(self) -> None:
        for _, worker in await read_workers(self.sources):
            ids = {
                attempt.message_id
                for attempt in worker.running
                if attempt.key == self.subject.key or attempt.message_id in self._hook_ids
            }
            if worker.is_alive:
                self.running |= ids
        if self.running:
            # Without the ids, which may contain the key.
            text = (
                f"the key has {counted(len(self.running), 'running message')}; wait for the end, "
                "or find the id with `postroom status` and use `postroom cancel`"
            )
            self.sources.warn("running", text)

    async def erase_messages(self) -> None:
        await self.each(self.erase_rows)
        await self._each_broker(self._erase_copies)

    async def erase_records(self) -> None:
        await self._each_broker(self._erase_mentions)
        await self.each(self.erase_traces)

    async def each(self, step: Callable[[Database, Store], Awaitable[None]]) -> None:
        for database in self.sources.databases:
            if not self.sources.incomplete:
                with self.sources.tolerating(database):
                    await step(database, database.store)

    async def read_rows(self, database: Database, store: Store) -> None:
        if self.dry_run:
            rows = await self._key_rows(database.store)
        else:
            # Kafka is read only for a key that has unverified rows.
            rows = await self._key_rows(store.limited_to(VERIFIED_ONLY))
            if any(row.unconfirmed for row in rows):
                rows = await self._key_rows(await self.sources.verified(database, self._actor))
        self._hook_ids |= await queued_hook_ids(database.store, rows)
        call_ids = self.subject.ids.union(row.id for row in rows)
        hooks = await hooks_of_key(database.store, self.subject.key, call_ids)
        self._hook_ids.update(hook.id for hook in hooks)
        self.rows[database] = [*hooks, *rows]
        if any(row.unconfirmed for row in rows):
            text = (
                "messages of external routes count as unsent until the connector is known to have "
                "published them; it may publish them from the log even after a discard"
            )
            self.sources.warn("not_confirmed", text)

    async def _key_rows(self, store: Store) -> Sequence[KeyRow]:
        return await store.key_rows(self.subject.key, actor=self._actor, dry_run=self.dry_run)

    async def read_ids(self, _database: Database, store: Store) -> None:
        ids = {*self.subject.ids, *self.message_ids, *self._hook_ids}
        ids.update(*(self.archived or {}).values())
        number = 0
        while page := await store.audit_after(number, limit=_BATCH):
            ids.update(*(self.subject.ids_in(record) for _, record in page))
            number = page[-1][0]
        if not self.archived and (await store.pruned()).has_archive:
            self.sources.warn(
                "archive_not_searched", "a prune wrote an archive, which may have the key"
            )
            self.is_archive_incomplete |= self.archived is not None  # the folder is empty
        failure_ids = frozenset({*ids, *map(notes_id, ids)})
        self.subject = replace(self.subject, ids=frozenset(ids), failure_ids=failure_ids)

    async def erase_rows(self, database: Database, store: Store) -> None:
        by_route = defaultdict(list)
        for row in self.rows[database]:
            discards = row.id in self.discardable
            if discards or not row.unsent:
                key = None if row.id in self._hook_ids else self.subject.key
                by_route[row.route, key].append(row.id)
            if discards and row.state is State.READY:
                self.sources.warn("in_flight", _IN_FLIGHT)
        # The states exclude a row that was replayed since it was read.
        states = () if self.discardable else (State.SENT,)
        for (route, key), ids in by_route.items():
            # Newest first: deleting a head would free the rows that are held behind it.
            for start in range(0, len(ids), _BATCH):
                batch = ids[start : start + _BATCH]
                query = Query(route=route, key=key, ids=batch, states=states)
                self._counts[database]["messages"] += (
                    len(batch)
                    if self.dry_run
                    else await store.erase_rows(self.subject, query, actor=self._actor)
                )

    async def erase_traces(
        self, database: Database, store: Store, *, only_by_id: bool = False
    ) -> None:
        counts = await store.erase_traces(
            self.subject, only_by_id=only_by_id, actor=self._actor, dry_run=self.dry_run
        )
        if not self.subject.mentions:
            self._kept_mentions += counts.pop("mentions", 0)
        self._counts[database].update(counts.elements())
        pauses = (await pauses_by_route(database.store)).values()
        if any(self.subject.redact(pause.reason) != pause.reason for pause in pauses):
            self.sources.warn(
                "pause_reason", "the reason of a pause contains the key until it is resumed"
            )

    async def _each_broker(self, step: Callable[[str, EmbeddedBroker], Awaitable[None]]) -> None:
        for name, broker in self.sources.postroom.brokers.items():
            if isinstance(broker, EmbeddedBroker) and not self.sources.incomplete:
                with self.sources.tolerating(name):
                    await step(name, broker)

    async def _read_copies(self, name: str, broker: EmbeddedBroker) -> None:
        copies = await broker.key_copies(self.subject.key)
        if copies is None:
            return
        # The same key may be another person in another outbox.
        self._copies[name] = [copy for copy in copies if copy.outbox in self._outboxes]
        if others := len(copies) - len(self._copies[name]):
            messages = counted(others, "message")
            text = f"{broker_title(name)} keeps {messages} that other outboxes sent with this key"
            self.sources.warn("other_outboxes", text)

    async def _erase_copies(self, name: str, broker: EmbeddedBroker) -> None:
        by_outbox = defaultdict(list)
        for copy in self._copies.get(name, ()):
            discards = copy.id in self.discardable
            if discards or not copy.queued:
                by_outbox[copy.outbox].append(copy)
            if discards and copy.queued and copy.dead_in is None:
                self.sources.warn("in_flight", _IN_FLIGHT)
        for outbox, copies in by_outbox.items():
            for start in range(0, len(copies), _BATCH):
                batch = copies[start : start + _BATCH]
                count = len(batch) if self.dry_run else await broker.erase_copies(batch)
                await self._record(name, outbox, "messages", count)

    async def _erase_mentions(self, name: str, broker: EmbeddedBroker) -> None:
        if name not in self._copies:
            return
        only_count = self.dry_run or not self.subject.mentions
        count = await broker.erase_mentions(self.subject, dry_run=only_count)
        if self.subject.mentions:
            await self._record(name, self.sources.postroom.name, "mentions", count)
        else:
            self._kept_mentions += count

    async def _record(self, broker: str, outbox: str | None, kind: str, count: int) -> None:
        """Count a change of a broker, and audit it in the outbox's database."""
        self._counts[broker][kind] += count
        if not self.dry_run:
            self.sources.warnings += await audit_broker_change(
                self._outboxes[outbox],
                "erase",
                actor=self._actor,
                detail=f"{kind} in {broker_title(broker)}",
                count=count,
                noun="record",
            )

    def _report_archive(self) -> int:
        """Name each file that has the key; return the number of its messages in them."""
        if self.archived is None:
            return 0
        if not self.archived:
            self.sources.warn("not_archived", "the given folder has no archive files")
        for path, ids in self.archived.items():
            if ids:
                self.sources.warn(
                    "in_archive", f"{path} has {counted(len(ids), 'message')} of the key"
                )
        return sum(map(len, self.archived.values()))

    def result(self, unsent: int, *, remaining: int) -> EraseResult:
        sources = self.sources
        if sources.incomplete:
            sources.warn(
                "stopped", "an erasure needs all its databases; repeat it when they are up"
            )
        elif remaining:
            text = f"this leaves {counted(remaining, 'message')} of the key, unhandled or new"
            sources.warn("messages_left", text)
        if self._kept_mentions:
            texts = counted(self._kept_mentions, "other text")
            sources.warn("mentions_kept", f"this leaves {texts} with the key, maybe by coincidence")
        remaining += self._report_archive()
        *places, files = _NOT_REACHED
        drivers = {database.store.name for database in sources.databases}
        if "sqlite" in drivers or self._copies:
            files += _SQLITE_FILES
        titles: dict[Database | str, str] = {
            database: database.owner or "main" for database in sources.databases
        }
        titles.update((name, broker_title(name)) for name in self._copies)
        return EraseResult(
            count=self.count,
            databases=[
                ErasedCounts(database=title, **self._counts[server])
                for server, title in titles.items()
                if self._counts[server].total()
            ],
            unsent=unsent,
            remaining=remaining,
            complete=not (remaining or sources.incomplete or self.is_archive_incomplete),
            not_reached=[*places, files],
            warnings=sources.notices,
        )
