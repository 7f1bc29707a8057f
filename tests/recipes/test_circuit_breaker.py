"""examples/recipes/circuit_breaker.py."""

from dataclasses import replace
from datetime import timedelta

import pytest

from examples.recipes.circuit_breaker import CircuitBreaker, CircuitOpen
from postroom import Source, events
from tests.consumer.conftest import SHORT, OrderPlaced
from tests.support.foreign_messages import bare_consumer, until

FINISHED = events.Committed | events.DeadLettered


class ServiceError(Exception):
    pass


def protected(billing, *, threshold=5, retry=SHORT):
    """Return a consumer whose circuit stays open for two pauses."""
    breaker = CircuitBreaker(
        ServiceError,
        threshold=threshold,
        open_for=timedelta(seconds=2),
        clock=lambda: billing.count(events.ConsumerPaused),
    )
    options = {"source": Source(), "probe": SHORT.backoff, "on_dead": "continue"}
    consumer = replace(
        bare_consumer(billing, errors={CircuitOpen: "pause"}, **options), retry=retry
    )
    breaker.protect(consumer)
    return consumer


def orders(count, trouble=""):
    return [OrderPlaced(f"{trouble}-{number}", number, trouble) for number in range(count)]


def call_service(order):
    if order.trouble == "refused":
        raise ServiceError
    if order.trouble == "bug":
        raise KeyError


@pytest.mark.parametrize("transaction", [True, False])
async def test_good_messages_pass_behind_bad_ones(simple, transaction):
    consumer = protected(simple)
    consumer.on(OrderPlaced, transaction=transaction)(call_service)
    await simple.publish(*orders(8, "refused"), *orders(52))

    await simple.consume(consumer, until=until(simple, FINISHED, 60))

    assert (simple.count(events.Committed), simple.count(events.DeadLettered)) == (52, 8)
    assert simple.count(events.ConsumerPaused) > 0


async def test_an_outage_gets_no_call_while_the_circuit_is_open(simple):
    consumer = protected(simple, threshold=3)
    pauses_at_calls = []

    @consumer.on(OrderPlaced)
    def call(_order):
        pauses_at_calls.append(simple.count(events.ConsumerPaused))
        if simple.count(events.ConsumerPaused) == 0:
            raise ServiceError

    await simple.publish(*orders(10))

    await simple.consume(consumer, until=until(simple, FINISHED, 10))

    assert simple.count(events.Committed) == 10
    assert 1 not in pauses_at_calls


@pytest.mark.parametrize(
    "messages", [orders(1, "refused"), orders(4, "bug")], ids=["one message", "other errors"]
)
async def test_these_failures_do_not_open_it(simple, messages):
    consumer = protected(simple, threshold=2)
    consumer.on(OrderPlaced)(call_service)
    await simple.publish(*messages)

    await simple.consume(consumer, until=until(simple, FINISHED, len(messages)))

    assert simple.count(events.DeadLettered) == len(messages)
    assert simple.count(events.ConsumerPaused) == 0


async def test_a_success_resets_the_count(simple):
    consumer = protected(simple, threshold=2, retry=replace(SHORT, max_attempts=1))
    consumer.on(OrderPlaced)(call_service)
    await simple.publish(*(OrderPlaced("ada", 1, trouble) for trouble in ["refused", ""] * 3))

    await simple.consume(consumer, until=until(simple, FINISHED, 6))

    assert (simple.count(events.Committed), simple.count(events.ConsumerPaused)) == (3, 0)


async def test_it_opens_for_a_batch_handler(simple):
    consumer = protected(simple, threshold=2)
    consumer.on_batch(OrderPlaced)(lambda batch, _context: list(map(call_service, batch)))
    await simple.publish(*orders(3, "refused"))

    await simple.consume(consumer, until=until(simple, FINISHED, 3))

    assert simple.count(events.DeadLettered) == 3
    assert simple.count(events.ConsumerPaused) > 0


async def test_a_consumer_without_the_pause_rule_is_refused(simple):
    with pytest.raises(ValueError, match='CircuitOpen: "pause"'):
        CircuitBreaker().protect(bare_consumer(simple))
