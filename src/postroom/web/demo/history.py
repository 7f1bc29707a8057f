"""The orders and failures that exist when the demo starts."""

import asyncio
from dataclasses import replace

from postroom.message import State
from postroom.store import inbox_route
from postroom.web.demo.consumers import BILLING_ATTEMPTS
from postroom.web.demo.shop import Shop, order

NUMBERS = range(1001, 1057)
_CARD_TIMEOUT = 1007
_CARD_RETRIED = 1003
_LABEL_REFUSED = range(1021, 1033)
_UNKNOWN_CURRENCY = (1015, 1038, 1049)
_OUT_OF_STOCK = 1042
_DEADLINE = 60.0


async def create_history(shop: Shop) -> None:
    """Place the first orders, and wait until each is finished, dead, held or waiting."""
    orders = {number: order(number) for number in NUMBERS}
    shop.faults.plan("cards", orders[_CARD_TIMEOUT].order_id, times=BILLING_ATTEMPTS)
    shop.faults.plan("cards", orders[_CARD_RETRIED].order_id, times=1)
    shop.faults.plan("warehouse", orders[_OUT_OF_STOCK].order_id, times=2)
    for number in _LABEL_REFUSED:
        shop.faults.plan("carrier", orders[number].order_id, times=1)
    for number in _UNKNOWN_CURRENCY:
        orders[number] = replace(orders[number], country="CH", currency="CHF")
    await shop.place(*orders.values())
    async with asyncio.timeout(_DEADLINE):
        while not await _is_settled(shop):  # noqa: ASYNC110 - only the databases know
            await asyncio.sleep(0.02)


async def _is_settled(shop: Shop) -> bool:
    """Return whether every planned failure has happened, and no message is on its way."""
    billing, shipping = shop.consumers
    parked = 1 + len(_UNKNOWN_CURRENCY)
    shipped = len(NUMBERS) - len(_LABEL_REFUSED) - 1
    ours, theirs = await shop.postroom.store.stats(), await shop.billing_store.stats()
    billing_rows = theirs.counts.get(inbox_route(billing.name), {})
    shipping_rows = ours.counts.get(inbox_route(shipping.name), {})
    return (
        shop.faults.used_up
        and billing_rows.get(State.DEAD) == billing_rows.get(State.HELD) == parked
        and not billing_rows.get(State.WAITING)
        and not billing_rows.get(State.READY)
        and shipping_rows.get(State.DEAD) == len(_LABEL_REFUSED)
        and shipping_rows.get(State.WAITING) == 1
        and sum(rows.get(State.SENT, 0) for rows in ours.counts.values()) == len(NUMBERS) + shipped
        and not any(queue.ready or queue.out for queue in await shop.broker.queues())
    )
