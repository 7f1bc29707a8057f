"""Passwords are neither stored with an error nor printed."""

import asyncio

import pytest

from postroom import Consumer, Message, RetryPolicy, events
from postroom._internal.redact import redacted, without_credentials
from postroom.connections import sqlite3_transactions
from tests.operations.conftest import system
from tests.support.dead_letters import subscribe
from tests.support.waiting import until

__all__ = ["system"]

MANGLED = [
    *(f"amqp{mark}ann:hunter2@h" for mark in (":/", "//", ":", ":///", ";//", ": //", ":\\\\")),
    "postgresql+asyncpg:/ann:hunter2@h/shop",
    "ann:hunter2@h:5672",
    "amqp://ann:hunter2",
    "amqp://ann:hunter2%40h/shop",
]


@pytest.mark.parametrize("url", MANGLED)
def test_a_mangled_url_is_printed_without_its_password(shop, url):
    for ended in (
        shop.cli("audit", POSTROOM_STORE=url),
        shop.cli("status", POSTROOM_BROKER=url),
        shop.cli("doctor", POSTROOM_BROKER=url),
        shop.cli("audit", url),
        shop.cli("--config", url, "audit"),
        shop.cli(url),
    ):
        assert ended.code != 0
        assert "hunter2" not in repr(ended)


def test_what_is_no_secret_is_kept():
    text = "inbox:billing@acme web:ann@example.com http://h:80/a sqlite:///a.db kafka://HOST:PORT"

    assert redacted(text) == text
    assert without_credentials("key=42 passengers=3") == "key=42 passengers=3"


@pytest.mark.parametrize("mode", ["broker", "store-first"])
async def test_a_handlers_error_is_stored_without_credentials(system, mode):
    begin, once = sqlite3_transactions(system.path / "shop.db"), RetryPolicy(max_attempts=1)
    consumer = Consumer("billing", begin=begin, store=system.postroom.store, retry=once, mode=mode)

    @consumer.on("order")
    def handle(_message, _context):
        raise ValueError("https://ann:hunter2@h/?sig=hunter2 refused Bearer hunter2hunter2hunter2")

    await subscribe(system, "billing")
    await system.publish(Message(type="order", payload=b"{}"))
    async with system.postroom.running_consumer(consumer):
        await until(lambda: any(isinstance(one, events.DeadLettered) for one in system.events))

    stored = "".join(system.dump())
    assert "https://ann:***@h/?sig=*** refused Bearer ***" in stored
    assert "hunter2" not in stored


async def test_a_password_that_an_earlier_release_stored_is_not_printed(system, empty_shop):
    head, settings = await system.parked("a"), system.postroom.settings
    system.sql("update postroom_outbox set error = ? where id = ?", "amqp://a:hunter2@h", head)
    environment = {"POSTROOM_STORE": settings.store, "POSTROOM_BROKER": settings.broker}

    for command in ("dead list", "dead groups", "held list", "find --key a", f"show {head}"):
        for words in (command.split(), [*command.split(), "--json"]):
            ended = await asyncio.to_thread(empty_shop.cli, *words, **environment)
            assert ended.code == 0, ended
            assert "hunter2" not in repr(ended), words
