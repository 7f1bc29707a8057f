"""A failed attempt reports its error, and then frees its memory without the garbage collector."""

import asyncio
import gc
import logging
import traceback
import weakref
from contextlib import contextmanager

import pytest

from postroom import Consumer, Message, RetryAfter, events
from postroom.observe.logs import LogObserver
from postroom.process.frames import clear_locals
from tests.consumer.conftest import SHORT, billing_on


class Buffer:
    """Stands for much memory."""


def plain(_buffer):
    raise ValueError("no")


def stored_in_its_frame(buffer):
    try:
        plain(buffer)
    except ValueError as error:
        last = error
    raise last


def chained(buffer):
    try:
        stored_in_its_frame(buffer)
    except ValueError as error:
        raise ExceptionGroup("all", [error]) from None


def with_an_attribute(buffer):
    raise ValueError("no", buffer)


def delayed(_buffer):
    raise RetryAfter(0.001)


async def hanging(_buffer):
    await asyncio.Event().wait()


@contextmanager
def without_collector():
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@pytest.fixture(params=["sqlite3", "async session"])
async def billing(request, tmp_path):
    async for billing in billing_on(request.param, tmp_path / "billing.db"):
        yield billing


async def fail_until_dead(billing, fail, observer, *, transaction=True, count=1, **options):
    """Return weak references to the buffer of each attempt."""
    begin, is_async = billing._transactions()
    buffers, dead = [], []

    def count_dead(event):
        if isinstance(event, events.DeadLettered):
            dead.append(event.message.id)

    consumer = Consumer(
        "billing",
        begin=begin,
        store=billing.store,
        retry=SHORT,
        observers=[observer, count_dead],
        **options,
    )

    def handle(_message):
        buffer = Buffer()
        buffers.append(weakref.ref(buffer))
        fail(buffer)

    async def handle_async(_message):
        buffer = Buffer()
        buffers.append(weakref.ref(buffer))
        await fail(buffer)

    consumer.on("shop.large", transaction=transaction)(handle_async if is_async else handle)
    messages = [Message(type="shop.large", topic="shop.large", payload=b"") for _ in range(count)]
    await billing.publish(*messages)
    await billing.consume(consumer, until=lambda: len(dead) == count)
    return buffers


WAYS = {
    "direct": {"mode": "direct"},
    "broker": {"mode": "broker"},
    "call": {"mode": "store-first", "transaction": False},
    "batch": {"mode": "store-first", "batch": 4, "count": 4},
}


@pytest.mark.soak_except("chained", ("sqlite3", "with_an_attribute"))
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("fail", [plain, chained, with_an_attribute, delayed])
async def test_the_memory_of_a_failed_handler_is_freed(billing, way, fail):
    def read_locals(event):  # as error trackers do
        if error := getattr(event, "exception", None):
            assert [frame.f_locals for frame, _ in traceback.walk_tb(error.__traceback__)]

    with without_collector():
        buffers = await fail_until_dead(billing, fail, read_locals, **WAYS[way])

        assert len(buffers) >= SHORT.max_attempts
        assert [buffer() for buffer in buffers] == [None] * len(buffers)


@pytest.mark.parametrize("way", ["direct", "call"])
@pytest.mark.parametrize("billing", ["async session"], indirect=True)
async def test_the_memory_of_a_handler_that_timed_out_is_freed(billing, way):
    with without_collector():
        buffers = await fail_until_dead(billing, hanging, id, timeout="20ms", **WAYS[way])

        assert [buffer() for buffer in buffers] == [None] * SHORT.max_attempts


@pytest.mark.parametrize("way", ["direct", "broker", "call"])
async def test_the_last_attempt_reports_its_exception_with_its_variables(billing, way, caplog):
    log, reported = LogObserver(), []

    def observe(event):
        log(event)
        if isinstance(event, events.DeadLettered):
            *_, (frame, _) = traceback.walk_tb(event.exception.__traceback__)
            reported.append((event.exception, [*frame.f_locals]))

    await fail_until_dead(billing, plain, observe, **WAYS[way])

    [(error, variables)] = reported
    [record] = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert (repr(error), variables, record.exc_info[1]) == ("ValueError('no')", ["_buffer"], error)
    assert 'raise ValueError("no")' in "".join(traceback.format_exception(error))


async def test_a_coroutine_that_has_passed_on_an_error_keeps_running():
    errors, resumed = [], asyncio.Event()

    async def connection_loop():
        state = "kept"
        try:
            plain(None)
        except ValueError as error:
            errors.append(error)
        await resumed.wait()
        return state

    task = asyncio.create_task(connection_loop())
    await asyncio.sleep(0)

    clear_locals(errors[0])

    resumed.set()
    assert await task == "kept"
