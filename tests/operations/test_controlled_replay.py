"""A controlled replay: the canary, the rate, the stop on failures, and the order of keys."""

import asyncio
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import timedelta
from uuid import UUID

import psycopg
import pytest

from postroom import Consumer, Message, Postroom, Settings, State
from postroom.connections import run, sqlite3_transactions
from postroom.consumer import ParkGaps
from postroom.errors import InboxUnknown, InvalidOperation
from postroom.message import new_id
from postroom.operations import Operations, ReplayControl, Selection
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Kept, Query
from postroom.store.outcome import Dead
from postroom.testing.clock import ManualClock
from tests.operations.system import ACTOR
from tests.support.postgresql import database
from tests.support.waiting import until
from tests.system.matrix.brokers import place
from tests.system.matrix.site import pairs
from tests.system.matrix.worker import CONSUMER

HOUR = timedelta(hours=1)


class SteppingClock(ManualClock):
    """Passes the time of each sleep at once, and lets a relay work meanwhile."""

    relay = None

    async def sleep(self, seconds):
        self.advance(seconds)
        await (self.relay.step() if self.relay else asyncio.sleep(0))


async def with_relay(system):
    clock = SteppingClock()
    clock.relay = system.postroom.relay()
    await clock.relay.step()
    return clock


def repair(system, *ids):
    """Shrink the payloads, so that the broker takes the messages."""
    for one in ids:
        system.sql("update postroom_outbox set payload = x'7b7d' where id = ?", one)


async def replay(operations, selection=None, consumers=(), **options):
    control = ReplayControl(**options)
    change = operations.replay_dead(selection or Selection(), consumers=consumers, control=control)
    result = await change.apply(actor=ACTOR)
    assert result.count == result.progress.replayed
    return result.progress


def counts(end):
    return end.stopped, end.succeeded, end.failed, end.pending, end.left


async def test_the_rate_is_kept_with_one_audit_record_per_batch(system):
    repair(system, *await system.dead(11))
    clock, starts = await with_relay(system), {}

    def note(progress):
        starts.setdefault(progress.replayed, clock.elapsed())

    end = await replay(system.operations, canary=1, rate=4, clock=clock, on_progress=note)

    assert counts(end) == (None, 11, 0, 0, 0)
    assert starts == pytest.approx({0: 0, 1: 0, 5: 0.25, 9: 1.25, 11: 2.25})
    assert [one.count for one in await system.operations.audit()] == [2, 4, 4, 1]


async def test_a_failed_canary_stops_the_replay(system):
    good, bad, *rest = await system.dead(5)
    repair(system, good, *rest)

    end = await replay(system.operations, canary=2, max_failures=9, clock=await with_relay(system))

    assert counts(end) == ("failed", 1, 1, 0, 3)
    assert (end.failed_id, "over the limit" in end.error) == (bad, True)


@pytest.mark.parametrize(
    ("allowed", "expected"), [(0, ("failed", 1, 1, 0, 3)), (2, (None, 2, 2, 0, 1))]
)
async def test_failures_stop_it_or_leave_their_key_dead(system, allowed, expected):
    ids = [(await system.dead(key=key))[0] for key in "abbcd"]
    repair(system, ids[0], ids[2], ids[4])
    clock = await with_relay(system)

    end = await replay(system.operations, rate=0.5, max_failures=allowed, clock=clock)

    assert counts(end) == expected
    assert (await system.operations.message(ids[2]))[0].state is State.DEAD


async def test_nothing_is_replayed_while_no_relay_runs(system):
    await system.dead(2)

    end = await replay(system.operations, canary=1, clock=SteppingClock())

    assert counts(end) == ("not_running", 0, 0, 0, 2)
    assert end.detail == "no relay is running for route default"


async def test_a_message_without_an_outcome_times_out(system):
    await system.dead(2)
    await with_relay(system)
    clock = SteppingClock()

    end = await replay(system.operations, canary=1, timeout=timedelta(seconds=3), clock=clock)

    assert (counts(end), clock.elapsed()) == (("timeout", 0, 0, 1, 1), pytest.approx(3))


async def test_a_cancelled_replay_reports_what_it_did(system):
    await system.dead(3)
    await with_relay(system)
    clock, seen = ManualClock(), []
    running = asyncio.create_task(
        replay(system.operations, canary=1, clock=clock, on_progress=seen.append)
    )
    await until(lambda: clock.sleepers)

    running.cancel()

    with pytest.raises(asyncio.CancelledError):
        await running
    assert counts(seen[-1]) == ("cancelled", 0, 0, 1, 2)


async def test_a_parked_head_is_replayed_ahead_of_its_held_messages(system):
    head = await system.parked("a")
    repair(system, head)
    clock = await with_relay(system)

    end = await replay(system.operations, canary=1, clock=clock)
    await clock.relay.step()

    rows = await system.postroom.store.find(Query(), limit=100)
    assert counts(end) == (None, 1, 0, 0, 0)
    assert (rows[0].message.id, [one.state for one in rows]) == (head, [State.SENT] * 2)


