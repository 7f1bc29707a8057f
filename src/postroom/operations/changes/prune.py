"""Prune old sent messages and inbox ids.

While a consumer is idle, the time between two of its messages counts for at most 1% of its inbox
retention. A consumer with only `inbox=False` handlers has no ids; its key versions are pruned at
the age of the inbox retention, if no message waits for it.

A prune applies the longer of its own retention and the one that the consumer has recorded, to ids,
key versions and start counts. An explicit age does not override a longer recorded retention, unless
duplicates are allowed.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import LONGEST, span
from postroom.app import Postroom
from postroom.checks.backlog import DrainCheck
from postroom.checks.finding import CONSUMER_PATH
from postroom.checks.published import VerifyingDesk
from postroom.consumer import Consumer
from postroom.desk.desk import longer_retentions
from postroom.desk.losses import last_copies
from postroom.errors import InvalidOperation
from postroom.operations.archive.writing import archive_sent
from postroom.operations.changes.execute import checked_actor
from postroom.operations.changes.guard import enforce, prune_risk
from postroom.operations.notices import Notice, counted
from postroom.operations.sources import Database, Sources
from postroom.store import Store


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneResult:
    """What a prune deleted or, from `preview`, would delete."""

    sent: int
    """The number of sent messages."""
    inbox: int
    """The number of inbox ids."""
    warnings: Sequence[Notice] = ()


class Prune:
    """A deletion of old rows, made by `Operations.prune`; nothing happens before `apply`.

    `preview` and `apply` both raise DuplicateRisk before they change anything.
    """

    def __init__(
        self,
        postroom: Postroom,
        *,
        sent_older_than: timedelta | None,
        inbox_older_than: timedelta | None,
        allow_duplicates: bool,
        consumers: Sequence[Consumer] = (),
        archive: Path | str | None = None,
    ) -> None:
        """Not for direct use: call `Operations.prune`."""
        ages = {"sent_older_than": sent_older_than, "inbox_older_than": inbox_older_than}
        check_arguments(Prune.__init__, InvalidOperation, **ages, allow_duplicates=allow_duplicates)
        for name, age in ages.items():
            if age is not None and not timedelta(0) <= age <= LONGEST:
                raise InvalidOperation(f"{name} must be between 0 and {LONGEST.days} days")
        check_arguments(Prune.__init__, InvalidOperation, archive=archive)
        self._archive = None if archive is None else Path(archive).expanduser()
        self._postroom = postroom
        self._consumers = consumers
        self._sent = sent_older_than
        self._inbox = inbox_older_than
        self._allow_duplicates = allow_duplicates

    async def preview(self) -> PruneResult:
        """Count exactly what `apply` would delete now; changes nothing and takes no write lock.

        It does not read Kafka, so the count can differ for rows of external routes.
        """
        return await self._run("", dry_run=True)

    async def apply(self, *, actor: str) -> PruneResult:
        """Delete the rows in short transactions, and record it in the audit log under `actor`."""
        return await self._run(checked_actor(actor), dry_run=False)

    async def _run(self, actor: str, *, dry_run: bool) -> PruneResult:
        sources = await Sources(self._postroom, self._consumers).open()
        kept = self._postroom.settings.retention.sent if self._sent is None else self._sent
        risk = prune_risk(sent=kept, inbox=self._inbox)
        sources.warnings += enforce(risk, allow_duplicates=self._allow_duplicates)
        if self._archive is not None and self._postroom.settings.retention.automatic:
            text = "retention.automatic is true, so relays delete sent rows without archiving them"
            sources.warn("not_archived", text)
        counts = await sources.each(lambda home: self._prune(sources, home, actor, dry_run=dry_run))
        sent, inbox = map(sum, zip(*counts.values(), strict=True))
        return PruneResult(sent=sent, inbox=inbox, warnings=sources.notices)

    async def _prune(
        self, sources: Sources, database: Database, actor: str, *, dry_run: bool
    ) -> tuple[int, int]:
        began, kept = await database.store.now(), self._postroom.settings.retention
        by_retention = self._sent is None and self._inbox is None
        age, archived = kept.sent if by_retention else self._sent, 0
        before = None if age is None else began - age
        if age is not None and not dry_run:
            database = replace(database, store=await sources.verified(database, actor))
        app, store = self._postroom, database.store
        drain_check = DrainCheck(app.store, app.routes, app.brokers)
        desk = VerifyingDesk(store, None, drain_check, actor=actor, observers=app.observers)
        desk.inboxes = {consumer.name: consumer.store for consumer in sources.consumers}
        copies = None
        if self._archive is not None and before is not None and not dry_run:
            age, copies = None, await last_copies(store, before, desk.inboxes)
            archived = await archive_sent(
                sources, database, self._archive, before=before, kept=copies.seqs, actor=actor
            )
        if by_retention:
            sent, inbox = await desk.prune_old(sent=age, inbox=kept.inbox, dry_run=dry_run)
            await _note_idle_consumers(sources, store, kept.inbox, began)
            if not dry_run:
                await _note_kept_versions(sources, database, kept.inbox)
        else:
            now = await store.now()
            inbox_before = await self._inbox_cutoffs(sources, database, now)
            sent, inbox = await desk.prune(
                sent_before=None if age is None else now - age,
                inbox_before=inbox_before,
                dry_run=dry_run,
            )
        if before is not None:
            await _note_unconfirmed(sources, store, before, dry_run=dry_run)
        for name, count in sorted((copies or desk.kept).counts.items()):
            text = (
                f"kept {counted(count, 'old message')} that consumer {name} may still need; "
                f"`postroom reconcile {CONSUMER_PATH} --from {name}` compares them, and "
                f"`postroom retire {name}` removes a consumer that no longer exists"
            )
            sources.note("not_handled", text)
        return sent + archived, inbox

    async def _inbox_cutoffs(
        self, sources: Sources, database: Database, now: datetime
    ) -> datetime | Mapping[str, datetime] | None:
        """Apply the given age, which overrides only the retention of these settings."""
        if self._inbox is None:
            return None
        before = now - self._inbox
        if self._allow_duplicates:
            return before
        own = max(self._inbox, self._postroom.settings.retention.inbox)
        consumers = {status.consumer for status in await database.store.inboxes(window=own)}
        consumers.update(await database.store.consumers_with_state(before=before))
        if not (longer := await longer_retentions(database.store, sorted(consumers), than=own)):
            return before
        for name, period in longer.items():
            text = f"{name} has a retention of {span(period)}, so its ids are kept"
            sources.note("longer_retention", f"{text}; to delete them, prune with its settings")
        return {name: before for name in consumers if name not in longer}


async def _note_unconfirmed(
    sources: Sources, store: Store, before: datetime, *, dry_run: bool
) -> None:
    """Say so if old messages of external routes were kept."""
    if dry_run and not store.verify_external:
        return
    if await store.has_external(before=before):
        message = (
            f"old messages of external routes {'are not counted' if dry_run else 'were kept'}, "
            "until a prune finds that they are published; `postroom doctor` checks the connector"
        )
        sources.note("not_confirmed", message)


async def _note_kept_versions(sources: Sources, database: Database, retention: timedelta) -> None:
    """Name the idle consumers without inbox rows whose old key versions a prune has left."""
    now = await database.store.now()
    consumers = set(await database.store.consumers_with_state(before=now - retention))
    if consumers:
        consumers -= {status.consumer for status in await database.store.inboxes(window=retention)}
    longer = await longer_retentions(database.store, consumers, than=retention)
    for name in sorted(consumers):
        newest = await database.store.last_version_change(name, before=now)
        if newest is not None and now - newest > longer.get(name, retention):
            message = (
                f"{name} has changed no key version for {span(now - newest)} and may have "
                "messages waiting, so its versions are kept"
            )
            sources.note("consumer_idle", message)


async def _note_idle_consumers(
    sources: Sources, store: Store, retention: timedelta, now: datetime
) -> None:
    """Name the idle consumers whose old ids are kept."""
    for inbox in await store.inboxes(window=retention):
        if inbox.last_at < now - retention:
            text = f"{inbox.consumer} has handled nothing for {span(now - inbox.last_at)}"
            sources.note("consumer_idle", f"{text}, so its ids are kept")
