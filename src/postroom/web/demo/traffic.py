"""New orders, with occasional failures and slowdowns."""

import asyncio
import math
import time
from contextlib import suppress
from itertools import count
from random import Random

from postroom._internal.tasks import task_group, wait_at_most
from postroom.errors import StoreUnavailable
from postroom.web.demo.consumers import BILLING_ATTEMPTS
from postroom.web.demo.history import NUMBERS
from postroom.web.demo.shop import Shop, order

_FAILS_ONCE = 0.03
_DIES = 0.0005
_PRUNE_SECONDS = 1800.0


class Traffic:
    """Keeps the shop busy."""

    def __init__(self, shop: Shop, chance: Random) -> None:
        self._shop = shop
        self._chance = chance
        self._numbers = count(NUMBERS.stop)

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set."""
        async with task_group() as group:
            group.create_task(self._place_orders(stop))
            group.create_task(self._slow_down(stop))
            group.create_task(self._prune(stop))

    async def step(self) -> None:
        """Place the next order."""
        placed, luck = order(next(self._numbers)), self._chance.random()
        if luck < _FAILS_ONCE:
            times = BILLING_ATTEMPTS if luck < _DIES else 1
            self._shop.faults.plan("cards", placed.order_id, times=times)
        await self._shop.place(placed)

    async def _place_orders(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await self.step()
            per_second = 2.5 + 1.5 * math.sin(time.monotonic() / 15)
            await _pause(stop, self._chance.expovariate(per_second))

    async def _slow_down(self, stop: asyncio.Event) -> None:
        faults = self._shop.faults
        await _pause(stop, 15)
        while not stop.is_set():
            faults.publish_delay = self._chance.uniform(1.5, 3)
            faults.billing_delay = self._chance.uniform(0.4, 0.8)
            await _pause(stop, self._chance.uniform(10, 18))
            faults.publish_delay = faults.billing_delay = 0
            await _pause(stop, self._chance.uniform(35, 60))

    async def _prune(self, stop: asyncio.Event) -> None:
        await _pause(stop, _PRUNE_SECONDS)
        while not stop.is_set():
            with suppress(StoreUnavailable):  # the next round deletes the rest
                await self._shop.prune()
            await _pause(stop, _PRUNE_SECONDS)


async def _pause(stop: asyncio.Event, seconds: float) -> None:
    await wait_at_most(stop.wait(), seconds)