@pytest.mark.parametrize(
    ("options", "replayed"),
    [({"canary": 1}, 1), ({"rate": 1}, 1), ({"rate": 1, "max_failures": 1}, 2)],
)
async def test_failures_of_unblocked_messages_stop_the_replay(system, options, replayed):
    heads = [await system.parked(key) for key in "abc"]
    system.sql(
        "update postroom_outbox set payload = (select payload from postroom_outbox where id = ?)",
        heads[0],
    )
    repair(system, *heads)

    end = await replay(system.operations, clock=await with_relay(system), **options)

    assert counts(end) == ("failed", replayed, 0, 0, 3 - replayed)
    assert "unblocked failed" in end.detail
    assert end.failed_id not in {None, *heads}


async def test_a_canary_behind_a_parked_message_is_reported_at_once(system):
    (released,) = await system.dead(type="parcel", key="a")
    await system.operations.release(Selection()).apply(actor=ACTOR)
    await system.parked("a")
    clock = await with_relay(system)

    end = await replay(system.operations, Selection(ids=[released]), canary=1, clock=clock)

    assert counts(end) == ("blocked", 0, 0, 1, 0)
    assert "held behind" in end.detail


async def test_dead_letters_of_a_broker_need_a_known_inbox(system):
    await system.dead_letter()

    with pytest.raises(InboxUnknown, match="consumers"):
        await replay(system.operations, Selection(consumer="billing"), canary=1)


@pytest.mark.parametrize(
    "options",
    [
        {"canary": -1},
        {"rate": 0},
        {"rate": float("nan")},
        {"rate": "5/s"},
        {"max_failures": -1},
        {"timeout": timedelta(0)},
    ],
)
def test_invalid_options_are_refused(options):
    with pytest.raises(InvalidOperation, match=next(iter(options))):
        ReplayControl(**options)


# With a running consumer


class Billing:
    """A consumer whose handler fails while `broken`."""

    def __init__(self, postroom, begin, topic):
        self.postroom, self.begin, self.topic = postroom, begin, topic
        self.operations = Operations(postroom)
        self.broken, self.calls, self.handled = True, [], []

    def consumer(self, attempts=1, **options):
        retry = RetryPolicy(max_attempts=attempts, backoff=Backoff(initial=HOUR, maximum=HOUR))
        consumer = Consumer(
            CONSUMER,
            begin=self.begin,
            store=self.postroom.store,
            retry=retry,
            poll=timedelta(milliseconds=50),
            **options,
        )

        @consumer.on("order", topic=self.topic)
        def bill(message, _context):
            self.calls.append(message.id)
            if self.broken:
                raise KeyError("sku")
            self.handled.append(message.id)

        return consumer

    def orders(self, count, **fields):
        """Return messages of one key, with ids that are a millisecond apart."""
        first = new_id().int - (count << 80)
        ids = [str(UUID(int=first + (n << 80))) for n in range(count)]
        order = Message(type="order", topic=self.topic, key="a", payload=b"{}", **fields)
        return [replace(order, id=one) for one in ids]

    def store_dead(self, messages):
        kept = [Kept(CONSUMER, one, Dead("KeyError: 'sku'", blocks=False)) for one in messages]
        with self.begin() as connection:
            run(connection, self.postroom.store.keep(kept))

    async def reject(self, messages):
        broker = self.postroom.broker
        await self.postroom.store.change_consumer(
            CONSUMER, lambda record, _: replace(record, owns_group=True)
        )
        async with broker.subscribe([self.topic], group=CONSUMER, prefetch=1) as deliveries:
            assert not any(await broker.publish(messages, timeout=timedelta(seconds=30)))
            for _ in messages:
                await (await anext(deliveries)).reject("KeyError: 'sku'")

    async def replay(self, consumer, **options):
        options = {"timeout": timedelta(seconds=60), **options}
        return await replay(self.operations, consumers=[consumer], **options)


@pytest.fixture
def urls(request, tmp_path):
    name, servers = request.param
    kind, broker = name.split("-")
    with ExitStack() as stack:
        made = stack.enter_context(place(broker, servers.get(broker), tmp_path))
        if kind == "sqlite":
            begin = sqlite3_transactions(tmp_path / "shop.db")
            stack.callback(begin.close)
            yield f"sqlite:///{tmp_path}/shop.db", begin, made
            return
        url = stack.enter_context(database(servers[kind].url))

        @contextmanager
        def transaction():
            with psycopg.connect(url, autocommit=True) as connection, connection.transaction():
                yield connection

        yield url, transaction, made


@pytest.fixture
async def billing(urls):
    store, begin, made = urls
    async with Postroom(Settings(store=store, broker=made.url), observers=[]) as postroom:
        await postroom.store.migrate()
        yield Billing(postroom, begin, made.topic)


def on(*names):
    return pytest.mark.parametrize("urls", pairs(*names), indirect=True)


