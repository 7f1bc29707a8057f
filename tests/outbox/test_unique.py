"""The options of unique puts, and their use in handlers."""

from dataclasses import replace
from datetime import timedelta
from uuid import UUID

import pytest

from postroom import Message, Query, Route, SyncOutbox
from postroom.codecs import encode
from postroom.codecs.unique import Unique
from postroom.consumer.handlers import Handlers
from postroom.errors import InvalidMessage, MessageTooLarge, PutRefused
from postroom.events import Handled
from postroom.message import Limits
from postroom.policies.route import Routes
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.recording import SyncRecordingOutbox
from tests.consumer.conftest import OrderPlaced
from tests.support.stored_messages import orders
from tests.support.without_inbox import billing  # noqa: F401 - a fixture

PAID = {"type": "paid"}


@pytest.mark.parametrize(("window", "seconds"), [(None, 86_400), ("1h", 3600), (5, 5)])
def test_a_value_is_free_again_after_its_window(window, seconds):
    clock = ManualClock()
    outbox = SyncRecordingOutbox(clock=clock)

    assert outbox.put({}, **PAID, unique="a", unique_for=window)
    clock.advance(timedelta(seconds=seconds - 1))
    assert outbox.put({}, **PAID, unique="a") == ()
    clock.advance(timedelta(seconds=1))
    assert outbox.put({}, **PAID, unique="a")
    assert len(outbox.messages) == 2


def test_values_are_compared_as_text_within_a_type():
    outbox, uuid = SyncRecordingOutbox(), UUID(int=1)

    for value in (0, uuid, "A", "a", "a ", "\ud800", "x" * 100_000):
        assert outbox.put({}, **PAID, unique=value)
        assert outbox.put({}, **PAID, unique=str(value)) == ()
        assert outbox.put(Message(type="paid", payload=b""), unique=value) == ()
        assert outbox.put({}, type="shipped", unique=value)
    assert outbox.put({}, **PAID, unique=None, unique_for="1h")


def test_the_digest_never_changes():
    digest = Unique(value="paid:7", window=timedelta(1)).digest("shop.order-paid")

    assert digest.hex() == "1e6d066626ab5e1b7e17634f16c9245ee713a87856d8e39436182ab551f7db41"


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"unique": True}, "identifies the event"),
        ({"unique": b"a"}, "not bytes"),
        ({"unique": ""}, "empty"),
        ({"unique_for": "1h"}, "no effect"),
        ({"unique": "a", "unique_for": 0}, "unique_for must be from"),
        ({"unique": "a", "unique_for": timedelta.max}, "unique_for must be from"),
        ({"unique": "a", "unique_for": float("nan")}, "unique_for"),
        ({"unique": "a", "unique_for": "soon"}, "not a duration"),
        ({"unique": "a", "unique_for": []}, "not list"),
    ],
)
def test_wrong_options_are_refused(options, problem):
    with pytest.raises(InvalidMessage, match=problem):
        SyncRecordingOutbox().put({}, **PAID, **options)


def test_a_refused_put_leaves_no_claim():
    routes = Routes([Route(name="payments", types=["paid"]), Route(name="default", types=["b"])])
    outbox = SyncRecordingOutbox(routes=routes, limits=Limits(max_payload_bytes=9))

    with pytest.raises(InvalidMessage, match="one event, not 2"):
        outbox.put({}, {}, **PAID, unique="a")
    with pytest.raises(MessageTooLarge):
        outbox.put({"too": "large"}, **PAID, unique="a")
    for _ in range(2):
        with pytest.raises(PutRefused, match="no route"):
            outbox.put({}, type="unrouted", topic="given", unique="a")

    assert outbox.put({}, **PAID, unique="a")


@pytest.mark.parametrize("prepare", [encode, SyncOutbox(MemoryStore()).prepare])
def test_a_prepared_message_cannot_be_unique(prepare):
    with pytest.raises(InvalidMessage, match=r"pass them to put\(\)"):
        prepare({}, **PAID, unique="a")


@pytest.mark.soak_except("billing0")
@pytest.mark.parametrize("transaction", [True, False])
async def test_handlers_put_a_value_once(billing, transaction):  # noqa: F811
    results = []

    def handle(_order, context):
        results.append(len(context.put({}, **PAID, unique="a")))
        context.put({}, type="seen")

    async def handle_async(_order, context):
        results.append(len(await context.put({}, **PAID, unique="a")))
        await context.put({}, type="seen")

    consumer = replace(billing.consumer(mode="store-first"), handlers=Handlers())
    consumer.on(OrderPlaced, transaction=transaction)(
        handle_async if "async" in billing.kind else handle
    )
    await billing.publish(*orders(3, keys=1))

    await billing.consume(consumer, until=lambda: billing.count(Handled) == 3)

    assert results == ([1, 0, 0] if transaction else [1, 1, 1])
    assert len(await billing.store.find(Query(type="paid"), limit=9)) == 1
    assert len(await billing.store.find(Query(type="seen"), limit=9)) == 3
