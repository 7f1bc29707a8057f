"""Handlers with inbox=False."""

import pytest

from postroom import events
from postroom.errors import NoTransaction
from tests.consumer.conftest import Invoiced, OrderPlaced, _message, numbers
from tests.support.stored_messages import orders, running
from tests.support.waiting import until
from tests.support.without_inbox import billing, without_inbox

__all__ = ["billing"]


@pytest.mark.soak_except("direct-1")
@pytest.mark.parametrize(("mode", "batch"), [("direct", 1), ("direct", 4), ("broker", 1)])
async def test_retries_keep_the_order_and_a_duplicate_runs_again(billing, mode, batch):
    def fail_once(order, context):
        if (order.number, context.attempt) == (0, 1):
            raise ValueError("not yet")

    billing.invoke = fail_once
    sent = await billing.publish(*orders(4, keys=1))
    async with running(billing, without_inbox(billing, mode=mode, batch=batch)):
        await until(lambda: billing.count(events.Committed) == 4 and not billing.stored())
        await billing.publish(sent[-1])
        await until(lambda: billing.count(events.Committed) == 5)

    assert numbers(billing.effects(), "key-0") == [0, 1, 2, 3, 3]
    assert billing.query("select count(*) from postroom_inbox")[0][0] == 0


async def test_a_rollback_by_the_handler_does_not_lose_the_effect(billing):
    def roll_back(_order, context):
        if context.attempt > 1:
            return None
        if "async" in billing.kind:
            return context.connection.execute("rollback; begin")
        for sql in ("rollback", "begin"):
            context.connection.cursor().execute(sql)
        return None

    billing.invoke = roll_back
    await billing.publish(*orders(1, keys=1))
    consumer = without_inbox(billing, errors={NoTransaction: "retry"})
    await billing.consume(consumer, until=billing.done(1))

    assert numbers(billing.effects(), "key-0") == [0]
    assert billing.count(events.HandlerFailed) == 1


async def test_a_commit_by_the_handler_is_not_repeated(simple):
    simple.invoke = lambda _order, context: context.connection.execute("commit")
    await simple.publish(*orders(1, keys=1))
    await simple.consume(without_inbox(simple), until=lambda: simple.count(events.DeadLettered))

    assert numbers(simple.effects(), "key-0") == [0]


async def test_other_handlers_of_a_batch_keep_their_inbox(simple):
    consumer, handled = without_inbox(simple, batch=4), []
    consumer.on(Invoiced)(handled.append)
    invoice = _message(Invoiced("ann", 1))
    await simple.publish(OrderPlaced("bob", 1), invoice, invoice)
    await simple.consume(consumer, until=simple.done(3))

    assert handled == [Invoiced("ann", 1)]
    assert simple.query("select message_id from postroom_inbox") == [(invoice.id,)]
