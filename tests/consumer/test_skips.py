"""Deliveries that end without an effect are counted, and a probable mistake gets a note."""

import asyncio
import json
import logging
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace

import kombu
import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families
from rich.console import Console

from postroom import (
    Consumer,
    IgnoreStale,
    Message,
    Postroom,
    Query,
    Settings,
    Source,
    events,
    ids,
)
from postroom.brokers.memory import MemoryBroker
from postroom.checks.finding import POSTROOM
from postroom.cli.views.status import status_document, status_screen
from postroom.connections import sqlite3_transactions
from postroom.consumer import heartbeat
from postroom.consumer.attempts.rule_counts import RuleCounts
from postroom.desk.desk import Desk
from postroom.errors import UnknownType
from postroom.observe.logs import LogObserver
from postroom.observe.metrics import EventMetrics
from postroom.observe.otel_metrics import OpenTelemetryExporter
from postroom.observe.prometheus import PrometheusExporter
from postroom.operations import Operations
from postroom.outbox import SyncOutbox
from tests.consumer.conftest import SHORT
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.clocks import HOUR, ShiftedClock
from tests.support.rabbitmq import sandbox
from tests.support.servers import needed, rabbitmq_servers
from tests.support.waiting import until
from tests.web.visitor import console_of, visiting

IGNORING = {UnknownType: "ignore", KeyError: "ignore"}
MARKUP = '<b>[red]\x1b[2J"\n'


def order(kind="created", *, body=None, **fields):
    return Message(type=kind, topic="orders", payload=json.dumps(body or {}).encode(), **fields)


def consumer_of(billing, *types, transaction=True, observers=(), **options):
    begin = getattr(billing, "begin", None) or sqlite3_transactions(billing.path)
    consumer = Consumer(
        "billing",
        begin=begin,
        store=billing.store,
        retry=SHORT,
        observers=[billing.events.append, *observers],
        **{"source": Source(topics=["orders"]), "errors": IGNORING, **options},
    )

    def handle(body):
        if "fails" in body:
            raise KeyError("unknown customer")

    for kind in types or ("created", "paid"):
        consumer.on(kind, into=dict, transaction=transaction)(handle)
    return consumer


async def consume(billing, consumer, *messages):
    """Run a worker until the messages are acknowledged and none is left to attempt."""
    answers = events.Acknowledged
    if consumer.mode == "broker":
        answers |= events.DeadLettered
    expected = billing.count(answers) + len(messages)
    await billing.publish(*messages)
    unfinished = "select 1 from postroom_outbox where state <> 'dead'"

    def is_done():
        return billing.count(answers) >= expected and not billing.query(unfinished)

    stop = asyncio.Event()
    running = asyncio.create_task(consumer.run(billing.broker, stop))
    try:
        await until(is_done)
    finally:
        stop.set()
        await running


def app_of(billing):
    return Postroom(Settings(broker="memory:"), store=billing.store, broker=billing.broker)


async def report(billing):
    return status_document(await Operations(app_of(billing)).status())


async def counts(billing):
    consumer = (await report(billing))["consumers"].get("billing", {})
    return {(row["reason"], row["type"]): row["count"] for row in consumer.get("skipped", ())}


async def screen(billing):
    console = Console(width=300)
    with console.capture() as capture:
        console.print(status_screen(await Operations(app_of(billing)).status(), None, POSTROOM))
    return capture.get()


def warnings(billing):
    return [event.problem for event in billing.events if isinstance(event, events.Warned)]


