"""The brokers without Unix-only functions, and the embedded broker on an old SQLite."""

import sqlite3
import subprocess
import sys

import pytest

from postroom.brokers.sqlite import EmbeddedBroker
from postroom.errors import BrokerUnavailable

WITHOUT_UNIX = """
import asyncio, ctypes, datetime, os, select, ssl, sys, time, uuid, zoneinfo
import confluent_kafka, nats, redis.asyncio

loop = asyncio.new_event_loop()
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
for module, prefixes in (
    (os, ("fork", "register_at_fork", "eventfd", "O_NONBLOCK", "O_CLOEXEC", "getuid")),
    (select, ("poll", "epoll")),
    (time, ("CLOCK_", "clock_")),
):
    for name in dir(module):
        if name.startswith(prefixes):
            delattr(module, name)
sys.platform = "simulated"

from postroom import Message
from postroom.brokers import kafka, memory, nats, redis, sqlite

async def main():
    sender, receiver = sqlite.EmbeddedBroker(sys.argv[1]), sqlite.EmbeddedBroker(sys.argv[1])
    async with receiver.subscribe(["t"], group="g", prefetch=1) as box:
        message = Message(id="a", type="t", topic="t", payload=b"")
        await sender.publish([message], timeout=datetime.timedelta(seconds=30))
        print((await anext(box)).message.id)
    await sender.close()
    await receiver.close()

loop.run_until_complete(main())
"""


@pytest.mark.soak
def test_drivers_import_and_the_embedded_broker_works_without_unix(path):
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_UNIX, path], capture_output=True, text=True, check=False
    )

    assert (done.stderr, done.stdout) == ("", "a\n")


async def test_an_old_sqlite_is_refused_with_both_versions(path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.7.17")
    broker = EmbeddedBroker(path)

    with pytest.raises(BrokerUnavailable, match=r"SQLite 3\.7\.17.* 3\.9 or newer"):
        await broker.ping()