async def fail_then_succeed(billing, consumer, messages):
    """The failed canary moves behind the other messages of its key, and must still go first."""
    async with billing.postroom.running_consumer(consumer):
        failed = await billing.replay(consumer, canary=1)
        billing.broken = False
        fixed = await billing.replay(consumer, canary=2)

    ids = [one.id for one in messages]
    assert (counts(failed), failed.error) == (("failed", 0, 1, 0, 4), "KeyError: 'sku'")
    assert counts(fixed) == (None, 5, 0, 0, 0)
    assert (billing.calls, billing.handled) == ([ids[0], *ids], ids)
    assert (await billing.operations.dead_groups()).messages == 0


@pytest.mark.soak_cases("postgresql")
@on("sqlite-embedded", "postgresql-embedded")
async def test_stored_messages_keep_their_order_after_a_failed_canary(billing):
    billing.store_dead(messages := billing.orders(5))

    await fail_then_succeed(billing, billing.consumer(), messages)


@pytest.mark.soak_cases("nats", "redis")
@on("sqlite-embedded", "sqlite-rabbitmq", "sqlite-nats", "sqlite-redis")
async def test_dead_letters_keep_their_order_after_a_failed_canary(billing):
    await billing.reject(messages := billing.orders(5))

    await fail_then_succeed(billing, billing.consumer(mode="broker"), messages)


@on("sqlite-embedded")
async def test_a_key_keeps_its_order_across_the_inbox_and_the_broker(billing):
    messages = billing.orders(4)
    await billing.reject(messages[1::2])
    billing.store_dead(messages[::2])
    consumer, billing.broken = billing.consumer(), False

    async with billing.postroom.running_consumer(consumer):
        await billing.replay(consumer)

    assert billing.handled == [one.id for one in messages]


@on("sqlite-embedded")
async def test_versions_decide_the_order_of_a_key(billing):
    messages = [replace(m, version=n) for m, n in zip(billing.orders(3), (3, 1, 2), strict=True)]
    billing.store_dead(messages)
    consumer, billing.broken = billing.consumer(), False

    async with billing.postroom.running_consumer(consumer):
        await billing.replay(consumer, canary=1)

    assert billing.handled == [one.id for one in sorted(messages, key=lambda one: one.version)]


@on("sqlite-embedded")
@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_a_wait_for_a_retry_is_a_failure(billing, mode):
    messages = billing.orders(3)
    if mode == "broker":
        await billing.reject(messages)
    else:
        billing.store_dead(messages)
    consumer = billing.consumer(attempts=5, mode=mode)

    async with billing.postroom.running_consumer(consumer):
        end = await billing.replay(consumer, canary=1)

    assert counts(end) == ("failed", 0, 1, 0, 2)


@on("sqlite-embedded")
async def test_a_consumer_that_is_not_running_is_named(billing):
    await billing.reject(billing.orders(2))

    end = await billing.replay(billing.consumer(mode="broker"), canary=1, clock=SteppingClock())

    assert counts(end) == ("not_running", 0, 0, 1, 1)
    assert end.detail == f"consumer {CONSUMER} is not running"


@on("sqlite-embedded")
async def test_a_paused_consumer_that_stays_subscribed_is_named(billing):
    await billing.reject(billing.orders(2))
    consumer, broker = billing.consumer(mode="broker"), billing.postroom.broker
    await billing.operations.pause(CONSUMER, consumers=[consumer], actor="alice")

    async with broker.subscribe([billing.topic], group=CONSUMER, prefetch=1):
        end = await billing.replay(consumer, canary=1, clock=SteppingClock())

    assert counts(end) == ("not_running", 0, 0, 0, 2)
    assert "an operator has paused" in end.detail
    assert "`postroom resume`" not in end.detail, "the command needs a name"


@on("sqlite-embedded")
async def test_a_failure_of_the_next_version_stops_the_replay(billing):
    first, second, other = billing.orders(3, version=1)
    second = replace(second, version=2, type="refund")
    billing.store_dead([first, replace(other, key="b")])
    consumer, billing.broken = billing.consumer(versions=ParkGaps()), False
    postroom = billing.postroom

    @consumer.on("refund", topic=billing.topic)
    def refund(_message, _context):
        raise KeyError("amount")

    async with postroom.running_consumer(consumer):
        await postroom.broker.publish([second], timeout=HOUR)
        await until(lambda: postroom.store.find(Query(states=(State.WAITING,)), limit=1))
        end = await billing.replay(consumer, canary=1)

    assert (counts(end), end.failed_id) == (("failed", 1, 0, 0, 1), second.id)


@on("sqlite-embedded")
async def test_a_dead_letter_that_fails_again_in_the_inbox_fails_the_canary(billing):
    await billing.reject(billing.orders(3))
    consumer = billing.consumer()

    async with billing.postroom.running_consumer(consumer):
        end = await billing.replay(consumer, canary=1)

    assert counts(end) == ("failed", 0, 1, 0, 2)
