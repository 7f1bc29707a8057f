"""A relay, and the command line, on a real RabbitMQ."""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from textwrap import dedent
from uuid import uuid4

import pytest
from pamqp import commands

from postroom import events
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.message import Limits, Message, State
from postroom.outbox import SyncOutbox
from postroom.policies.route import Route, Routes
from postroom.relay import Relay
from postroom.store import Query
from postroom.stores.memory import MemoryStore
from tests.brokers.rabbitmq.fixtures import TOPIC, at_port, bound_queue, clients, count, do
from tests.brokers.relaying import paused, settled
from tests.cli.shop import Shop, billing_shop
from tests.support.rabbitmq import Sandbox, sandbox


@pytest.fixture
def quiet(rabbit: Sandbox) -> Iterator[Sandbox]:
    """A virtual host in whose delay queues no other test has messages."""
    with sandbox(rabbit.server) as made:
        yield made


@pytest.fixture
def exchange() -> str:
    return f"test-{uuid4().hex[:8]}"


def put(store: MemoryStore, *payloads: bytes) -> None:
    """Commit messages, each with a key of its own."""
    with store.begin() as connection:
        SyncOutbox(store, limits=Limits(max_payload_bytes=10_000_000)).put(
            connection,
            *(Message(type=TOPIC, payload=each, key=each[:10].decode()) for each in payloads),
        )


async def test_the_message_that_closes_the_channel_is_found_and_the_others_leave(
    rabbit: Sandbox, exchange: str
) -> None:
    """It is over the server's limit, which ours does not know; 19 more are in the batch."""
    queue = await bound_queue(rabbit.url, exchange, TOPIC)
    broker = RabbitmqBroker(rabbit.url, exchange=exchange, max_message_bytes=2**40)
    await broker.open()
    store = MemoryStore()
    payloads = [b"%d" % number for number in range(19)]
    put(store, *payloads[:10], b"poison" + b"x" * 5_000_000, *payloads[10:])

    states = await settled(store, broker, sent=19, attempts=5)

    assert states.pop("poisonxxxx") is State.DEAD
    assert set(states.values()) == {State.SENT}
    assert await count(rabbit.url, queue) >= 19
    [dead] = await store.find(Query(states=(State.DEAD,)), limit=2)
    assert "PRECONDITION_FAILED" in (dead.error or "")
    assert dead.attempts == 1
    await broker.close()


async def test_an_outage_of_the_exchange_spends_no_attempt(rabbit: Sandbox, exchange: str) -> None:
    broker = RabbitmqBroker(rabbit.url, exchange=exchange)
    await broker.open()
    store = MemoryStore()
    put(store, *(b"%d" % number for number in range(10)))
    seen: list[events.Event] = []
    relaying = asyncio.create_task(settled(store, broker, sent=10, observers=[seen.append]))
    await paused(seen)
    rows = await store.find(Query(), limit=100)
    assert {(row.state, row.attempts) for row in rows} == {(State.READY, 0)}

    await bound_queue(rabbit.url, exchange, TOPIC)

    assert set((await relaying).values()) == {State.SENT}
    await broker.close()


@pytest.mark.parametrize(("allowed", "sent"), [(True, 2), (False, 0)])
async def test_a_route_can_allow_topics_without_subscribers(rabbit, exchange, allowed, sent):
    """The third message meets a full queue, which is still a refusal."""
    limit = {"x-max-length": 1, "x-overflow": "reject-publish"}
    await bound_queue(rabbit.url, exchange, TOPIC, arguments=limit)
    store = MemoryStore()
    with store.begin() as connection:
        for name in ("unwanted", TOPIC, TOPIC):
            SyncOutbox(store).put(connection, Message(type=name, payload=b"{}", key="k"))
    async with clients(rabbit.url, exchange=exchange) as client:
        await (broker := client()).open()
        relay = Relay(store, broker, routes=Routes([Route(allow_no_subscribers=allowed)]))

        while not await store.find(Query(states=(State.WAITING,)), limit=1):
            await relay.step()

    rows = await store.find(Query(), limit=sent + 1)
    assert [row.state for row in rows] == [State.SENT] * sent + [State.WAITING]
    assert rows[-1].attempts == allowed  # the lack of a subscriber counts no attempt
    assert allowed or "If unwanted is new, check its handler" in rows[-1].error


# The command line


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    return billing_shop(tmp_path, monkeypatch)


def test_the_settings_file_can_allow_topics_without_subscribers(shop, rabbit, exchange):
    url = f"{rabbit.url}?exchange={exchange}&declare=true"
    (shop.path / "postroom.toml").write_text(
        f'store = "sqlite:///shop.db"\nbroker = "{url}"\n[[routes]]\nallow_no_subscribers = true\n'
    )
    assert shop.cli("init").code == 0
    shop.put(shop.order(1, key="k"), shop.order(2, key="k"))

    done = shop.cli("relay", "--until-empty", "--json")

    assert (done.code, done.json["sent"]) == (0, 2)


