"""The simulated operator, who works through `Operations` and forces a replay only past a hook."""

import asyncio
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial

from postroom.errors import (
    BrokerError,
    DuplicateRisk,
    InvalidOperation,
    MessageNotFound,
    StoreError,
)
from postroom.message import State
from postroom.operations import Operations, Selection
from postroom.store import Query, inbox_route
from tests.sweep.application import may_time_out
from tests.sweep.checker import LISTED_AFTER
from tests.sweep.faults import process
from tests.sweep.journal import Pause, Report
from tests.sweep.plan import TASKS
from tests.sweep.tasks import PERIODIC

_ACTOR = "operator"
_ORDER_WARNINGS = {"out_of_order", "overtakes_dead", "unordered_mode"}


class Operator:
    def __init__(self, tenant, app, archive):
        self._tenant = tenant
        self._trace = tenant.world.trace
        self._journal = tenant.journal
        self._archive = None if tenant.world.in_memory else archive
        self._operations = Operations(app)
        self._plans = {consumer.name: consumer for consumer in tenant.plan.consumers}
        self.lock = asyncio.Lock()
        """Held during each command."""

    @asynccontextmanager
    async def _command(self):
        """A command may be refused, or fail halfway."""
        async with self.lock:
            token = process.set(_ACTOR)
            try:
                yield self._operations
            except (StoreError, BrokerError, DuplicateRisk, MessageNotFound) as error:
                self._trace("REFUSED", repr(error))
            except InvalidOperation as error:
                # A failover may lose the record of the periodic task.
                reasons = ("running", "no worker has recorded", "is already due")
                if not any(reason in str(error) for reason in reasons):
                    raise
                self._trace("REFUSED", repr(error))
            finally:
                process.reset(token)

    async def _apply(self, change, pairs):
        """Apply the change to these messages, and note a warning about their order."""
        self._read_warnings(await change.preview(), pairs)
        self._read_warnings(await change.apply(actor=_ACTOR), pairs)

    def _read_warnings(self, result, pairs):
        codes = {notice.code for notice in result.warnings}
        self._trace("RESULT", sorted(pairs), sorted(codes))
        if codes & _ORDER_WARNINGS:
            self._journal.unordered |= pairs
        if "overtakes_sensitive" in codes:
            self._journal.unordered |= self._sensitive_of_same_keys(pairs)
            self._journal.unordered |= self._before_handled_sensitive(pairs)

    def _sensitive_of_same_keys(self, pairs):
        puts = self._journal.puts.values()
        key_of = {put.label: put.key for put in puts}
        keys = {(consumer, key_of[label]) for consumer, label in pairs}
        return {
            (consumer, put.label)
            for consumer, key in keys
            for put in puts
            if put.is_sensitive and put.key == key
        }

    def _before_handled_sensitive(self, pairs):
        """Return those of the pairs whose key has a later sensitive message that has started."""
        started = {(run.consumer, run.label) for run in self._journal.runs}
        labels = [put.label for put in self._journal.puts.values()]
        return {
            (consumer, label)
            for consumer, label in pairs
            for _, other in self._sensitive_of_same_keys({(consumer, label)}) & started
            if labels.index(other) > labels.index(label)
        }

    async def pause(self, consumer, seconds, whole_route):
        tenant = self._tenant
        route = self._plans[consumer].route
        if whole_route and tenant.plan.routes[route] != "local":
            target = {"route": route}
        else:
            target = {"consumer": consumer}
        async with self._command() as operations:
            await operations.pause(**target, actor=_ACTOR)
            if "consumer" in target:
                self._journal.pauses.append(Pause(consumer, None, tenant.clock.elapsed()))
        await asyncio.sleep(seconds)
        await self._resume(**target)

    async def pause_task(self, seconds):
        if await self._has_schedule():
            async with self._command() as operations:
                await operations.pause(task=PERIODIC, actor=_ACTOR)
            await asyncio.sleep(seconds)
            async with self._command() as operations:
                await operations.resume(task=PERIODIC, actor=_ACTOR)

    async def trigger(self):
        if await self._has_schedule():
            async with self._command() as operations:
                await operations.trigger(PERIODIC, actor=_ACTOR)

    async def _has_schedule(self):
        return any(record.next_tick for record in await self._tenant.store.schedules())

    async def resume_all(self):
        for pause in await self._tenant.store.pauses():
            consumer = pause.route.partition("inbox:")[2]
            await (self._resume(consumer) if consumer else self._resume(route=pause.route))

    async def _resume(self, consumer=None, route=None):
        async with self._command() as operations:
            self._tenant.end_pauses(consumer, None)
            await self._resume_despite_loss(operations, consumer, route)

    async def _resume_despite_loss(self, operations, consumer, route=None):
        """Only a consumer that may have lost messages may be refused; a later repair finds them."""
        try:
            await operations.resume(consumer, route=route, actor=_ACTOR)
        except InvalidOperation as error:
            may_have_lost = any(name == consumer for name, _ in self._tenant.journal.purged)
            if not (may_have_lost and "has lost at least" in str(error)):
                raise
            await operations.resume(consumer, actor=_ACTOR, force=True)

    async def cancel(self, consumer, *, waiting=False, seconds=0):
        """Cancel the attempts that have been running for a while, or the last stored message."""
        tenant, now = self._tenant, self._tenant.clock.elapsed()
        plan = self._plans[consumer]
        if not may_time_out(tenant.world, plan.handler["transaction"] or plan.is_mixed):
            return
        running = {
            (consumer, run.label)
            for run in self._journal.runs
            if run.consumer == consumer and run.began < now - LISTED_AFTER and run.ended > now
        }
        async with self._command() as operations:
            ids = [
                attempt.message_id
                for worker in await tenant.store.workers()
                for attempt in worker.running
                if worker.is_alive and worker.consumer == consumer
            ]
            if not (plan.takes_batches and plan.options["batch"] > 1):  # only its first is listed
                unlisted = running - tenant.pairs(ids, consumer)
                self._journal.unlisted += [(pair, now) for pair in sorted(unlisted)]
            if waiting:
                states = State.READY, State.WAITING, State.HELD
                ids = (await tenant.stored_ids(consumer, *states))[-1:]
            for message_id in ids:
                pairs = tenant.pairs([message_id], consumer)
                self._journal.cancels |= dict.fromkeys(pairs, tenant.clock.elapsed())
                result = await operations.cancel(
                    message_id, consumer=consumer, actor=_ACTOR, timeout=timedelta(seconds=seconds)
                )
                self._trace("CANCEL", sorted(pairs), result.outcome)
                if result.outcome in {"cancelled", "stopping", "requested", "lost"}:
                    answer = tenant.clock.elapsed(), result.outcome
                    self._journal.cancelled += [(pair, *answer) for pair in pairs]

    async def retry_waiting(self, consumer):
        async with self._command() as operations:
            self._journal.hurried.add(consumer)
            await operations.retry_waiting(Selection(consumer=consumer)).apply(actor=_ACTOR)

    def _parks_nothing(self, pair):
        """True for a cancelled message, a tick, a debounced call, and a call with a hook."""
        consumer, label = pair
        if consumer != TASKS or pair in self._journal.cancels:
            return pair in self._journal.cancels
        is_debounced = any(edit.call == label for edit in self._journal.edits)
        return label.startswith("t") or is_debounced or self._tenant.plan.tasks.hook_behaviour

    async def replay_dead(self, consumer, *, by_token=False):
        """Fix the handler for the dead letters, and replay them."""
        async with self._command() as operations:
            if not (ids := await self._tenant.dead_ids(consumer)):
                return
            pairs = self._tenant.pairs(ids, consumer)
            self._journal.replays += [(pair, self._tenant.clock.elapsed()) for pair in pairs]
            for put in filter(None, map(self._journal.puts.get, ids)):
                if put.consumer == consumer:
                    self._tenant.fixed.add(put.label)
            selection = Selection(consumer=consumer, ids=ids)
            letters = await self._tenant.world.broker.dead_letters(self._tenant.groups[consumer])
            is_risky = self._is_pruned(dead.died_at for dead in letters if dead.message.id in ids)
            # No warning excuses a parked message: its key has waited for it, unless released.
            parks = self._plans[consumer].options["on_dead"] == "park" and not letters
            excusable = set(filter(self._parks_nothing, pairs)) if parks else pairs
            has_hooks = await self._check_hook_guard(selection)
            try:
                if by_token:
                    preview = await operations.preview("replay", selection)
                    self._read_warnings(preview, excusable)
                    await operations.apply(preview.token, actor=_ACTOR, allow_duplicates=has_hooks)
                    await operations.outcome(preview.token)
                else:
                    change = operations.replay_dead(selection, allow_duplicates=has_hooks)
                    await self._apply(change, excusable)
            except DuplicateRisk:
                self._journal.given_up |= pairs
                return
            await self._check_dropped_hooks(selection)
            if by_token or await self._tenant.dead_ids(consumer):
                return  # it may have done nothing
            if is_risky:
                self._journal.unrefused.append("a replay of dead letters from before a prune")
            if self._plans[consumer].options["on_dead"] == "continue":
                keyed = self._tenant.pairs((i for i in ids if self._has_key(i)), consumer)
                self._journal.unwarned |= keyed - self._journal.unordered

    async def _check_hook_guard(self, selection):
        """Return whether a call has a hook; one that is not dead must refuse the replay."""
        tenant = self._tenant
        if not (hook_ids := tenant.hooks_of(selection.ids)):
            return False
        last_hooks = {hook for call in selection.ids for hook in tenant.hooks_of([call])[-1:]}
        with suppress(DuplicateRisk):
            await self._operations.replay_dead(selection).preview()
            if last_hooks.difference(await tenant.dead_ids(selection.consumer)):
                self._journal.unrefused.append("a replay of a call whose hook is not dead")
        # One that is not dead yet may die before the replay, which then discards it.
        states = State.READY, State.WAITING, State.DEAD
        unsent = await tenant.stored_ids(selection.consumer, *states)
        if tenant.plan.tasks.hook_behaviour != "works":
            self._give_up(tenant.pairs(set(unsent).intersection(hook_ids)))
        else:
            self._give_up(tenant.pairs(set(selection.ids).intersection(hook_ids)))
        return True

    async def _check_dropped_hooks(self, selection):
        hook_ids = set(selection.ids).intersection(self._tenant.hooks_of(selection.ids))
        query = Query(ids=hook_ids, states=[State.READY])
        if hook_ids and await self._tenant.store.find(query, limit=1):
            self._journal.unrefused.append("a replay of a dead hook together with its call")

    def _has_key(self, message_id):
        return message_id in self._journal.puts and self._journal.puts[message_id].key

    async def replay_refused(self, consumer):
        """Make the broker accept the dead letters of the consumer's route, and replay them."""
        tenant = self._tenant
        async with self._command() as operations:
            if not (ids := await tenant.refused_ids(consumer)):
                return
            pairs = tenant.pairs(ids)
            tenant.accepted |= {label for _, label in pairs}
            selection = Selection(route=tenant.route_of(consumer), ids=ids)
            rows = await tenant.store.find(Query(route=selection.route, ids=ids), limit=len(ids))
            try:
                await operations.replay_dead(selection).apply(actor=_ACTOR)
            except DuplicateRisk:
                self._give_up(pairs)
                return
            is_risky = self._is_pruned(row.settled_at for row in rows if row.settled_at)
            if is_risky and not await tenant.refused_ids(consumer):
                self._journal.unrefused.append("a replay of dead rows from before a prune")

    def _is_pruned(self, times):
        cutoff = self._tenant.inbox_pruned_before
        return cutoff is not None and any(time < cutoff for time in times)

    async def misuse(self):
        """Give the commands that could delete or repeat everything; each must be refused."""
        async with self._command() as operations:
            changes = {
                "discarding all waiting messages": partial(operations.discard_waiting, Selection()),
                "replaying all sent messages": partial(operations.replay_sent, Selection()),
                "pruning only the inbox": partial(operations.prune, inbox_older_than=timedelta(0)),
            }
            for name, change in changes.items():
                with suppress(InvalidOperation, DuplicateRisk):
                    await change().apply(actor=_ACTOR)
                    self._journal.unrefused.append(name)

    async def discard_dead(self, consumer):
        async with self._command() as operations:
            if ids := (await self._tenant.dead_ids(consumer))[:1]:
                self._give_up(self._tenant.pairs(ids, consumer))
                selection = Selection(consumer=consumer, ids=ids)
                await operations.discard_dead(selection).apply(actor=_ACTOR)

    async def discard_waiting(self, consumer):
        async with self._command() as operations:
            if ids := (await self._tenant.stored_ids(consumer, State.WAITING, State.HELD))[:1]:
                self._give_up(self._tenant.pairs(ids, consumer))
                selection = Selection(consumer=consumer, ids=ids)
                await operations.discard_waiting(selection).apply(actor=_ACTOR)

    def _give_up(self, pairs):
        self._journal.given_up |= pairs
        self._journal.unordered |= pairs  # a copy may still arrive

    async def release(self, consumer):
        async with self._command() as operations:
            if ids := await self._tenant.parked_ids(inbox_route(consumer)):
                self._journal.unordered |= self._tenant.pairs(ids, consumer)
                await operations.release(Selection(consumer=consumer, ids=ids)).apply(actor=_ACTOR)
            if ids := await self._tenant.parked_ids(self._tenant.route_of(consumer)):
                self._journal.unordered |= self._tenant.pairs(ids)
                selection = Selection(route=self._tenant.route_of(consumer), ids=ids)
                await operations.release(selection).apply(actor=_ACTOR)

    async def replay_sent(self, position, count):
        async with self._command() as operations:
            published = dict.fromkeys(message.id for message in self._tenant.published())
            if not (ids := from_position(list(published), position)[:count]):
                return
            self._tenant.note_resent(ids)
            selection = Selection(ids=ids)
            try:
                await operations.replay_sent(selection).apply(actor=_ACTOR)
            except MessageNotFound:
                await operations.replay_sent(selection, archive=self._archive).apply(actor=_ACTOR)

    async def reprocess(self, consumer, position):
        async with self._command() as operations:
            handled = await self._tenant.stored_ids(consumer, State.SENT)
            if ids := from_position(handled, position)[:1]:
                self._journal.has_deleted_records = True
                self._journal.reprocessed.update(self._tenant.pairs(ids, consumer))
                selection = Selection(consumer=consumer, ids=ids)
                await operations.reprocess(selection).apply(actor=_ACTOR)

    async def prune(self, seconds, *, keeps_sent=False):
        """Prune by the retention; then by this age, if no duplicate can be on its way.

        With `keeps_sent`, only the guards keep a later replay from repeating an effect.
        """
        async with self._command() as operations:
            await operations.prune().apply(actor=_ACTOR)
            if not await self._tenant.wait_until_quiet():
                return
            self._tenant.note_pruned()
            age = timedelta(seconds=seconds)
            cutoff = self._tenant.clock.now() - age
            if keeps_sent:
                prune = operations.prune(inbox_older_than=age, allow_duplicates=True)
            else:
                prune = operations.prune(
                    sent_older_than=age, inbox_older_than=age, archive=self._archive
                )
            if (await prune.apply(actor=_ACTOR)).inbox:
                self._tenant.inbox_pruned_before = cutoff

    async def erase(self, key, unsent):
        async with self._command() as operations:
            self._journal.has_deleted_records = True
            tenant, puts = self._tenant, self._journal.puts
            hook_ids = tenant.hooks_of([i for i in puts if puts[i].key == f"key-{key}"])
            try:
                result = await operations.erase(f"key-{key}", unsent=unsent).apply(actor=_ACTOR)
            finally:
                ids = [i for i in puts if puts[i].key == f"key-{key}"]
                self._give_up(tenant.pairs([*ids, *tenant.hooks_of(ids)]))
            is_complete = hook_ids and result.complete
            if is_complete and await tenant.store.find(Query(ids=hook_ids), limit=1):
                self._journal.leaks.add("a hook after the erasure of its key")

    async def reconcile(self, *, is_drained=False):
        journal = self._journal
        async with self._command() as operations:
            report = await operations.reconcile()
            if is_drained and any(notice.code == "backlog" for notice in report.warnings):
                report = await operations.reconcile(include_in_flight=True)
            checked = sum(report.sent - b.unknown - b.not_subscribed for b in report.consumers)
            warned = any(notice.level != "note" for notice in report.warnings)
            says_so = warned and len(report.unchecked) == len(report.consumers)
            journal.comparisons.append((checked, says_so))
            unknown = {balance.consumer for balance in report.consumers if balance.unknown}
            self._give_up({pair for pair in journal.purged if pair[0] in unknown})
            missing = {(m.consumer, journal.puts[m.id].label) for m in report.messages()}
            await self._repair(report, missing)

    async def _repair(self, report, missing):
        self._journal.repaired |= missing
        await self._apply(self._operations.repair(report), missing)

    async def repair_after_failover(self):
        """Repair and resume the consumers that have paused themselves; no call fails."""
        operations = self._operations
        for pause in await self._tenant.store.pauses():
            consumer = pause.route.partition("inbox:")[2]
            if consumer:
                selection = Selection(consumer=consumer)
                compare = partial(operations.reconcile, selection, include_in_flight=True)
                report = await compare()
                # As the guide says: the groups are older than the consumers' first start.
                if any(notice.code == "before_subscription" for notice in report.warnings):
                    report = await compare(backfill=True)
                missing = self._tenant.pairs((row.id for row in report.messages()), consumer)
                await self._repair(report, missing)
            if pause.actor == "on_failover":
                await self._resume_despite_loss(operations, consumer)

    async def reports(self):
        """Return what `status` says of each consumer's messages without an effect."""
        status = await self._operations.status()
        if not hasattr(status, "gaps"):
            return {}  # an older release
        skipped = {
            inbox.name: sum(skip.count for skip in inbox.skipped) for inbox in status.consumers
        }
        losing = {item.consumer for item in status.findings if item.code == "messages_lost"}
        return {
            name: Report(
                skipped.get(name, 0),
                sum(gap.count for gap in status.gaps if gap.group == group and name in losing),
            )
            for name, group in self._tenant.groups.items()
        }

    async def inspect(self, position):
        """Run every query; none may raise, or disturb the work."""
        async with self._command() as operations:
            await operations.status()
            await operations.checks()
            await operations.find()
            await operations.dead_letters()
            await operations.dead_groups()
            await operations.blocked_keys()
            await operations.audit()
            await operations.rehearse()
            for message_id in from_position(list(self._journal.puts), position)[:1]:
                with suppress(MessageNotFound):
                    await operations.message(message_id)
                await operations.timeline(message_id)


def from_position(items, position):
    """Return the items from this fraction of the list on."""
    return items[int(position * len(items)) :]
