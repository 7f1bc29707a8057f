"""A payload over `max_message_bytes` is refused with a reason that names the option."""

from datetime import timedelta

import pytest

from postroom.drivers import open_broker
from postroom.message import Message


@pytest.mark.parametrize("url", ["memory:", "sqlite:///broker.db"])
async def test_the_refusal_names_the_option(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    broker = open_broker(url, max_message_bytes=10)
    message = Message(id="a", type="t", topic="t", payload=bytes(11))
    await broker.open()

    [refusal] = await broker.publish([message], timeout=timedelta(seconds=30))
    await broker.close()

    assert refusal.reason == (
        "its payload of 11 bytes is over the limit of 10 (the broker's max_message_bytes)"
    )
