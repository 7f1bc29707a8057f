"""The guide's consumer handles messages in the formats of MassTransit, NServiceBus and CAP."""

import asyncio
from uuid import uuid4

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq.frames import CONTENT_TYPE, MESSAGE_ID, TYPE, short, text_value
from tests.brokers.rabbitmq.fixtures import count, do, put
from tests.support.manual import blocks

SENT = [
    (
        "",
        {MESSAGE_ID: short("1"), CONTENT_TYPE: short("application/vnd.masstransit+json")},
        {},
        b"""{"messageType": ["urn:message:Shop:RushOrderPlaced", "urn:message:Shop:OrderPlaced"],
            "message": {"orderId": "masstransit"}}""",
    ),
    (
        "",
        {MESSAGE_ID: short("2"), TYPE: short("Shop.OrderPaid"), CONTENT_TYPE: short("text/json")},
        {},
        b'\xef\xbb\xbf{"OrderId": "nservicebus"}',
    ),
    (
        "shop.order.shipped",
        {},
        {b"cap-msg-id": text_value("3"), b"cap-callback-name": b"V"},
        b'{"OrderId": "cap"}',
    ),
]
EXCHANGES = {
    "Shop:OrderPlaced": "fanout",
    "Shop:OrderPaid": "fanout",
    "cap.default.router": "topic",
}


async def send_twice(url, queue):
    for exchange, (key, fields, headers, body) in list(zip(EXCHANGES, SENT, strict=True)) * 2:
        await put(url, exchange, key, body, fields=fields, headers=headers)
    while await count(url, queue) < len(SENT) * 2:
        await asyncio.sleep(0.01)


@pytest.mark.soak_cases("store-first")
@pytest.mark.parametrize("mode", ["direct", "store-first"])
def test_each_takes_effect_once(shop, rabbitmq, mode):
    (program,) = (
        one.text for one in blocks("docs/reference/formats.md") if one.title == "dotnet.py"
    )
    name = f"dotnet_{uuid4().hex}"
    program = program.replace('"billing",', f'"{name}", mode="{mode}",')
    (shop.path / f"{name}.py").write_text(program)
    for exchange, kind in EXCHANGES.items():
        asyncio.run(do(rabbitmq, commands.Exchange.Declare(exchange=exchange, exchange_type=kind)))
    assert shop.cli("topology", f"--app={name}:app", "--apply", POSTROOM_BROKER=rabbitmq).code == 0
    asyncio.run(send_twice(rabbitmq, f"postroom.{name}"))

    done = shop.cli("consume", f"--app={name}:app", "--until-empty", POSTROOM_BROKER=rabbitmq)

    assert sorted(filter(str.isalpha, done.out.splitlines())) == [
        "cap",
        "masstransit",
        "nservicebus",
    ]
