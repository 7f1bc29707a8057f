"""`Operations`: the entry point to all operator queries and changes."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import aclosing
from datetime import timedelta
from functools import partial
from pathlib import Path

from postroom._internal.arguments import check_arguments
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation, StoreUnavailable
from postroom.message import Entry, Message
from postroom.operations.changes import exact, track
from postroom.operations.changes.archived import plan_archived
from postroom.operations.changes.cancel import TIMEOUT, CancelResult, cancel
from postroom.operations.changes.change import Change, Plan
from postroom.operations.changes.consumer_change import ConsumerChange
from postroom.operations.changes.erase import Erasure, Unsent
from postroom.operations.changes.execute import checked_actor
from postroom.operations.changes.guard import require_owner
from postroom.operations.changes.model import MAX_PREVIEWED, Action, Applied, Outcome, Preview
from postroom.operations.changes.move import Move
from postroom.operations.changes.move_plan import plan_move
from postroom.operations.changes.pacing import ReplayControl
from postroom.operations.changes.pause import PauseResult, change_pause
from postroom.operations.changes.prune import Prune
from postroom.operations.changes.retire import Retirement, plan_retirement
from postroom.operations.changes.schedules import trigger
from postroom.operations.changes.sent import plan_sent
from postroom.operations.changes.token import decode
from postroom.operations.changes.unsent import plan_unsent
from postroom.operations.dead.groups import DeadGroups, DeadMessages, dead_listing, oldest_dead
from postroom.operations.dead.scan import MessageScan, Scope
from postroom.operations.lists import BlockedKey, Listing, Lists
from postroom.operations.members import AnyConsumer
from postroom.operations.reconcile.certain_losses import require_no_loss
from postroom.operations.reconcile.compare import compare
from postroom.operations.reconcile.model import Reconciliation
from postroom.operations.reconcile.repair import plan_repair
from postroom.operations.rehearsal import Rehearsal, Rehearser
from postroom.operations.search import Search, SearchResult, find_messages
from postroom.operations.selection import Selection, checked_limit, find_message
from postroom.operations.sources import Sources, require_consumers
from postroom.operations.status.doctor import Checker, CheckReport
from postroom.operations.status.model import Status
from postroom.operations.status.reader import StatusReader
from postroom.operations.timeline.build import Timeline, build_timeline
from postroom.store import AuditRecord, Store


class Operations:
    """Operator queries and guarded changes on an open `Postroom`.

    The async methods other than `apply`, `cancel`, `pause`, `resume` and `trigger` are queries,
    which change no message and take no write lock. The others return a change to `preview` and
    `apply`; its `limit` takes the oldest matches, and None takes all. `consumers` add their own
    databases; one that is down is a warning.

        async with Postroom.from_settings() as postroom:
            change = Operations(postroom).replay_dead(Selection(consumer="billing"))
            print((await change.preview()).count)
            await change.apply(actor="web:alice")
    """

    def __init__(
        self,
        postroom: Postroom,
        *,
        passive: bool = False,
        groups: Callable[[str], bool] | None = None,
    ) -> None:
        """Use the store, brokers, settings and observers of `postroom`.

        With `passive`, no query writes to a database or broker, not even a probe. Dead letters
        that a broker can only read by taking and returning them are left out, with the warning
        `broker_not_read`. Changes are never passive.

        `groups` tells, by its name, whether a group's dead letters are listed and changed. A loop
        over many outboxes needs it, to take a group that they share only once.
        """
        check_arguments(
            Operations.__init__, InvalidOperation, postroom=postroom, passive=passive, groups=groups
        )
        self._postroom = postroom
        self._passive = passive
        self._groups = groups
        self._probed: list[tuple[Postroom, AnyConsumer]] = []
        """The consumers whose `begin` is known to use the database of their store."""

    # Queries

    async def status(
        self, *consumers: Consumer, max_age: timedelta | None = None, probe: bool = False
    ) -> Status:
        """Return the backlogs, processes and problems; an unreachable broker is one of those.

        `consumers` are also inspected in their own stores, which `Postroom.prepare` opens. One
        that is down is a problem, and so is a message that has waited longer than `max_age`, which
        replaces the limits of the `health` settings.

        With `probe`, it also tests that the embedded broker is writable, and that each consumer's
        `begin` uses the database of its store. On SQLite, that briefly takes the write lock.
        """
        check_arguments(Operations.status, InvalidOperation, max_age=max_age, probe=probe)
        _check_consumers(consumers)
        self._check_probe(probe=probe)
        reader = StatusReader(
            self._postroom,
            consumers,
            passive=self._passive,
            probe=probe,
            max_age=max_age,
            probed=self._probed,
        )
        async with aclosing(reader):
            return (await reader.overview()).shared

    async def checks(self, *consumers: Consumer, probe: bool = False) -> CheckReport:
        """Find misconfigurations and the problems of `status`, whose arguments these are."""
        _check_consumers(consumers)
        self._check_probe(probe=probe)
        checker = Checker(Sources(self._postroom, consumers, passive=self._passive), probe=probe)
        return (await checker.run()).report()

    def _check_probe(self, *, probe: bool) -> None:
        if probe and self._passive:
            raise InvalidOperation(
                "a probe writes, and these operations are passive",
                fix="omit probe, or use Operations(postroom) without passive",
            )

    async def message(self, message_id: str, *, route: str | None = None) -> Sequence[Entry]:
        """Return the rows with this id: that of the outbox first, then those of the inboxes.

        Raises MessageNotFound if there is none.
        """
        check_arguments(Operations.message, InvalidOperation, message_id=message_id, route=route)
        return await find_message(self._postroom.store, message_id, route)

    async def find(
        self,
        search: Search | None = None,
        *consumers: Consumer,
        limit: int = 50,
        cursor: str | None = None,
        quick: bool = False,
    ) -> SearchResult:
        """Return one page of outbox rows and stored messages in any state, newest first.

        The own databases of `consumers` are searched too; one that is down is a warning. For the
        next page, repeat the call with the result's `next_cursor`. With `quick`, only a part of a
        large table is read: a page may be short or empty, and a note says what was left out.
        """
        check_arguments(
            Operations.find, InvalidOperation, search=search, cursor=cursor, quick=quick
        )
        sources = Sources(self._postroom, consumers)
        return await find_messages(
            sources, search or Search(), limit=checked_limit(limit), cursor=cursor, quick=quick
        )

    async def timeline(
        self, message_id: str, *consumers: Consumer, quick: bool = False
    ) -> Timeline:
        """Return what happened to a message, what it waits for, and what frees it.

        The own databases of `consumers` are searched too; one that is down is a warning, and so is
        a broker. Raises MessageNotFound if no row, inbox or dead letter has the id. With `quick`,
        only parts of a large table are searched for the messages that it caused; a note says so.
        """
        check_arguments(Operations.timeline, InvalidOperation, message_id=message_id, quick=quick)
        sources = Sources(self._postroom, consumers, passive=self._passive)
        return await build_timeline(sources, message_id, quick=quick)

    async def dead_letters(
        self,
        selection: Selection | None = None,
        *,
        broker: str | None = None,
        limit: int = 100,
        causes: Collection[str] | None = None,
        consumers: Sequence[Consumer] = (),
    ) -> DeadMessages:
        """Return the dead messages in the database and, for a selected consumer, in the brokers.

        With `broker`, only the consumer's dead letters in that broker. With `causes`, only the
        messages of the `dead_groups` with these ids, wherever they are. `consumers` are searched in
        their own stores and in the brokers. Raises MessageNotFound if a selected id is not dead,
        CauseNotFound and ConsumerNotFound.
        """
        selection = Selection() if selection is None else selection
        scope = Scope(selection=selection, broker=broker, causes=causes)
        scan = MessageScan(await self._sources(consumers), scope)
        return await oldest_dead(await scan.open(), checked_limit(limit))

    async def dead_groups(
        self,
        selection: Selection | None = None,
        *,
        broker: str | None = None,
        limit: int = 100,
        consumers: Sequence[Consumer] = (),
    ) -> DeadGroups:
        """Group the dead messages by where they died and why, and return the largest groups.

        The arguments are those of `dead_letters`, but the brokers are always searched.
        """
        selection = Selection() if selection is None else selection
        scope = Scope(selection=selection, broker=broker, all_groups=True)
        scan = MessageScan(await self._sources(consumers), scope)
        return (await dead_listing(await scan.open(), max_groups=checked_limit(limit))).groups

    async def blocked_keys(
        self,
        selection: Selection | None = None,
        *,
        limit: int = 100,
        consumers: Sequence[Consumer] = (),
    ) -> Sequence[BlockedKey]:
        """Return the blocked keys whose head matches, oldest first; raises ConsumerNotFound.

        Raises StoreUnavailable if a database of `consumers` is down, where `Lists` only warns.
        """
        selection = Selection() if selection is None else _checked(selection)
        await Sources(self._postroom, consumers).require_consumer(selection.consumer)
        return _complete(await Lists(self._postroom, consumers).held(selection, limit=limit))

    async def audit(
        self, *, limit: int = 100, consumers: Sequence[Consumer] = ()
    ) -> Sequence[AuditRecord]:
        """Return the audit log, newest first; `consumers` are as for `blocked_keys`."""
        return _complete(await Lists(self._postroom, consumers).audit(limit=limit))

    async def reconcile(
        self,
        selection: Selection | None = None,
        *,
        consumers: Sequence[Consumer] = (),
        progress: Callable[[int, float], object] | None = None,
        include_in_flight: bool = False,
        backfill: bool = False,
    ) -> Reconciliation:
        """Compare the sent messages with the inboxes of `consumers`, by default the application's.

        `since` and `until` select by the time of sending. `progress` gets the number of messages
        so far, and their estimated fraction. If some have no record, it watches the consumer's
        queue for a few seconds. With `include_in_flight`, those that may be queued are missing.

        Messages from before a consumer had their handler are missing only with `backfill`, or if
        the selection names a consumer that has never run.
        """
        selection = Selection() if selection is None else _checked(selection)
        sources = await self._sources(consumers)
        return await compare(
            sources, selection, progress, include_in_flight=include_in_flight, backfill=backfill
        )

    async def rehearse(
        self,
        *,
        consumers: Sequence[Consumer] = (),
        sample: int = 1000,
        ignore: Collection[str] = (),
        receivers: Sequence[Consumer] = (),
        confirm: Callable[[str], bool] | None = None,
    ) -> Rehearsal:
        """Decode all unfinished messages and the newest sent ones as `consumers` would.

        No handler runs. `ignore` has patterns of types to leave out. A loop over many outboxes
        passes a shared consumer in `consumers` once, and all consumers in `receivers` each time.

        Other producers' messages are sampled in the broker. If that could disturb a running
        consumer, `confirm` gets the reason, and must return True.
        """
        check_arguments(
            Operations.rehearse, InvalidOperation, sample=sample, ignore=ignore, receivers=receivers
        )
        sources = await self._sources(consumers)
        require_consumers(receivers := receivers or sources.consumers, "rehearse")
        return await Rehearser(sources, receivers, ignore).run(sample, confirm)

    async def _sources(self, consumers: Sequence[Consumer]) -> Sources:
        return await Sources(
            self._postroom, consumers, passive=self._passive, groups=self._groups
        ).open()

    # Changes of exactly the previewed messages

    async def preview(
        self,
        action: Action,
        selection: Selection | None = None,
        *,
        picks: Collection[tuple[str, str]] | None = None,
        causes: Collection[str] | None = None,
        consumers: Sequence[Consumer] = (),
        limit: int = MAX_PREVIEWED,
    ) -> Preview:
        """Return the oldest messages that the action would change, and a token for `apply`.

        A message must match `selection`, `picks` (pairs of a route and an id) and `causes`, as far
        as they are given. If none does, the preview is empty. The own databases of `consumers` are
        searched too; one that is down is a warning, and so is a broker.
        """
        check_arguments(Operations.preview, InvalidOperation, action=action, picks=picks)
        if checked_limit(limit) > MAX_PREVIEWED:
            raise InvalidOperation(f"limit must be at most {MAX_PREVIEWED}, not {limit}")
        selection = Selection() if selection is None else selection
        ids = None if picks is None else exact.picks_by_route(picks)
        scope = Scope(selection=selection, causes=causes, picks=ids, all_groups=True, strict=False)
        return await exact.preview(await self._sources(consumers), action, scope, limit)

    async def apply(
        self,
        token: str,
        *,
        actor: str,
        consumers: Sequence[Consumer] = (),
        allow_duplicates: bool = False,
        progress: Callable[[Applied], None] | None = None,
        control: ReplayControl | None = None,
    ) -> Applied:
        """Change the messages of a preview, and record that in the audit log under `actor`.

        A message that has changed since the preview is skipped, so it is safe to apply a token
        again, also after a StoreError or BrokerError has left it partly applied. `progress` is
        called at the start and after each batch. Before it changes anything, it raises
        InvalidOperation for a damaged or foreign token, and DuplicateRisk. `control` paces a
        replay, as in `replay_dead`.
        """
        check_arguments(
            Operations.apply,
            InvalidOperation,
            token=token,
            consumers=consumers,
            allow_duplicates=allow_duplicates,
            progress=progress,
            control=control,
        )
        return await exact.apply(
            await self._sources(consumers),
            decode(self._postroom, token),
            actor=checked_actor(actor),
            allow_duplicates=allow_duplicates,
            progress=progress,
            control=control,
        )

    async def outcome(self, token: str, *, consumers: Sequence[Consumer] = ()) -> Outcome:
        """Count where the messages of a preview are now; always passive."""
        check_arguments(Operations.outcome, InvalidOperation, token=token, consumers=consumers)
        return await track.outcome(await self._sources(consumers), decode(self._postroom, token))

    # Running attempts

    async def cancel(
        self,
        message_id: str,
        *,
        actor: str,
        consumer: str | None = None,
        timeout: timedelta = TIMEOUT,
        consumers: Sequence[Consumer] = (),
    ) -> CancelResult:
        """Cancel a running or waiting message: it becomes a dead letter, and waits for a replay.

        It waits up to `timeout` for the workers to confirm that; before that, up to five seconds
        for a delivery that has just started. `consumer` chooses if several have the message. Raises
        MessageNotFound, or InvalidOperation if the database does not record workers.
        """
        sources = await Sources(self._postroom, consumers, passive=True, groups=self._groups).open()
        return await cancel(sources, message_id, consumer=consumer, actor=actor, timeout=timeout)

    # Pauses and periodic tasks

    async def pause(
        self,
        consumer: str | None = None,
        *,
        route: str | None = None,
        task: str | None = None,
        actor: str,
        reason: str = "",
        consumers: Sequence[Consumer] = (),
    ) -> PauseResult:
        """Pause a consumer, a route or a periodic task in all its processes, until `resume`.

        Returns once that is recorded; processes notice it within seconds, and finish running work.
        A paused task's ticks are skipped; `consumer` chooses if several have a task of that name.
        Raises ConsumerNotFound, or InvalidOperation for an unknown task or a route without a relay.
        """
        sources = await self._sources(consumers)
        return await change_pause(
            sources, "pause", consumer=consumer, route=route, task=task, actor=actor, reason=reason
        )

    async def resume(
        self,
        consumer: str | None = None,
        *,
        route: str | None = None,
        task: str | None = None,
        actor: str,
        reason: str = "",
        consumers: Sequence[Consumer] = (),
        force: bool = False,
    ) -> PauseResult:
        """End a `pause`, whose arguments these are.

        Unless `force` is set, raises InvalidOperation if the consumer is among `consumers` and has
        lost messages of this outbox, which later ones would overtake.
        """
        sources = await self._sources(consumers)
        return await change_pause(
            sources,
            "resume",
            consumer=consumer,
            route=route,
            task=task,
            actor=actor,
            reason=reason,
            before_resume=None if force else require_no_loss,
        )

    async def trigger(
        self,
        task: str,
        *,
        actor: str,
        consumer: str | None = None,
        consumers: Sequence[Consumer] = (),
    ) -> Message:
        """Queue one run of a periodic task, even of a paused one, and return its message.

        Its `at` is the current time, and it is never skipped. The arguments are as for `pause`.
        """
        return await trigger(await self._sources(consumers), task, consumer=consumer, actor=actor)

    # Changes

    def replay_dead(
        self,
        selection: Selection,
        *,
        broker: str | None = None,
        limit: int | None = None,
        allow_duplicates: bool = False,
        causes: Collection[str] | None = None,
        consumers: Sequence[Consumer] = (),
        control: ReplayControl | None = None,
    ) -> Change:
        """Queue what `dead_letters` lists again, with the same ids and reset attempts.

        With `control`, `apply` waits for the outcome of each batch and stops when messages fail
        again; the result has its `progress`. If it is cancelled, the rest stays dead.

        Refused with DuplicateRisk if a message is older than `retention.inbox` or a prune's cutoff
        and may have been handled, unless `allow_duplicates` is true.
        """
        check_arguments(Operations.replay_dead, InvalidOperation, control=control)
        scope = Scope(selection=selection, broker=broker, causes=causes)
        plan = partial(
            plan_unsent,
            action="replay",
            scope=scope,
            control=control,
            allow_duplicates=allow_duplicates,
        )
        return self._change(plan, selection, consumers, limit, allow_duplicates=allow_duplicates)

    def discard_dead(
        self,
        selection: Selection,
        *,
        broker: str | None = None,
        limit: int | None = None,
        causes: Collection[str] | None = None,
        consumers: Sequence[Consumer] = (),
    ) -> Change:
        """Delete what `dead_letters` lists, permanently."""
        scope = Scope(selection=selection, broker=broker, causes=causes)
        _check_consumers(consumers)
        require_owner(scope, consumers or self._postroom.consumers)
        plan = partial(plan_unsent, action="discard", scope=scope)
        return self._change(plan, selection, consumers, limit)

    def repair(self, report: Reconciliation) -> Change:
        """Store the report's missing messages in their consumers' inboxes, each key in order.

        A message that has arrived meanwhile is skipped, so it is safe to apply it again.
        """
        check_arguments(Operations.repair, InvalidOperation, report=report)
        return Change(self._postroom, partial(plan_repair, report), Selection(), limit=None)

    def release(
        self, selection: Selection, *, limit: int | None = None, consumers: Sequence[Consumer] = ()
    ) -> Change:
        """Unblock the parked keys whose head matches; the heads stay dead."""
        plan = partial(plan_unsent, action="release", scope=Scope(selection=selection))
        return self._change(plan, selection, consumers, limit)

    def retry_waiting(
        self, selection: Selection, *, limit: int | None = None, consumers: Sequence[Consumer] = ()
    ) -> Change:
        """Retry waiting messages now, with reset attempts; each key keeps its order."""
        plan = partial(plan_unsent, action="retry", scope=Scope(selection=selection))
        return self._change(plan, selection, consumers, limit)

    def discard_waiting(
        self, selection: Selection, *, limit: int | None = None, consumers: Sequence[Consumer] = ()
    ) -> Change:
        """Delete waiting, held and scheduled messages, and a selected consumer's ready ones.

        The selection needs `ids`, `consumer`, `type`, `key` or `route`.
        """
        plan = partial(plan_unsent, action="discard_waiting", scope=Scope(selection=selection))
        return self._change(plan, selection, consumers, limit)

    def replay_sent(
        self,
        selection: Selection,
        *,
        limit: int | None = None,
        allow_duplicates: bool = False,
        consumers: Sequence[Consumer] = (),
        archive: Path | str | None = None,
    ) -> Change:
        """Publish sent messages again; consumers with an inbox drop those that they have handled.

        The selection needs `ids` or `since`, and no `consumer`. Refused with DuplicateRisk if a
        message is older than `retention.inbox` or a prune's cutoff, unless `allow_duplicates` is
        true. `consumers` add their databases to the checks and the `forecast`. With `archive`, the
        messages come from that folder of `prune`, and not from the outbox.
        """
        check_arguments(
            Operations.replay_sent, InvalidOperation, selection=selection, archive=archive
        )
        plan = (
            partial(plan_sent, selection=selection, reprocess=False)
            if archive is None
            else partial(plan_archived, selection=selection, archive=Path(archive).expanduser())
        )
        return self._change(plan, selection, consumers, limit, allow_duplicates=allow_duplicates)

    def reprocess(
        self, selection: Selection, *, limit: int | None = None, consumers: Sequence[Consumer] = ()
    ) -> Change:
        """Let a consumer handle messages again, so that **every effect happens a second time**.

        The selection needs `consumer`, and `ids` or `since`. The consumer must have kept the
        messages (`keep_handled=True`).
        """
        plan = partial(plan_sent, selection=_checked(selection), reprocess=True)
        return self._change(plan, selection, consumers, limit)

    def prune(
        self,
        *,
        sent_older_than: timedelta | None = None,
        inbox_older_than: timedelta | None = None,
        allow_duplicates: bool = False,
        consumers: Sequence[Consumer] = (),
        archive: Path | str | None = None,
    ) -> Prune:
        """Delete old sent messages and inbox ids, and never unsent messages.

        Without an age, both follow `retention`, and idle consumers keep their ids. With one age,
        only that kind is pruned, by wall-clock time. Refused with DuplicateRisk if inbox ids would
        be pruned sooner than sent messages, unless `allow_duplicates` is true. With `archive`,
        a sent message is deleted only after it was written to a file in that folder.
        """
        return Prune(
            self._postroom,
            sent_older_than=sent_older_than,
            inbox_older_than=inbox_older_than,
            archive=archive,
            allow_duplicates=allow_duplicates,
            consumers=consumers,
        )

    def erase(
        self,
        key: str,
        *,
        unsent: Unsent | None = None,
        mentions: bool | None = None,
        consumers: Sequence[Consumer] = (),
        archive: Path | str | None = None,
    ) -> Erasure:
        """Delete a key's messages and failures, and remove the key from all other records.

        `unsent` is required if messages are still to be published or handled. `mentions` also
        erases the key from the texts of other messages; by default, unless the key is short.
        The files of `archive` that have the key are listed as warnings, and are not changed.
        """
        _check_consumers(consumers)
        return Erasure(
            self._postroom,
            key,
            unsent=unsent,
            mentions=mentions,
            consumers=consumers,
            archive=archive,
        )

    def move(
        self,
        old: str,
        new: str,
        *,
        types: Collection[str] = (),
        old_store: Store | None = None,
        consumers: Sequence[Consumer] = (),
    ) -> ConsumerChange:
        """Pass messages, ids and versions to the consumer `new`, which has taken over handlers.

        Call it with the new code, while the workers of both are stopped. It moves `types`, by
        default all that `new` handles and `old` has given up, and retires `old` if that has none
        left. `old_store` is the database of `old`, if that is not among the consumers.
        """
        arguments = {"old": old, "new": new, "types": types, "old_store": old_store}
        check_arguments(Operations.move, InvalidOperation, **arguments, consumers=consumers)

        async def plan() -> Move:
            sources = await self._sources([*consumers, *self._postroom.consumers])
            return Move(await plan_move(sources, old, new, types, old_store))

        return ConsumerChange(plan)

    def retire(
        self, consumer: str, *, force: bool = False, consumers: Sequence[Consumer] = ()
    ) -> ConsumerChange:
        """Delete a stopped consumer's groups, messages, ids, schedules, gaps and pauses.

        A queue that another team owns stays. Without `force`, the database must know the name,
        and the consumer must have no stored message whose handler has moved.
        """
        check_arguments(
            Operations.retire, InvalidOperation, consumer=consumer, force=force, consumers=consumers
        )

        async def plan() -> Retirement:
            sources = await self._sources([*consumers, *self._postroom.consumers])
            return await plan_retirement(sources, consumer, force=force)

        return ConsumerChange(plan)

    def _change(
        self,
        plan: Callable[[Sources, int], Awaitable[Plan]],
        selection: Selection,
        consumers: Sequence[Consumer],
        limit: int | None,
        *,
        allow_duplicates: bool = False,
    ) -> Change:
        async def make_plan(count: int) -> Plan:
            return await plan(
                await Sources(self._postroom, consumers, groups=self._groups).open(), count
            )

        _check_consumers(consumers)
        return Change(
            self._postroom, make_plan, selection, limit=limit, allow_duplicates=allow_duplicates
        )


def _complete[T](listing: Listing[T]) -> Sequence[T]:
    """Return the items, unless a database was left out."""
    for warning in listing.warnings:
        if warning.code == "store_unreachable":
            raise StoreUnavailable(warning.message)
    return list(listing.items)


def _checked(selection: Selection) -> Selection:
    check_arguments(_checked, InvalidOperation, selection=selection)
    return selection


def _check_consumers(consumers: Sequence[Consumer]) -> None:
    check_arguments(_check_consumers, InvalidOperation, consumers=consumers)
