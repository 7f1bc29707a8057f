"""Scenarios in which single requests to SQS and SNS fail, in part or after they took effect."""

from functools import partial
from typing import cast

from postroom.lab.brokers.base import REQUESTS, RequestFault, RequestProxy
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import LONG_LEASE, check_no_attempts

SCENARIOS = Scenarios()

_PUBLISH = "PublishBatch"
_RENEW = "ChangeMessageVisibilityBatch"


@SCENARIOS.add("partial-batches", needs_broker=REQUESTS, customers=2)
async def partial_batches(harness: Harness) -> None:
    """Entries of successful batches are throttled; no successor overtakes them."""
    await _inject(harness, "failed entry", _PUBLISH, _RENEW, "DeleteMessageBatch")
    harness.check("only the failed entries were sent again", harness.resent() == 0)


@SCENARIOS.add("requests-lost", needs_broker=REQUESTS, customers=2)
async def requests_lost(harness: Harness) -> None:
    """Connections close before a publish, receive, renewal or delete takes effect."""
    await _inject(harness, "lost request", _PUBLISH, "ReceiveMessage", _RENEW, "DeleteMessageBatch")


@SCENARIOS.add("replies-lost", needs_broker=REQUESTS, customers=2)
async def replies_lost(harness: Harness) -> None:
    """Connections close after a publish, receive, renewal or delete took effect."""
    await _inject(harness, "lost reply", _PUBLISH, "ReceiveMessage", _RENEW, "DeleteMessageBatch")
    resent = harness.resent()
    harness.check(f"unconfirmed messages were sent again ({resent})", resent > 0)


async def _inject(harness: Harness, fault: RequestFault, *actions: str) -> None:
    proxy = cast("RequestProxy", harness.env.broker)
    # A backlog fills the batches, and has successors that could overtake a failed message.
    orders = [harness.place_order(number % harness.customers) for number in range(20)]
    for action in actions:
        proxy.fail_next(action, fault)
    harness.timeline.begin("broker", "fault", fault)
    harness.start("relay", **LONG_LEASE)
    await harness.wait_until("all orders are sent", lambda: harness.states()["sent"] == len(orders))
    # Slow handlers make the messages behind them wait long enough for a renewal.
    harness.start_consumers(pause=0.4)
    for action in actions:
        await harness.wait_until(f"{action} has a {fault}", partial(proxy.has_failed, action))
        harness.check(f"{action} had a {fault}", passed=True)
    harness.timeline.end("broker", "fault")
    harness.start_recovery()
    await check_no_attempts(harness)