@pytest.mark.parametrize(
    "options",
    [
        {"mode": "direct"},
        {"mode": "direct", "batch": 10},
        {"mode": "store-first"},
        pytest.param({"mode": "store-first", "batch": 10}, marks=pytest.mark.soak),
        {"mode": "broker"},
        pytest.param({"mode": "broker", "batch": 10}, marks=pytest.mark.soak),
        {"transaction": False},
    ],
    ids=str,
)
async def test_each_reason_is_counted_once_by_type(simple, options):
    created, paid = order(key="a", version=2), order("paid", key="b")
    past = datetime.now(UTC) - HOUR / 2
    behind = ShiftedClock(-HOUR)  # so that the broker delivers an expired message
    clock = SimpleNamespace(now=behind.now, elapsed=behind.elapsed, sleep=behind.sleep)
    simple.broker = MemoryBroker(clock=clock)
    consumer = consumer_of(simple, versions=IgnoreStale(), **options)
    await consume(simple, consumer, created, paid)

    await consume(
        simple,
        consumer,
        *(paid, order(key="b"), created, paid),
        order(key="a", version=1),
        order("paid", body={"fails": True}),
        *(order("viewed"), order("viewed")),
        order("paid", expires_at=past),
    )

    assert await counts(simple) == {
        ("duplicate", "created"): 1,
        ("duplicate", "paid"): 2,
        ("stale", "created"): 1,
        ("ignored", "paid"): 1,
        ("ignored", "viewed"): 2,
        ("expired", "paid"): 1,
    }
    assert (await report(simple))["notes"] == []
    assert not [problem for problem in warnings(simple) if "its last" in problem]


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_duplicates_in_one_statement_are_counted_by_type_and_keep_the_order(server):
    async with postgresql_billing("psycopg2", server) as billing:
        sent = [order(kind, key="a") for kind in ("created", "paid", "created", "paid")]

        await consume(billing, consumer_of(billing, mode="store-first"), *sent[:2], *sent, sent[1])

        assert await counts(billing) == {("duplicate", "created"): 1, ("duplicate", "paid"): 2}
        committed = [event for event in billing.events if isinstance(event, events.Committed)]
        assert [event.message.id for event in committed] == [message.id for message in sent]
        assert billing.count(events.Stored) == 7


async def test_a_message_that_a_rule_drops_is_counted_also_when_it_was_stored(simple):
    def event_id(delivery):
        return json.loads(delivery.message.payload)["eventId"]

    dead = consumer_of(simple, ids=event_id, errors={})
    await consume(simple, dead, order())
    await Desk(simple.store).replay(Query())

    await consume(simple, consumer_of(simple, ids=event_id), order("paid"))

    assert await counts(simple) == {("ignored", "created"): 1, ("ignored", "paid"): 1}


async def test_ignoring_everything_gets_a_note_until_a_message_takes_effect(simple):
    await consume(simple, consumer_of(simple), *(order("Created") for _ in range(3)))

    document = await report(simple)
    checks = await Operations(app_of(simple)).checks()
    assert len(document["notes"]) == 1
    assert "its last 3 messages were all ignored (Created)" in document["notes"][0]
    assert "correct the handlers' type names" in document["notes"][0]
    assert (document["health"], document["problems"]) == ("healthy", [])
    assert document["notes"][0] in [note.problem for note in checks.notes]
    assert "no problems found" not in await screen(simple)
    assert warnings(simple) == ["its last 3 messages were all ignored (Created)"]

    await consume(simple, consumer_of(simple, "Created"), order("Created"))

    assert "no problems found" in await screen(simple)
    assert await counts(simple) == {("ignored", "Created"): 3}


@pytest.mark.parametrize(("kind", "notes"), [("created.v2", 1), ("viewed", 0)])
async def test_a_run_of_a_new_ignored_type_gets_a_note_but_not_of_an_unwanted_one(
    simple, kind, notes
):
    await consume(simple, consumer_of(simple), order("viewed"), order())

    await consume(simple, consumer_of(simple), *(order(kind) for _ in range(20)))

    assert (await counts(simple))["ignored", kind] >= 20
    assert len((await report(simple))["notes"]) == notes