def test_from_the_topology_to_the_effect(shop: Shop, quiet: Sandbox, exchange: str) -> None:
    """Nothing is made before `--apply`; then a relay and a consumer do their work."""
    environ = {"POSTROOM_BROKER": f"{quiet.url}?exchange={exchange}&groups=billing"}
    early = shop.cli("init", **environ)
    assert early.code == 0
    assert "postroom topology MODULE:CONSUMER --apply" in early.err

    shown = shop.cli("topology", "billing:consumer", **environ)
    assert shown.code == 0
    assert f"{exchange} -> {exchange}.billing" in shown.out
    assert "postroom.delay" not in shown.out
    assert "nothing was changed" in shown.out
    assert shop.cli("init", "--json", **environ).json["topology_missing"] == ["default"]

    for _ in range(2):
        applied = shop.cli("topology", "billing:consumer", "--apply", "--json", **environ)
        assert (applied.code, applied.json["applied"]) == (0, True)
    assert shop.cli("init", **environ).code == 0

    ids = shop.put(*(shop.order(number, key=str(number)) for number in range(20)))
    assert shop.cli("relay", "--until-empty", **environ).code == 0
    queues = shop.cli("status", "--json", **environ).json["broker"]["queues"]
    assert [(one["group"], one["ready"], one["delayed"]) for one in queues] == [("billing", 20, 0)]
    done = shop.cli("consume", "billing:consumer", "--until-empty", "--timeout", "30s", **environ)
    assert done.code == 0, done.err
    connection = sqlite3.connect(shop.path / "shop.db")
    assert {one for (one,) in connection.execute("select id from bills")} == set(ids)
    connection.close()


_APPLY = "postroom topology MODULE:CONSUMER --apply"


def set_due(shop: Shop, moment: int) -> None:
    """Have what waits for another try be due then."""
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection, connection:
        connection.execute("update postroom_outbox set due_at = ?", (moment,))


async def give_up(url: str, exchange: str, group: str) -> None:
    """Let a consumer of that group reject one message, and be gone."""
    async with clients(url, exchange=exchange) as client:
        broker = client()
        await broker.open()
        async with broker.subscribe([TOPIC], group=group, prefetch=1) as deliveries:
            await (await anext(deliveries)).reject("no such customer")


@pytest.mark.soak
def test_the_queue_of_a_consumer_is_seen_by_its_name(
    shop: Shop, rabbit: Sandbox, exchange: str
) -> None:
    """AMQP cannot list queues, and no database here has heard of the consumer."""
    environ = {"POSTROOM_BROKER": f"{rabbit.url}?exchange={exchange}"}
    assert shop.cli("topology", "billing:consumer", "--apply", **environ).code == 0
    assert shop.cli("init", **environ).code == 0
    shop.put(shop.order(), shop.order())
    assert shop.cli("relay", "--until-empty", **environ).code == 0
    asyncio.run(give_up(rabbit.url, exchange, "billing"))

    blind = shop.cli("status", **environ)
    seen = shop.cli("status", "billing:consumer", "--check", "--json", **environ)
    found = shop.cli("doctor", "billing:consumer", "--json", **environ)
    dead = shop.cli("dead", "list", "--from", "billing", "--json", **environ)
    unknown = shop.cli("dead", "list", "--from", "bilding", **environ)

    assert "no problems found in what can be inspected" in blind.out
    assert "postroom status MODULE:CONSUMER" in blind.out
    assert (seen.code, seen.json["notes"]) == (1, [])
    assert seen.json["problems"] == [
        "group billing: 1 dead letter (postroom dead list --from billing)",
        (
            "group billing: 1 message and no consumer is alive "
            "(run it: postroom consume billing:consumer)"
        ),
    ]
    assert (found.code, [each["about"] for each in found.json["findings"]]) == (
        1,
        ["group billing", "group billing"],
    )
    assert [each["error"] for each in dead.json["messages"]] == ["no such customer"]
    assert unknown.code == 4


