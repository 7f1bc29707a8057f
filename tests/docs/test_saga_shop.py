"""The reference shop reaches every outcome, and its modules share only their contracts."""

import ast
import re
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from postroom import SyncOutbox
from postroom.stores.sqlite import SqliteStore
from tests.docs.saga_shop import EXAMPLE, MODULES, copied_shop
from tests.support.manual import blocks, matches
from tests.support.waiting import until

README = "examples/saga_shop/README.md"


@contextmanager
def stalled(shop, module):
    """Hold the write lock of a module's database, so that it handles nothing."""
    with shop.connect(module) as connection:
        connection.execute("begin immediate")
        yield


def make_due(shop, module, order):
    """Send an order's scheduled message now, instead of waiting for its time."""
    outbox = SyncOutbox(SqliteStore(shop.folder / f"{module}.db"))
    with shop.connect(module) as connection:
        connection.execute("begin immediate")
        (found,) = connection.execute(
            "select id from postroom_outbox where state = 'scheduled' and key = ?", (order,)
        ).fetchone()
        assert outbox.move(connection, found, deliver_at=datetime.now(UTC)) == 1
        connection.commit()


def type_commands(shop, block, message_id=""):
    """Run the commands of a README block, and compare the output that it shows."""
    text = block.text.replace("http://127.0.0.1:8000", shop.url).replace(" ID", f" {message_id}")
    outputs = []
    for command, shown in re.findall(r"^\$ (.+)\n((?:(?!\$ ).*\n)*)", text, flags=re.MULTILINE):
        outputs.append(shop.run(command))
        assert matches(shown or "...", outputs[-1]), f"{command}\n{outputs[-1]}"
    return outputs


@pytest.mark.soak
@pytest.mark.slow
async def test_every_outcome_on_sqlite(tmp_path):
    with copied_shop(tmp_path, SHOP_TIMEOUT_SECONDS="3600", no_proxy="127.0.0.1") as shop:
        shop.start()
        await until(shop.starts)
        initial = shop.holdings()
        shop.sql("payment", "update accounts set delay_seconds = 3600 where customer = 'carol'")
        async with shop.client() as client:

            async def reaches(order, state):
                async def reached():
                    return (await client.get(f"/orders/{order}")).json()["state"] == state

                await until(reached)

            async def place(order, **fields):
                body = {"id": order, "customer": "alice", "item": "cup", **fields}
                return (await client.post("/orders", json=body)).status_code

            ordering, looking, inspecting = (b for b in blocks(README) if b.language == "console")
            printed = type_commands(shop, ordering)
            await reaches("1", "confirmed")
            for order in "234":
                await reaches(order, "compensated")

            make_due(shop, "ordering", "1")  # a deadline after the end changes nothing
            await until(lambda: shop.sql("payment", "select 1 from charges where order_id = '5'"))
            make_due(shop, "ordering", "5")
            await reaches("5", "compensating")
            make_due(shop, "payment", "5")
            await reaches("5", "compensated")
            type_commands(shop, looking)
            ((refund,),) = shop.sql(
                "payment",
                "select id from postroom_outbox where key = '4' and type = 'payment.refunded'",
            )
            type_commands(shop, inspecting, message_id=refund)

            for order, module, state in (("6", "stock", "reserving"), ("7", "shipping", "booking")):
                with stalled(shop, module):
                    assert await place(order) == 202
                    await reaches(order, state)
                    make_due(shop, "ordering", order)
                    await reaches(order, "compensating")
                await reaches(order, "compensated")

            refusals = [await place("1"), await place("8", quantity=0), await place("a\0")]
            health = await client.get("/postroom/health")
            metrics = await client.get("/postroom/metrics")
        shop.processes[0].terminate()
        shop.processes[0].wait(60)

        assert shop.sql("ordering", "select id, state, reason from orders order by id") == [
            ("1", "confirmed", None),
            ("2", "compensated", "out of stock"),
            ("3", "compensated", "payment declined"),
            ("4", "compensated", "shipping refused"),
            *[(order, "compensated", "timed out") for order in "567"],
        ]
        assert shop.discrepancies(initial) == []
        refunded = shop.sql("payment", "select order_id from charges where refunded order by 1")
        assert refunded == [("4",), ("5",), ("7",)]
        assert shop.sql("shipping", "select order_id from shipments where cancelled") == [("7",)]
        assert refusals == [409, 422, 422]
        assert health.status_code == 200
        assert all(f'outbox="{module}"' in metrics.text for module in MODULES)
        assert "Application shutdown complete" in shop.log()
        assert_one_trace(shop, re.search(r'"trace_id":"(\w+)"', printed[0])[1])


def assert_one_trace(shop, trace_id):
    spans = set(re.findall(rf"^trace {trace_id} (.+)$", shop.log(), re.MULTILINE))
    assert spans >= {
        "POST /orders",
        "process stock.reserve in stock",
        "process payment.charge in payment",
        "process shipping.book in shipping",
        "process shipping.booked in ordering",
        "process ordering.deadline-passed in ordering",
    }
    for module in MODULES:
        headers = shop.sql(module, "select headers from postroom_outbox where key = '1'")
        assert {trace_id in text for (text,) in headers} == {True}


@pytest.mark.parametrize("module", MODULES)
def test_a_module_imports_only_the_messages_of_the_others(module):
    imported = set()
    for path in (EXAMPLE / "shop" / module).glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                imported |= {prefix + alias.name for alias in node.names}

    others = "|".join(set(MODULES) - {module})

    assert "shop.module.Module" in imported
    assert [name for name in imported if re.match(rf"shop\.({others})(?!\.messages)", name)] == []


def test_the_guide_quotes_the_shop():
    source = "".join(path.read_text() for path in EXAMPLE.glob("shop/ordering/*.py"))
    _program, _commands, *quotations = blocks("docs/guides/saga.md")

    quoted = [block.text in source for block in quotations]

    assert quoted == [True, True]