@pytest.mark.parametrize(
    ("options", "note"),
    [
        ({"ids": ids.body("shop")}, "were all duplicates (created); unless they were sent again"),
        ({"versions": IgnoreStale()}, "were all stale (created); unless they are late copies"),
    ],
)
async def test_only_duplicates_or_stale_messages_get_a_note(simple, options, note):
    sent = [order(body={"shop": "north"}, key="a", version=1) for _ in range(21)]

    await consume(simple, consumer_of(simple, **options), *sent)

    assert [note in text for text in (await report(simple))["notes"]] == [True]


async def test_a_backlog_that_is_delivered_again_gets_no_note(simple):
    sent = [order() for _ in range(20)]
    await consume(simple, consumer_of(simple, batch=20), *sent)

    await consume(simple, consumer_of(simple), *sent)

    assert await counts(simple) == {("duplicate", "created"): 20}
    assert (await report(simple))["notes"] == []


@pytest.mark.parametrize(("ignored", "notes"), [("paid", 1), ("viewed", 0)])
async def test_one_of_two_workers_ignores_all_that_it_gets(simple, ignored, notes):
    await consume(simple, consumer_of(simple, "created"), *(order(ignored) for _ in range(20)))
    await consume(simple, consumer_of(simple), order())
    for worker in await simple.store.workers():
        await simple.store.record_worker(replace(worker, state="running"), forget=())

    found_notes = (await report(simple))["notes"]

    assert await counts(simple) == {("ignored", ignored): 20}
    assert ["ignore types that others handle (paid)" in note for note in found_notes] == [
        True
    ] * notes


def rule_warnings(rehearsal):
    return [notice.message for notice in rehearsal.warnings if notice.code == "skip_advice"]


@pytest.mark.soak_except("ids", "key_from")
@pytest.mark.parametrize("option", ["ids", "type_from", "key_from", "version_from"])
async def test_a_rule_that_never_finds_its_field_gets_a_note_and_shows_in_rehearse(simple, option):
    right = ids.body("kind" if option == "type_from" else "number")
    sent = [order(body={"kind": "created", "number": number}) for number in (1, 2)]
    wrong = consumer_of(simple, **{option: ids.body("numbr")})
    operations = Operations(app_of(simple))
    await consume(simple, wrong, *sent)
    notes = (await report(simple))["notes"]
    with sqlite3_transactions(simple.path)() as connection:
        SyncOutbox(simple.store).put(connection, order(), *sent)

    misspelled = await operations.rehearse(consumers=[wrong])
    correct = await operations.rehearse(consumers=[consumer_of(simple, **{option: right})])

    problem = f"ids.body('numbr') of `{option}` has found nothing in"
    assert [f"{problem} 2 messages" in note for note in notes] == [True]
    assert any(problem in warning for warning in warnings(simple))
    assert (correct.failures, rule_warnings(correct)) == (0, [])
    if option == "ids":
        assert (misspelled.failures, rule_warnings(misspelled)) == (3, [])
        assert problem in misspelled.types[0].error
    else:
        (warning,) = rule_warnings(misspelled)
        assert misspelled.failures == 0
        assert problem in warning
        assert f"correct the field's name in `{option}`" in warning


@pytest.mark.parametrize(
    "rule",
    [
        ids.header("ce-id"),
        lambda each: each.message.headers["ce-source"] + each.message.headers["ce-id"],
        lambda each: ids.position(each),  # noqa: PLW0108 - the function itself is not counted
    ],
)
async def test_an_id_that_publishing_adds_does_not_fail_the_outboxs_sample(simple, rule):
    with sqlite3_transactions(simple.path)() as connection:
        SyncOutbox(simple.store).put(connection, order(), order())

    rehearsal = await Operations(app_of(simple)).rehearse(consumers=[consumer_of(simple, ids=rule)])

    assert [(row.result, row.states.total()) for row in rehearsal.types] == [("ok", 2)]


