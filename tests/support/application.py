"""What the tests of Postroom as a whole share."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import pytest

from postroom import events
from postroom.app import Postroom
from postroom.message import message
from postroom.relay import RelayOptions
from postroom.settings import Settings
from postroom.stores.memory import MemoryStore

OPTIONS = RelayOptions(poll=timedelta(milliseconds=10))


@message("shop.order-placed")
@dataclass
class OrderPlaced:
    """An order came in."""

    number: int


class Arrival:
    """Waits for an event of one kind."""

    def __init__(self, kind: type[events.Event]) -> None:
        self._kind = kind
        self._seen = asyncio.Event()

    def __call__(self, event: events.Event) -> None:
        """Take note."""
        if isinstance(event, self._kind):
            self._seen.set()

    async def wait(self) -> None:
        """Return when there was one."""
        async with asyncio.timeout(60):
            await self._seen.wait()


@pytest.fixture
def settings() -> Settings:
    return Settings(store="memory:", broker="memory:", relay=OPTIONS)


def put(postroom: Postroom, number: int = 1) -> str:
    store = postroom.store
    assert isinstance(store, MemoryStore)
    with store.begin() as transaction:
        (placed,) = postroom.sync_outbox.put(transaction, OrderPlaced(number))
    return placed.id