@pytest.mark.soak
def test_the_database_names_the_consumers_that_worked_here(
    shop: Shop, rabbit: Sandbox, exchange: str
) -> None:
    """Every process can then report a stalled queue."""
    environ = {"POSTROOM_BROKER": f"{rabbit.url}?exchange={exchange}"}
    nobody = shop.cli("topology", "--apply", **environ)
    assert shop.cli("init", **environ).code == 0
    [missing] = shop.cli("doctor", "billing:consumer", "--json", **environ).json["findings"]
    shop.put(shop.order())
    assert shop.cli("relay", "--once", **environ).code == 0
    refused = shop.cli("status", "--check", "--json", **environ)
    assert shop.cli("topology", "billing:consumer", "--apply", **environ).code == 0
    set_due(shop, 2**52)
    waits = shop.cli("relay", "--until-empty", "--json", **environ)
    set_due(shop, 1)
    due = shop.cli("relay", "--until-empty", "--json", **environ)
    assert shop.cli("consume", "billing:consumer", "--until-empty", **environ).code == 0
    well = shop.cli("status", "--check", **environ)
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty", **environ).code == 0

    still = shop.cli("status", "--check", "--json", **environ)

    assert "postroom topology billing:consumer --apply" in missing["cure"]
    assert _APPLY in nobody.err
    assert (refused.code, [_APPLY in each for each in refused.json["problems"]]) == (
        1,
        [True, False],
    )
    assert (waits.json["sent"], waits.json["waiting"]) == (0, 1)
    assert (due.json["sent"], due.json["waiting"]) == (1, 0)
    assert (well.code, still.code) == (0, 1)
    assert still.json["problems"] == [
        (
            "group billing: 1 message and no consumer is alive "
            "(run it: postroom consume MODULE:CONSUMER)"
        )
    ]


@pytest.mark.soak
def test_until_empty_waits_for_the_retries_of_the_broker(
    shop: Shop, quiet: Sandbox, exchange: str
) -> None:
    environ = {"POSTROOM_BROKER": f"{quiet.url}?exchange={exchange}"}
    (shop.path / "stubborn.py").write_text(
        dedent("""
            from datetime import timedelta

            from postroom import Consumer
            from postroom.connections import sqlite3_transactions
            from postroom.policies.retry import Backoff, RetryPolicy
            from postroom.stores.sqlite import SqliteStore

            consumer = Consumer(
                "stubborn",
                begin=sqlite3_transactions("shop.db"),
                store=SqliteStore("shop.db"),
                mode="broker",
                retry=RetryPolicy(
                    max_attempts=2, backoff=Backoff(initial=timedelta(milliseconds=500))
                ),
            )

            @consumer.on("shop.order-placed")
            def refuse(message, context):
                raise ValueError("not now")
        """)
    )
    assert shop.cli("topology", "stubborn:consumer", "--apply", **environ).code == 0
    assert shop.cli("init", **environ).code == 0
    shop.put(shop.order(), shop.order())
    assert shop.cli("relay", "--until-empty", **environ).code == 0

    done = shop.cli("consume", "stubborn:consumer", "--until-empty", "--json", **environ)

    assert (done.json["failed"], done.json["dead"]) == (2, 2)


def test_a_group_is_named_by_hand(shop: Shop, rabbit: Sandbox, exchange: str) -> None:
    environ = {"POSTROOM_BROKER": f"{rabbit.url}?exchange={exchange}&queue_type=classic"}

    done = shop.cli("topology", "--group", "audit=a,b", "--apply", "--json", **environ)

    assert done.code == 0
    bindings = [
        one for one in done.json["parts"] if one["name"] == f"{exchange} -> {exchange}.audit"
    ]
    assert [one["detail"] for one in bindings] == ["a", "b"]
    [declared] = asyncio.run(
        do(rabbit.url, commands.Queue.Declare(queue=f"{exchange}.audit", passive=True))
    )
    assert isinstance(declared, commands.Queue.DeclareOk)


def test_a_broker_that_needs_nothing_is_no_failure(shop: Shop) -> None:
    """A script that prepares a machine may go on."""
    done = shop.cli("topology", "--apply", POSTROOM_BROKER="sqlite:///broker.db")

    assert done.code == 0
    assert "this broker needs no topology" in done.out


@pytest.mark.parametrize(
    ("arguments", "broker", "told"),
    [
        (("topology", "--group", "audit"), "amqp://host", "'audit' is not NAME=TOPIC"),
        (("topology", "--group", "grün=a"), "amqp://host", "Invalid value for queue"),
        (("topology", "--group", f"a={'t' * 300}"), "amqp://host", "more than 255 bytes"),
    ],
)
def test_what_cannot_be_made_is_refused(
    shop: Shop, arguments: tuple[str, ...], broker: str, told: str
) -> None:
    done = shop.cli(*arguments, POSTROOM_BROKER=broker)

    assert (done.code, done.out) == (2, "")
    assert told in done.err


def test_a_refused_password_is_not_printed(shop: Shop, rabbit: Sandbox) -> None:
    port = int(rabbit.url.rpartition(":")[2].partition("/")[0])
    address = at_port(rabbit.url, port, user="ann:s3cr3t")

    for command in ("init", "status", "topology"):
        done = shop.cli(
            command, *(["--apply"] if command == "topology" else []), POSTROOM_BROKER=address
        )
        assert done.code in {1, 3}
        assert "ACCESS_REFUSED" in done.out + done.err
        assert "s3cr3t" not in done.out + done.err