@pytest.mark.parametrize("server", needed(rabbitmq_servers(), "RabbitMQ")[:1])
async def test_only_a_misspelled_id_fails_the_rehearsal_of_a_queue(simple, server):
    cases = {
        "correct": {"ids": ids.body("eventId")},
        "misspelled": {"ids": ids.body("eventID")},
        "declared fallback": {"ids": lambda each: ids.body("other")(each) or ids.own(each)},
        "CAP beside others": {"ids": ids.header("cap-msg-id")},
        "intended fallback": {"ids": ids.header("event-id")},
        "other rules": dict.fromkeys(["type_from", "key_from", "version_from"], ids.body("other")),
    }
    results = {}
    with sandbox(server.url) as vhost:
        url = vhost.url.partition("?")[0]
        with kombu.Connection(url, transport_options={"confirm_publish": True}) as connection:
            connection.channel().queue_declare("orders", durable=True, auto_delete=False)
            for number, body in enumerate([{"eventId": "e-1"}, {}]):
                connection.Producer().publish(body, "orders", type="paid", message_id=f"{number}")

        async with Postroom(Settings(broker=url), store=simple.store) as app:
            rehearse = partial(Operations(app).rehearse, confirm=bool)
            for name, rules in cases.items():
                consumer = consumer_of(simple, source=Source(queue="orders"), **rules)
                rehearsal = await rehearse(consumers=[consumer])
                assert len(rehearsal.messages) == 2
                results[name] = rehearsal.failures, len(rule_warnings(rehearsal))
            left_out = await rehearse(consumers=[consumer], ignore=["paid"])

    assert results == {
        "correct": (0, 0),
        "misspelled": (2, 0),
        "declared fallback": (0, 0),
        "CAP beside others": (0, 1),
        "intended fallback": (0, 1),
        "other rules": (0, 3),
    }
    assert rule_warnings(left_out) == []


async def test_a_rule_that_finds_its_field_in_some_messages_gets_no_note(simple):
    rule = {"ids": ids.body("eventId"), "type_from": lambda _: None}
    await consume(simple, consumer_of(simple, **rule), order(), order(body={"eventId": "e-1"}))

    await consume(simple, consumer_of(simple, **rule), order(), order("viewed"))

    assert await counts(simple) == {("ignored", "viewed"): 1}
    assert (await report(simple))["notes"] == []
    assert not [problem for problem in warnings(simple) if "found nothing" in problem]


@pytest.mark.soak_except(("ids", "created"))
@pytest.mark.parametrize("handler", ["created", "#"], ids=["created", "pattern"])
@pytest.mark.parametrize("option", ["ids", "type_from", "key_from", "version_from"])
async def test_a_rule_that_misses_one_type_gets_a_note_and_a_warning_in_rehearse(
    simple, option, handler
):
    value = "created" if option == "type_from" else 1
    sent = [order(body={"eventId": value}), *(order("paid", body={"event_id": n}) for n in (2, 3))]
    handlers = [handler] if handler == "#" else []
    consumer = consumer_of(simple, *handlers, **{option: ids.body("eventId")})
    rehearse = partial(Operations(app_of(simple)).rehearse, consumers=[consumer])
    await consume(simple, consumer, *sent)
    (note,) = (await report(simple))["notes"]
    with sqlite3_transactions(simple.path)() as connection:
        SyncOutbox(simple.store).put(connection, *sent)

    rehearsal = await rehearse()

    problem = f"ids.body('eventId') of `{option}` has found nothing in 2 messages of paid,"
    assert problem in note
    assert any(problem in warning for warning in warnings(simple))
    assert [problem in warning for warning in rule_warnings(rehearsal)] == [True]
    assert rehearsal.failures == 0
    assert rule_warnings(await rehearse(ignore=["paid"])) == []


