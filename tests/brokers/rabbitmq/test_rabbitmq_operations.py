"""`rehearse` and `reconcile` on messages that were sent to an existing exchange."""

import pytest

from postroom import Postroom, Route, Source
from postroom.cli.commands.topology import create_topology
from postroom.operations import Operations
from tests.brokers.rabbitmq.fixtures import exchange
from tests.brokers.rabbitmq.plain_client import declare, plain, send

__all__ = ["exchange", "plain", "send"]


@pytest.mark.parametrize("has_rule", [False, True])
async def test_only_bound_keys_concern_a_consumer(
    tmp_path, rabbit, plain, send, exchange, has_rule
):
    def exchange_of(delivery):
        return delivery.message.broker_fields.properties["exchange"]

    declare(plain, exchange, "topic", "#")
    route = Route(exchange=exchange)
    url = f"{rabbit.url}?queue_type=classic&exchange={exchange}-own"
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=url, routes=[route])
    source = Source(exchanges={exchange: ["success"]})
    tracker = app.consumer("tracker", source=source, type_from=exchange_of if has_rule else None)
    tracker.on(exchange if has_rule else "flow", into=dict)(lambda _: None)

    async with app:
        await app.store.migrate()
        await create_topology(app, app.consumers)
        for topic in ("success", "for-others"):
            await send(route, {}, type="flow", topic=topic)
        operations = Operations(app)
        rehearsal = await operations.rehearse(confirm=lambda _: True)
        [balance] = (await operations.reconcile()).consumers

    assert [(row.result, row.states["sent"]) for row in rehearsal.types] == [
        ("ok", int(not has_rule))
    ]
    assert "not_checked" in {notice.code for notice in rehearsal.warnings}
    assert (balance.not_subscribed, balance.unknown) == (1, int(has_rule))
