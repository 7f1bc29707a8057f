"""One database of a deployment, with its producer, its operator and its journal."""

import asyncio
import json
import math
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import cycle, islice

from sqlalchemy.util import greenlet_spawn

from postroom.message import Message, State
from postroom.store import Query, consumer_of, inbox_route
from tests.sweep import stuck_ticks
from tests.sweep.application import LEDGER, create_app, second_type
from tests.sweep.commands import Operator, from_position
from tests.sweep.commits import CommitRecorder
from tests.sweep.database import FaultyDatabase
from tests.sweep.debounces import UNTIL_START
from tests.sweep.history import COMMANDS
from tests.sweep.journal import Edit, Journal, Put, Sample, UniquePut
from tests.sweep.lanes import LaneRecorder
from tests.sweep.leaks import SECRET, LeakSearch
from tests.sweep.plan import TASKS
from tests.sweep.tasks import TaskRecorder

_ALL = 10_000
_NO_PROGRESS = 150
"""Seconds after which work counts as stuck."""
_PROMOTION = 0.11
"""Seconds in which no transaction runs; just above the time for which a connection is trusted."""
_NOTICED_WITHIN = 20
_HEARTBEAT = 7
"""Seconds within which a worker publishes its counts."""
_DELAY = 5
_SLOW_COMMIT = 1.5
_TIMING = ("deliver_at", "expires_at")
_UNSENT = Query(states=[state for state in State if state is not State.SENT])


class _RollBack(Exception):
    pass


def _fields(put):
    return {"label": put.label} | ({"secret": SECRET} if put.is_sensitive else {})


def _message(put, version, timing):
    return Message(
        type=second_type(put.route) if put.has_second_type else put.route,
        payload=json.dumps(_fields(put)).encode(),
        key=put.key,
        version=put.key and version,
        headers={"postroom-sensitive": "true"} if put.is_sensitive else {},
        **timing,
    )


