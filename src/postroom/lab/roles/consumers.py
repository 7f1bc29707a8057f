"""The shipping and billing consumers: write one effect per order, in the inbox transaction."""

import asyncio
import json
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import asdict
from datetime import timedelta
from functools import partial
from http.client import HTTPConnection
from typing import Any

from postroom.consumer import AsyncContext, CallContext, Consumer, Context
from postroom.lab import shop
from postroom.lab.databases.base import HandlerClient, Write
from postroom.lab.faults import planted_bugs
from postroom.lab.faults.kill_points import Trigger
from postroom.lab.journal import Journal
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.roles.lifecycle import PROBE, make_broker, open_store, stop_on_sigterm
from postroom.lab.servers.flaky_api import CLIENT_TIMEOUT
from postroom.policies.retry import Backoff, RetryAfter, RetryPolicy

_MAX_IDLE = 1.0
_NO_CHANGE: Sequence[Write] = (("DELETE FROM served WHERE 1 = ?", (0,)),)


async def run(config: ProcessConfig, journal: Journal, trigger: Trigger) -> None:
    """Consume until SIGTERM."""
    stop = stop_on_sigterm()
    store = planted_bugs.inbox(config)
    if not await open_store(store, stop):
        return
    broker = make_broker(config)
    await broker.open()
    async with config.env.effects(config.consumer).handler_client() as access:
        consumer = Consumer(
            config.consumer,
            begin=access.begin,
            store=store,
            mode=config.mode,
            concurrency=8 if config.consumer == "billing" else None,  # both ways are covered
            ordered=config.ordered,
            routes=shop.routes(config.env.broker.topic),
            retry=_retries(config),
            starts=config.starts,
            probe=PROBE,
            lease=timedelta(seconds=config.lease),
            observers=(journal.observe, trigger.observe),
        )
        handler = partial(_call, config.api_port) if config.api_port else _handler(config, access)
        consumer.on(shop.OrderPlaced, transaction=not config.api_port)(handler)
        journal.write("ready", client=access.client)
        try:
            await consumer.run(broker, stop)
        finally:
            await broker.close()
            await store.close()


def _handler(config: ProcessConfig, access: HandlerClient) -> Callable[[Any, Any], Any]:
    async def handle_async(order: shop.OrderPlaced, context: AsyncContext[Any]) -> None:
        await access.write_async(context.connection, shop.effect(order, context.message.id))
        _check_readable(order, context.attempt or 1)
        for seconds, then in _pauses(config.pause):
            await asyncio.sleep(seconds)
            await access.write_async(context.connection, then)

    def handle(order: shop.OrderPlaced, context: Context[Any]) -> None:
        access.write(context.connection, shop.effect(order, context.message.id))
        _check_readable(order, context.attempt or 1)
        for seconds, then in _pauses(config.pause):
            time.sleep(seconds)
            access.write(context.connection, then)

    return handle_async if access.is_async else handle


def _call(port: int, order: shop.OrderPlaced, context: CallContext) -> None:
    body = json.dumps([context.consumer, context.message.id, asdict(order)])
    with closing(HTTPConnection("127.0.0.1", port, timeout=CLIENT_TIMEOUT)) as connection:
        connection.request("POST", "/", body, {"Idempotency-Key": context.idempotency_key("post")})
        response = connection.getresponse()
    if response.status == 429:
        raise RetryAfter(response.headers["Retry-After"], "HTTP 429", count_attempt=False)
    if response.status != 204:
        raise RuntimeError(f"HTTP {response.status}")


def _pauses(total: float) -> Iterator[tuple[float, Sequence[Write]]]:
    """Split a pause with statements, because the lab's databases end idle transactions."""
    while total > _MAX_IDLE:
        yield _MAX_IDLE, _NO_CHANGE
        total -= _MAX_IDLE
    if total:
        yield total, ()


def _check_readable(order: shop.OrderPlaced, attempt: int) -> None:
    if not shop.readable(order, attempt):
        raise ValueError("the order is unreadable")


def _retries(config: ProcessConfig) -> RetryPolicy:
    backoff = Backoff(initial=timedelta(milliseconds=200), maximum=timedelta(seconds=1), jitter=0.2)
    return RetryPolicy(max_attempts=config.attempts, backoff=backoff)
