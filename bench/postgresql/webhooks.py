"""Stored webhooks to one HTTPS endpoint on loopback, against a plain httpx loop."""

import asyncio
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from sqlalchemy import make_url

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import TIMEOUT
from bench.report import Result, compared
from bench.scale import Scale
from postroom import Postroom, events
from postroom.webhooks import Endpoint, StandardWebhooks, WebhookSender, new_secret
from tests.support.certificates import certificates

_WARM_UP, _TIMED = 200, 2000
_CONCURRENCIES = (1, 8, 32)


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Alternate between the sender and the loop, which signs the same body and stores nothing."""
    with _https_server() as url:
        for concurrency in _CONCURRENCIES:
            endpoint = Endpoint("crm", url, new_secret(), concurrency=concurrency)
            rates = []
            for _ in range(scale.rounds):
                rate, body = asyncio.run(_sender_rate(database, endpoint))
                rates.append((rate, asyncio.run(_httpx_rate(endpoint, body))))
            name = f"webhooks, {concurrency} at once"
            yield compared(name, rates, unit="messages/s", goal=0.7, bound="at least")


async def accept(_scope: object, receive: Any, send: Any) -> None:
    """Read an ASGI request, and answer at once."""
    while (await receive()).get("more_body"):
        pass
    await send({"type": "http.response.start", "status": 204})
    await send({"type": "http.response.body"})


@contextmanager
def _https_server() -> Iterator[str]:
    with (
        certificates() as folder,
        patch.dict(os.environ, SSL_CERT_FILE=str(folder / "ca.pem")),
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        command = [
            *(sys.executable, "-m", "uvicorn", f"{__name__}:accept", f"--fd={listener.fileno()}"),
            *(f"--ssl-certfile={folder}/server.pem", f"--ssl-keyfile={folder}/server.key"),
            *("--lifespan=off", "--log-level=warning"),
        ]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as server:
            try:
                yield f"https://127.0.0.1:{listener.getsockname()[1]}/hook"
            finally:
                server.terminate()


async def _sender_rate(database: PostgresqlDatabase, endpoint: Endpoint) -> tuple[float, bytes]:
    """Return the rate, and the body of a webhook."""
    await database.sql("truncate postroom_outbox, postroom_inbox, postroom_failure")
    url = make_url(database.url).set(drivername="postgresql+asyncpg")
    url = url.update_query_dict({"schema": database.schema})
    app = Postroom.from_url(url, broker="memory:", webhooks=[endpoint])
    answered_at: list[float] = []
    finished = asyncio.Event()

    def count(event: events.Event) -> None:
        if isinstance(event, events.Handled):
            answered_at.append(time.monotonic())
            if len(answered_at) == _WARM_UP + _TIMED:
                finished.set()

    webhooks = WebhookSender(app, observers=[count])
    async with app, asyncio.timeout(TIMEOUT):
        async with app.begin() as session:
            for number in range(_WARM_UP + _TIMED):
                (message,) = webhooks.send(session, fixtures.order(number))
        await app.run_consumer(webhooks.consumer, finished)
    return _rate(answered_at), message.payload


async def _httpx_rate(endpoint: Endpoint, body: bytes) -> float:
    import httpx  # noqa: PLC0415 - the other benchmarks do not need it

    signer = StandardWebhooks(endpoint.secret or "")
    numbers = iter(range(_WARM_UP + _TIMED))
    answered_at: list[float] = []

    async def post_all() -> None:
        for number in numbers:
            headers = signer.sign(str(number), body)
            response = await client.post(endpoint.url, content=body, headers=headers)
            response.raise_for_status()
            answered_at.append(time.monotonic())

    # A given transport ignores proxy variables. By default it would keep only 20 connections.
    limits = httpx.Limits(max_keepalive_connections=endpoint.concurrency)
    async with httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(limits=limits)) as client:
        await asyncio.gather(*(post_all() for _ in range(endpoint.concurrency)))
    return _rate(answered_at)


def _rate(answered_at: list[float]) -> float:
    return _TIMED / (answered_at[-1] - answered_at[_WARM_UP - 1])