class Tenant:
    """The name is None in a deployment with a single outbox."""

    def __init__(self, world, name, backend):
        self.world = world
        self.name = name
        self.plan = world.plan
        self.clock = world.clock
        self.journal = Journal(faults=world.faults, crashes=world.crashes, errors=world.errors)
        self.database = FaultyDatabase(
            backend, backend.open(self.clock), world.injector, is_async=self.plan.is_async
        )
        self.store = self.database.store()
        suffix = f"@{name}" if name else ""
        self.groups = {consumer.name: consumer.name + suffix for consumer in self.plan.consumers}
        self.lanes = LaneRecorder(self.database, self.clock, self.journal, self.plan)
        self.commits = CommitRecorder(self.database, self.journal, self.lanes)
        self.last_handled_in = None
        """The number of the last transaction in which a handler ran."""
        self.accepted = set()
        """The labels of the messages that the broker accepts from now on."""
        self.inbox_pruned_before = None
        self.fixed = set()
        """The labels of the messages whose handler works from now on."""
        self.service_outages = []
        """Each consumer whose handlers cannot reach a service, and a prefix of its processes."""
        self.leaks = LeakSearch(self.journal, self.store)
        self._tasks = TaskRecorder(self) if self.plan.tasks else None
        self._backend = backend
        self._versions = Counter()
        self._pruned_ids = set()
        self._resent_ids = set()

    def start(self, archive):
        self._archive = archive
        self._producer = create_app(self)
        self._operator = Operator(self, self._producer, archive)
        self.world.start(self._watch())

    def action(self, name):
        return (
            getattr(self._operator, name)
            if name in (*COMMANDS, *stuck_ticks.COMMANDS, "cancel")
            else getattr(self, f"_{name}")
        )

    async def _adopt(self, consumer):
        await self.store.change_consumer(
            consumer, lambda record, _: replace(record, owns_group=True, location=None)
        )

    async def recover(self, since):
        """Do what the manual asks after an incident, until only expired messages are dead."""
        if any(kind == "failover" and at >= since for kind, at, _ in self.journal.faults):
            await self._repair_in_pause()  # a process that was down may pause only now
        if self._tasks:
            await self._tasks.wait_for_last_tick()
        await self._operator.resume_all()
        if self.journal.purged and await self._drain():
            await self._operator.reconcile(is_drained=True)
        replayed = released = {}
        while await self._drain():
            dead = {name: await self.dead_ids(name) for name in self.groups}
            refused = {name: await self.refused_ids(name) for name in self.groups}
            if not any((*dead.values(), *refused.values())):
                break
            if (dead, refused) == released:
                break
            if (dead, refused) == replayed:
                # Their replay was refused, as after a prune, so they still park their keys.
                for name in dead:
                    await self._operator.release(name)
                released = replayed
                continue  # the released messages may die too
            for name in dead:
                await self._operator.replay_refused(name)
                await self._operator.replay_dead(name)
            replayed = dead, refused

    # Steps

    async def _put(self, *, consumer, count, interval, keys, behaviour, seconds, variant, **marks):
        """Put messages; `unique` has values and a window, `refusal` an index and a kind.

        `behaviour` has an index, or None for all messages, and a name.
        `sensitive` and `second_type` have a flag for each message in turn.
        """
        flags = cycle(marks.get("sensitive", [False]))
        second_types = cycle(marks.get("second_type", [False]))
        refusals = dict([marks["refusal"]] if "refusal" in marks else [])
        values, window = marks.get("unique", ([None], None))
        values = cycle(values)
        route = self.route_of(consumer)
        special, behaviour = behaviour
        puts = []
        for index, key in enumerate(islice(cycle(keys or [None]), count)):
            own = behaviour if special in {index, None} else "works"
            put = Put(next(self.world.labels), route, key and f"key-{key}", consumer, own, seconds)
            put = put._replace(refusal=refusals.get(index), has_second_type=next(second_types))
            put = put._replace(is_urgent=marks.get("is_urgent", False))
            puts.append((put._replace(is_sensitive=next(flags)), next(values)))
        for together in [[put] for put in puts] if interval else [puts]:
            with suppress(_RollBack):
                await self._commit(together, variant, window)
            await asyncio.sleep(interval)

    async def _commit(self, pairs, variant, window):
        """Put the messages in one transaction; each comes with its unique value, or None."""
        is_task = pairs[0][0].route == TASKS
        async with self.database.transaction() as connection:
            versions = self._versions.copy()
            times, timing = self._timing(variant)
            written, unique_puts, edits = {}, [], []
            for call in [[pair] for pair in pairs] if is_task or window else [pairs]:
                puts, (value, *_) = zip(*call, strict=True)
                unique = {"unique": value, "unique_for": window} if window else {}
                messages = await self._write(connection, puts, versions, timing | unique)
                for message, put in zip(messages, puts, strict=False):
                    written[message.id] = put._replace(version=message.version)
                if window == UNTIL_START:
                    times = {"due_at": self.clock.elapsed()} | times
                    edits.append((puts[0].label, await self._latest_call(written)))
                elif window:
                    (put,) = puts
                    # The sensitive task is another message type.
                    claim = put.route, is_task and put.is_sensitive, value
                    now = self.clock.elapsed()
                    unique_puts.append(UniquePut(put.label, claim, now, window, bool(messages)))
            if variant == "rollback":
                raise _RollBack
            if variant == "slow" and self.world.in_memory:  # a due call must wait for the commit
                self.world.note_fault("delay", _SLOW_COMMIT)
                await asyncio.sleep(_SLOW_COMMIT)
            self._versions = versions
            self.journal.edits += [Edit(*edit, len(self.journal.runs)) for edit in edits]
            self.journal.unique_puts += unique_puts
            for message_id, put in written.items():
                self.journal.puts[message_id] = put._replace(at=self.clock.elapsed(), **times)
                self.world.trace("PUT", put.label, put.key, put.behaviour)

    async def _latest_call(self, written):
        """Return the label of the debounced call that stands for an edit, if it has a row."""
        if written:
            return [*written.values()][-1].label
        label = self.journal.edits[-1].call
        (call_id,) = (i for i, put in self.journal.puts.items() if put.label == label)
        return label if await self.database.has_row(inbox_route(TASKS), call_id) else None

    async def _write(self, connection, puts, versions, options):
        """Return the messages that were written, and count their versions."""
        if puts[0].route == TASKS:
            (put,) = puts
            if options.pop("deliver_at", None):
                options["delay"] = _DELAY
            task = self._producer.tasks[put.is_sensitive].using(key=put.key, **options)
            write = partial(task.defer, connection, **_fields(put))
        else:
            timing = {name: options.pop(name) for name in _TIMING if name in options}
            upcoming = versions.copy()
            messages = []
            for put in puts:
                upcoming[put.route, put.key] += 1
                messages.append(_message(put, upcoming[put.route, put.key], timing))
            outbox = self._producer.outbox if self.plan.is_async else self._producer.sync_outbox
            write = partial(outbox.put, connection, *messages, **options)
        written = await (write() if self.plan.is_async else greenlet_spawn(write))
        versions.update((put.route, put.key) for put in puts[: len(written)])
        return written

    def _timing(self, variant):
        """Return the times of a put, for the journal and for the message."""
        elapsed, now = self.clock.elapsed(), self.clock.now()
        if variant == "scheduled":
            return {"due_at": elapsed + _DELAY}, {"deliver_at": now + timedelta(seconds=_DELAY)}
        if variant == "expiring":
            return {"expires_at": elapsed + 1}, {"expires_at": now + timedelta(seconds=1)}
        return {}, {}

    async def _duplicate(self, position):
        # A duplicate that arrives after its id was pruned may repeat its effect.
        recent = [message for message in self.published() if message.id not in self._pruned_ids]
        if messages := from_position(recent, position)[:3]:
            self.note_resent(message.id for message in messages)
            await self.world.broker.publish(messages, timeout=None)

    async def _purge(self, consumer):
        await self._note_lost(consumer, self.world.broker.purge(self.groups[consumer]))

    async def _retention(self, consumer):
        lost = self.world.broker.apply_retention(self.groups[consumer])
        for message in lost:
            self.journal.deleted_unread += self.pairs([message.id], consumer)
        await self._note_lost(consumer, lost)

    async def _service_down(self, consumer, only, seconds):
        """With a number in `only`, other processes still reach the service."""
        outage = consumer, "p" if only is None else f"p{only}."
        self.world.note_fault("service", seconds)
        self.service_outages.append(outage)
        await asyncio.sleep(seconds)
        self.service_outages.remove(outage)

    async def _note_lost(self, consumer, lost):
        self.journal.purged |= self.pairs((message.id for message in lost), consumer)
        unsent = await self.store.find(_UNSENT, limit=_ALL)
        unpublished = {row.message.id for row in unsent if consumer_of(row.route) is None}
        self.note_resent(self._resent_ids & unpublished)

    async def _restore(self, seconds):
        """Take a backup; later stop all processes, and restore it."""
        if not self.world.in_memory:
            return
        journal = self.journal
        async with self._operator.lock:
            restore, saved = self._back_up()
            await asyncio.sleep(seconds)
            for number in range(self.plan.processes):
                await self.world.processes.kill(number, 1)
            async with self.database.lock:
                restore()
        tasks = self.pairs(saved, TASKS)  # they never leave the database
        journal.given_up |= self.pairs(journal.puts.keys() - saved)
        journal.purged |= self.pairs(saved) - tasks
        journal.unordered |= self.pairs(journal.puts) - tasks  # the broker is ahead of the database

    def _back_up(self):
        """Return a function that restores the database, and the ids of the puts so far."""
        journal, restore_tables = self.journal, self._backend.back_up()
        # These mirror the database.
        lists = list(journal.unique_puts), list(journal.stored_ticks), list(journal.commits)
        hooks, edits = list(journal.stored_hooks), list(journal.edits)
        owners, pruned_before = dict(self.lanes.owners), self.inbox_pruned_before

        def restore():
            restore_tables()
            self.commits.expect_again()
            journal.unique_puts, journal.stored_ticks, journal.commits = lists
            journal.stored_hooks, journal.edits = hooks, edits
            self.lanes.owners, self.inbox_pruned_before = owners, pruned_before

        return restore, journal.puts.keys() - (self._tasks.undone_ids() if self._tasks else ())

    async def _fail_over(self, seconds, wait=None):
        """Promote a standby that lacks the last seconds; a proxy hides that from all processes."""
        if not self.world.in_memory:
            return
        async with self._operator.lock:
            lose_tail, saved = self._back_up()
            has_server = self._backend.consumers_with_server()
            await (wait() if wait else asyncio.sleep(seconds))
            async with self.database.lock:
                recorded = await self._recorded_sensitive_deliveries()
                lose_tail()
                # No repair finds these, and a copy that a relay sends again is last in the queue.
                self.journal.unordered |= recorded - await self._recorded_sensitive_deliveries()
                self._backend.replace_server()
                self.world.note_fault("failover", _PROMOTION)
                self.world.trace("FAILOVER")
                self._note_lost_tail(saved, has_server)
                await asyncio.sleep(_PROMOTION)
            if any(plan.options["on_failover"] == "pause" for plan in self.plan.consumers):
                await self._repair_in_pause()

    async def _recorded_sensitive_deliveries(self):
        """Return the sensitive messages from the broker that a consumer has handled or stored."""
        recorded = set()
        for message_id, put in self.journal.puts.items():
            if put.is_sensitive and self.plan.routes[put.route] == "broker":
                for consumer, label in self.pairs([message_id]):
                    if await self._has_record(consumer, message_id):
                        recorded.add((consumer, label))
        return recorded

    def _note_lost_tail(self, saved, has_server):
        journal = self.journal
        lost = journal.puts.keys() - saved
        journal.given_up |= self.pairs(lost)
        journal.unordered |= self.pairs(lost)
        for plan in self.plan.consumers:
            if self.plan.routes[plan.route] == "local":
                journal.undone |= self.pairs(lost, plan.name)
                continue
            journal.purged |= self.pairs(saved, plan.name)
            pauses = plan.options["on_failover"] == "pause" and plan.name in has_server
            # Only its inbox rows show what a consumer lacks.
            if not (pauses and plan.handler["inbox"]):
                journal.unordered |= self.pairs(saved, plan.name)

    async def _repair_in_pause(self):
        """Follow the guide: let the relays catch up, repair, and resume."""
        await asyncio.sleep(_NOTICED_WITHIN)
        await self._operator.repair_after_failover()

    # Observation

    def published(self):
        puts = self.journal.puts
        return [message for message in self.world.broker.published if message.id in puts]

    async def _watch(self):
        while True:
            self.journal.samples.append(await self._sample())
            await asyncio.sleep(1)

    async def _sample(self):
        unfinished, has_ready_rows, parked = set(), set(), set()
        if self.plan.sensitive:
            await self.leaks.search_rows()
        rows = await self.store.find(_UNSENT, limit=_ALL)
        # A row that waits for a parked version may have arrived before it.
        for row in sorted(rows, key=lambda row: "waits for version" in (row.error or "")):
            consumer = consumer_of(row.route)
            key = row.route, row.message.key
            if row.state is State.DEAD:
                self.note_dead(consumer, row.message, row.error)
                if row.blocks and row.message.key:
                    parked.add(key)
            elif consumer != LEDGER and key not in parked:
                put = self.journal.puts.get(row.message.id)
                unfinished.add(f"{put.label if put else 'an unknown message'} in {row.route}")
                is_ready = row.state is State.READY and not _follows_gap(row, rows)
                if is_ready and not self._may_expire_in_gap(consumer, row.message):
                    has_ready_rows.add(consumer)
        for letter in await self.world.broker.dead_letters(limit=_ALL):
            self.leaks.search("a dead letter's reason", letter.reason)
            if letter.group in self.groups.values():
                self.note_dead(letter.group.partition("@")[0], letter.message, letter.reason)
        unfinished |= await self._unfinished_in_broker()
        is_healthy = bool(unfinished) and self.world.processes.are_healthy()
        now = self.clock.elapsed()
        unheld = self._unheld(rows)
        return Sample(now, frozenset(unfinished), is_healthy, frozenset(has_ready_rows), unheld)

    def _unheld(self, rows):
        blocked, unheld = set(), set()
        for row in sorted(rows, key=lambda row: row.seq):
            key, consumer = (row.route, row.message.key), consumer_of(row.route)
            if row.blocks and row.message.key and row.state is not State.HELD:
                blocked.add(key)
            elif consumer and key in blocked and row.state is State.READY:
                unheld |= self.pairs([row.message.id], consumer)
        return frozenset(unheld)

    async def _unfinished_in_broker(self):
        unfinished = set()
        queues = await self.world.broker.queues()
        published_routes = {self.journal.puts[message.id].route for message in self.published()}
        for plan in self.plan.consumers:
            has_queue = any(queue.group == self.groups[plan.name] for queue in queues)
            if plan.route in published_routes and not has_queue:
                unfinished.add(f"{plan.name} has yet to subscribe")
        for queue in queues:
            size = queue.ready + queue.out + queue.delayed
            if size and queue.group in self.groups.values():
                unfinished.add(f"{size} in the queue of {queue.group}")
        return unfinished

    def _may_expire_in_gap(self, consumer, message):
        """After a version has expired, the next ones wait for it, and need no token."""
        versions = {plan.name: plan.options["versions"] for plan in self.plan.consumers}
        return versions.get(consumer) == "park-gaps" and message.key and message.expires_at

    async def _drain(self):
        """Wait until only dead letters and their parked keys are left; False if work is stuck."""
        samples = self.journal.samples
        while True:
            await asyncio.sleep(1.01)  # on the virtual clock, past the next sample of `_watch`
            if not samples[-1].unfinished:
                return True
            if self.journal.errors:
                return False
            if len(samples) > _NO_PROGRESS and all(
                sample.unfinished == samples[-1].unfinished for sample in samples[-_NO_PROGRESS:]
            ):
                return False

    async def wait_until_quiet(self):
        """Return whether no message has moved for a few seconds; gives up after a while."""
        quiet_seconds = 0
        for _ in range(20):
            published = len(self.published())
            await asyncio.sleep(1)
            is_handling = any(run.ended == math.inf for run in self.journal.runs)
            has_work = (await self._sample()).unfinished or published < len(self.published())
            # Behind a relay's dead letter, the copy of a handled message may wait.
            held = await self.store.find(Query(states=[State.HELD]), limit=_ALL)
            has_work = has_work or any(consumer_of(row.route) is None for row in held)
            is_quiet = not (is_handling or has_work) and self.world.processes.are_running()
            quiet_seconds = quiet_seconds + 1 if is_quiet else 0
            if quiet_seconds == 4:
                return True
        return False

    async def stored_ids(self, consumer, *states):
        rows = await self.store.find(Query(route=inbox_route(consumer), states=states), limit=_ALL)
        return [row.message.id for row in rows]

    async def parked_ids(self, route):
        rows = await self.store.find(Query(route=route, states=[State.DEAD]), limit=_ALL)
        return [row.message.id for row in rows if row.blocks and row.message.key]

    async def dead_ids(self, consumer):
        """Return the consumer's dead letters, except those that expired."""
        query = Query(route=inbox_route(consumer), states=[State.DEAD])
        rows = await self.store.find(query, limit=_ALL)
        letters = await self.world.broker.dead_letters(self.groups[consumer], limit=_ALL)
        messages = [dead.message for dead in (*rows, *letters)]
        return sorted({message.id for message in messages if message.expires_at is None})

    async def refused_ids(self, consumer):
        """Return the dead rows of the consumer's route, except those that expired."""
        query = Query(route=self.route_of(consumer), states=[State.DEAD])
        rows = await self.store.find(query, limit=_ALL)
        return sorted(row.message.id for row in rows if row.message.expires_at is None)

    def hooks_of(self, call_ids):
        return self._tasks.hooks_of(call_ids) if self._tasks else []

    def route_of(self, consumer):
        return self._plan_of(consumer).route

    def _plan_of(self, consumer):
        return next(plan for plan in self.plan.consumers if plan.name == consumer)

    # The journal

    def pairs(self, ids, consumer=None):
        """Return the journal's names for these messages in one consumer, or in all of theirs."""
        return {
            (plan.name, put.label)
            for put in filter(None, map(self.journal.puts.get, ids))
            for plan in self.plan.consumers
            if plan.route == put.route and consumer in {None, plan.name}
        }

    async def _has_record(self, consumer, message_id):
        is_handled = await self.database.has_inbox_row(consumer, message_id)
        return is_handled or await self.database.has_row(inbox_route(consumer), message_id)

    async def note_acknowledged(self, consumer, message):
        has_inbox = self._plan_of(consumer).handler["inbox"]
        if has_inbox and not await self._has_record(consumer, message.id):
            (pair,) = self.pairs([message.id], consumer)
            self.journal.unrecorded_acks.append((pair, self.clock.elapsed()))

    def note_handling(self, consumer, message):
        plan = self._plan_of(consumer)
        self.lanes.note_start(consumer, message)
        has_transaction = plan.handler["transaction"] or (
            plan.is_mixed and message.type == second_type(plan.route)
        )
        lane = self.lanes.lane_for(inbox_route(consumer), message)
        if not (has_transaction or self.lanes.is_leased(lane)):
            self.journal.unleased_calls += self.pairs([message.id], consumer)

    def note_dead(self, consumer, message, reason):
        """The consumer is None for a relay's dead letter."""
        if consumer is None and "expired" not in reason:
            put = self.journal.puts[message.id]
            self.journal.dead_in_outbox.add(put.label)
            if self.plan.route_on_dead != "park" and self.plan.routes[put.route] == "broker":
                self.journal.unordered |= self.pairs([message.id])
            if message.expires_at is None:
                return
            reason = "expired"  # nobody replays it
        for pair in self.pairs([message.id], consumer):
            self.journal.dead.setdefault(pair, reason)

    def note_resent(self, ids):
        """A copy of a lost message arrives at the end of its queue."""
        ids = set(ids)
        self._resent_ids |= ids
        self.journal.resent |= {label for _, label in self.pairs(ids)}
        self.journal.unordered |= self.pairs(ids) & self.journal.purged

    def note_pruned(self):
        self._pruned_ids = {message.id for message in self.published()}
        self.journal.given_up |= self.journal.purged
        self.journal.has_deleted_records = True

    def end_pauses(self, consumer, process_name):
        for pause in self.journal.pauses:
            if (pause.consumer, pause.process) == (consumer, process_name):
                pause.ended = min(pause.ended, self.clock.elapsed())

    async def note_reports(self):
        await asyncio.sleep(_HEARTBEAT)
        self.journal.reports = await self._operator.reports()

    async def note_effects(self):
        rows = await self.store.find(Query(route=inbox_route(LEDGER)), limit=_ALL)
        self.journal.effects = [tuple(json.loads(row.message.payload).values()) for row in rows]
        for row in rows:
            if row.message.key:
                self.journal.runs[
                    int(row.message.key.removeprefix("run-")) - 1
                ].has_committed_put = True
        without_puts = {plan.name for plan in self.plan.consumers if not plan.puts}
        self.journal.effects += [pair for pair in self.journal.commits if pair[0] in without_puts]
        if self._tasks:
            await self._tasks.note_schedule()
        if self.plan.sensitive:
            await self.leaks.search_records(self._archive)


def _follows_gap(row, rows):
    """Return whether a lower version of its key waits for a missing one, so that it cannot run."""
    return any(
        other.state is State.WAITING
        and "waits for version" in (other.error or "")
        and (other.route, other.message.key) == (row.route, row.message.key)
        and other.message.version < (row.message.version or 0)
        for other in rows
    )