async def test_a_note_on_one_type_outlasts_its_worker_and_ends_when_the_rule_fits(
    simple, monkeypatch
):
    rule = {"ids": ids.body("eventId")}
    await consume(simple, consumer_of(simple, **rule), order(body={"eventId": "1"}), order("paid"))
    (ended,) = await simple.store.workers()
    monkeypatch.setattr(heartbeat, "_KEEP_ENDED", timedelta(0))

    async def is_replaced():
        return all(worker.name != ended.name for worker in await simple.store.workers())

    stop = asyncio.Event()
    running = asyncio.create_task(consumer_of(simple, **rule).run(simple.broker, stop))
    try:
        await until(is_replaced)
    finally:
        stop.set()
        await running
    notes = (await report(simple))["notes"]
    await consume(simple, consumer_of(simple, **rule), order("paid", body={"eventId": "2"}))

    assert ["1 message of paid" in note for note in notes] == [True]
    assert (await report(simple))["notes"] == []


def test_a_rule_is_counted_for_a_bounded_number_of_types_that_senders_choose(simple):
    counts = RuleCounts(consumer_of(simple, "#", "paid", ids=ids.body("eventId")))

    for kind in [*(f"type-{number}" for number in range(500)), "paid"]:
        counts.add_message(order(kind), found=())

    missed = {stats.rule.partition("\t")[2]: stats.missed for stats in counts.stats()}
    assert len(missed) == 53
    assert (missed[""], missed["_other"], missed["paid"]) == (501, 450, 1)


async def test_one_of_several_new_workers_takes_over_the_counts(simple, monkeypatch):
    await consume(simple, consumer_of(simple), order("viewed"), order("viewed"))
    (ended,) = await simple.store.workers()
    monkeypatch.setattr(heartbeat, "_KEEP_ENDED", timedelta(0))

    async def is_replaced():
        names = [worker.name for worker in await simple.store.workers()]
        return len(names) == 3 and ended.name not in names

    stop = asyncio.Event()
    workers = [asyncio.create_task(consumer_of(simple).run(simple.broker, stop)) for _ in range(3)]
    try:
        await until(is_replaced)
    finally:
        stop.set()
        await asyncio.gather(*workers)

    assert await counts(simple) == {("ignored", "viewed"): 2}
    assert len((await report(simple))["notes"]) == 1


async def test_types_are_bounded_and_stay_text_everywhere(simple, caplog):
    prometheus = PrometheusExporter(dict, CollectorRegistry(), private=True)
    reader = InMemoryMetricReader()
    provider = MeterProvider([reader], shutdown_on_exit=False)
    observers = [
        EventMetrics(prometheus),
        EventMetrics(OpenTelemetryExporter(dict, provider)),
        LogObserver(),
    ]
    types = [MARKUP] * 5 + ["x" * 200, *(f"type-{number}" for number in range(51))]
    caplog.set_level(logging.INFO, "postroom")

    await consume(simple, consumer_of(simple, observers=observers), *map(order, types))

    expected = await counts(simple)
    escaped = '<b>[red]\\x1b[2J"\\n'
    assert len(expected) == 51
    assert (expected["ignored", escaped], expected["ignored", "_other"]) == (5, 3)
    assert max(len(kind) for _, kind in expected) == 120
    assert escaped in await screen(simple)
    logged = Counter()
    for line in (record.msg for record in caplog.records):
        if getattr(line, "event", None) == "skipped":
            logged[line.fields["reason"], line.fields["type"]] += line.fields["count"]
    assert logged == expected
    with prometheus.exporting():
        families = text_string_to_metric_families(prometheus.text().decode())
    assert expected == {
        (sample.labels["reason"], sample.labels["type"]): sample.value
        for family in families
        for sample in family.samples
        if sample.name == "postroom_skipped_total"
    }
    assert expected == {
        (point.attributes["reason"], point.attributes["type"]): point.value
        for metric in reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        if metric.name == "postroom.skipped"
        for point in metric.data.data_points
    }
    async with visiting(console_of(app_of(simple))) as visitor:
        pages = [(await visitor.get(path)).text for path in ("/workers", "/", "/doctor")]
    assert all(escaped in page for page in pages)
