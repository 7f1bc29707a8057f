"""What a consumer can do with a message: handle it, leave it to a newer worker, or give it up."""

import asyncio
from dataclasses import dataclass, replace
from functools import wraps

import pytest

from postroom import Consumer, Message, message
from postroom.codecs.revisions import UnknownRevision
from postroom.consumer.handler_functions import is_async
from postroom.consumer.handlers import Handlers
from postroom.errors import PostroomError, SettingsError, Undecodable, UnknownType
from postroom.stores.memory import MemoryStore


@message("shop.order-placed", aliases=("shop.ordered",), revision=2)
@dataclass
class OrderPlaced:
    """An event."""

    order: int


GOOD = Message(type="shop.order-placed", payload=b'{"order":7}', headers={"postroom-revision": "2"})
LATER = replace(GOOD, headers={"postroom-revision": "3"})


@pytest.fixture
def handlers() -> Handlers:
    table = Handlers()
    table.add(OrderPlaced, lambda *_: None, into=None, topic=None)
    table.add("raw", lambda *_: None, into=None, topic=None)
    return table


@pytest.mark.parametrize("name", ["shop.order-placed", "shop.ordered"])
def test_what_is_known_is_read(handlers: Handlers, name: str) -> None:
    assert handlers.of(replace(GOOD, type=name))[1] == OrderPlaced(7)


@pytest.mark.parametrize(
    ("arrived", "error"),
    [
        (replace(GOOD, type="shop.order-moved"), UnknownType),
        (replace(GOOD, type=""), UnknownType),
        (LATER, UnknownRevision),
        (replace(GOOD, headers={}), UnknownRevision),  # the first revision, and no way from it
        (replace(GOOD, payload=b"{}"), Undecodable),
        (replace(GOOD, payload=b"\xff"), Undecodable),
        (replace(GOOD, content_type="application/xml"), Undecodable),
    ],
)
def test_what_is_not_says_whether_waiting_helps(
    handlers: Handlers, arrived: Message, error: type[PostroomError]
) -> None:
    with pytest.raises(PostroomError) as caught:
        handlers.of(arrived)

    assert type(caught.value) is error


def test_a_handler_for_a_name_takes_whatever_comes(handlers: Handlers) -> None:
    odd = Message(type="raw", payload=b"\xff", content_type="x", headers={"postroom-revision": "?"})

    assert handlers.of(odd)[1] == odd


def _three(order, context, session) -> None:
    """Nothing supplies its third argument."""


def _mail(order: OrderPlaced, context: object, mailer: object) -> None:
    """What is given its third argument by a decorator."""


@wraps(_mail)
def _given_more(*_args: object) -> None:
    """Brings the mailer along."""


@pytest.mark.parametrize("registering", ["on", "on_batch"])
def test_a_registration_that_cannot_work_is_refused_at_once(registering: str) -> None:
    store = MemoryStore()
    register = getattr(Consumer("billing", begin=store.begin, store=store), registering)

    with pytest.raises(SettingsError, match=r"name the event types to handle"):
        register(_three)
    with pytest.raises(SettingsError, match=r"name the event types to handle"):
        register()
    with pytest.raises(SettingsError, match=r"^_three\(order.* one or two arguments"):
        register(OrderPlaced)(_three)

    assert register(OrderPlaced)(_given_more) is _given_more


def test_an_async_decorator_makes_a_sync_handler_async() -> None:
    @wraps(_mail)
    async def in_thread(*arguments: object) -> None:
        await asyncio.to_thread(_mail, *arguments)

    assert is_async(in_thread)
    assert is_async(wraps(in_thread)(lambda *arguments: in_thread(*arguments)))  # noqa: PLW0108
    assert not is_async(_given_more)


async def test_a_consumer_that_has_begun_takes_no_more_handlers() -> None:
    """It would never subscribe to their topics."""
    store, stop = MemoryStore(), asyncio.Event()
    consumer = Consumer("billing", begin=store.begin, store=store, broker=None)
    consumer.on(OrderPlaced)(_given_more)
    stop.set()

    await consumer.run(None, stop)

    with pytest.raises(SettingsError, match="before"):
        consumer.on("raw")(_given_more)
