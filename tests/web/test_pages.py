"""What the pages show."""

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock

import pytest

from postroom import Message, Postroom, Settings, SyncOutbox
from postroom.codecs import encode
from postroom.desk.desk import Desk
from postroom.errors import BrokerUnavailable, ListingUnavailable, StoreUnavailable
from postroom.operations import Selection
from postroom.operations.payloads import Payload
from postroom.operations.status import history, reader
from postroom.store import Failure, Kept
from postroom.store.outcome import Dead, Retry
from postroom.web import charts
from tests.operations.system import DAY
from tests.support.dead_letters import named, reject
from tests.support.protobuf import protobuf_class
from tests.support.workers import attempt_at, record
from tests.web.visitor import LISTS, console_of, keep, visiting

MARKUP = "\"'><x-bad onx=1>{{7*7}}</textarea>&lt;"


async def crawl(visitor):
    """Return every page that links lead to."""
    pages, pending = {}, {visitor.client.base_url.join(one) for one in LISTS}
    while pending:
        url = pending.pop()
        pages[url] = await visitor.get(url)
        pending |= {one.copy_with(fragment=None) for _, one in pages[url].links} - pages.keys()
    return list(pages.values())


async def test_every_link_works_and_no_page_changes_anything(system, visitor):
    await system.fill()
    await system.publish(Message(type="later", payload=b"{}", deliver_at=datetime.now(UTC) + DAY))
    before = system.dump()

    with system.locked("shop.db", "broker.db"):
        pages = await crawl(visitor)

    assert system.dump() == before
    actions = {one.response.url.params.get("action") for one in pages}
    assert actions == {None, "replay", "discard", "retry", "release", "discard_waiting"}
    assert {one.response.url.host for one in pages} == {"127.0.0.1"}


async def test_markup_in_every_field_stays_text(system, visitor):
    def marked(field):
        return f"{field}{MARKUP}"

    message = Message(
        id=marked("id"),
        type=marked("type"),
        key=marked("key"),
        topic=marked("topic"),
        content_type=marked("content"),
        headers={marked("name"): marked("value"), "correlation-id": marked("correlation")},
        payload=marked("payload").encode(),
    )
    error = f"{marked('Error')}\n{marked('traceback')}"
    keep(system, Kept(marked("consumer"), message, Dead(error, blocks=True), 1))
    keep(system, Kept("b", replace(message, id=marked("other")), Retry(delay=DAY, error=error), 2))
    keep(system, Kept("c", message, Dead(error, blocks=False), 1))
    await system.operations.discard_dead(Selection(consumer="c")).apply(actor=marked("actor"))
    system.sql("update postroom_outbox set id = ? where id = ?", "later", *await system.sent())
    system.sql(
        "update postroom_outbox set state = 'scheduled', due_at = 4e15, settled_at = null, "
        "type = ?, key = ?, route = ? where id = 'later'",
        *map(marked, ("type", "key", "route")),
    )

    pages = await crawl(visitor)
    for page in ("search", "dead", "held", "scheduled", "message", "preview", "progress"):
        for name in ("key", "route", "since", "page", "cause", "cursor", "id", "action"):
            response = await visitor.client.get(page, params={name: f"x{MARKUP}"})
            assert response.status_code < 500
            assert "<x-bad" not in response.text

    for page in pages:
        assert not [one for tag, one in page.elements if tag == "x-bad" or "onx" in one]
    shown = " ".join(one.text for one in pages)
    fields = "id type key topic content name value correlation payload Error traceback consumer"
    for field in (*fields.split(), "actor", "route"):
        assert marked(field) in shown


async def test_control_characters_and_binary_payloads_are_visible(system, visitor):
    message = Message(type="a\u202eb", key="bell\a", payload=b"\xff\x00")
    keep(system, Kept("billing", message, Dead("broken", blocks=False)))

    page = await visitor.get("message", id=message.id)

    assert r"a\u202eb" in page.text
    assert "Base64. /wA=" in page.text
    assert message.id in (await visitor.follow(page, r"bell\x07")).text


async def test_a_protobuf_payload_is_decoded(system, visitor):
    message = encode(protobuf_class("console.Paid", order_id=str)(order_id="o-1"))
    keep(system, Kept("billing", message, Dead("broken", blocks=False)))

    page = await visitor.get("message", id=message.id)

    assert '"order_id": "o-1"' in page.text


async def test_an_empty_system_says_so(visitor):
    expected = (
        "Healthy",
        "No messages",
        "No dead letters",
        "No blocked keys",
        "Nothing is scheduled",
        "No worker is recorded",
        "found nothing",
        "No consumers",
        "No changes yet",
    )
    for url, text in zip(LISTS, expected, strict=True):
        assert text in (await visitor.get(url)).text
    assert "Nothing matches" in (await visitor.get("dead", key="a")).text
    assert "past the end" in (await visitor.get("held", page=2)).text


async def test_the_overview_links_each_problem_to_its_messages(system, visitor):
    head, letter = await system.parked("a"), await system.dead_letter()

    page = await visitor.get("")

    assert "Degraded" in page.text
    assert "Dead letters 2 Blocked keys 1" in page.text
    assert "Outbox 1 Broker 0 Inbox 0" in page.text
    assert (await visitor.get(page.link_of("Route parcels: 1 dead"))).picks == [f"parcels={head}"]
    assert letter in (await visitor.get(page.link_of("Group billing: 1 dead letter"))).text
    assert page.link_of("key a is blocked").params["id"] == head
    unsent = await visitor.get(page.link_of("1 unsent and no relay alive"))
    assert "route parcels held" in unsent.text
    assert head not in unsent.text


async def test_the_tiles_count_the_outbox_of_a_consumers_own_database(system):
    billing = await named(system, "billing", "billing.db")
    message = Message(type="paid", payload=b"{}")
    with billing.begin() as connection:
        SyncOutbox(billing.store).put(connection, message)
        connection.execute("update postroom_outbox set state = 'dead', settled_at = created_at")

    async with visiting(console_of(system.postroom, billing)) as visitor:
        page = await visitor.get("")
        listed = await visitor.get(page.link_of("The database of billing: route default: 1 dead"))

    assert "Dead letters 1" in page.text
    assert message.id in listed.text


async def test_a_key_that_waits_for_its_first_retry_is_named_beside_its_tile(system, visitor):
    message = Message(type="order", key="a", payload=b"{}")
    keep(system, Kept("billing", message, Retry(delay=DAY, error="later"), 1))
    await record(system.postroom.store, attempt_at(datetime.now(UTC), message), consumer="billing")

    page = await visitor.get("")

    assert "Healthy Nothing needs action yet. 1 blocked key will be retried." in page.text
    assert "Blocked keys 1" in page.text


async def test_a_backlog_that_cannot_be_listed_is_not_called_healthy(system, visitor, monkeypatch):
    refusing = AsyncMock(side_effect=ListingUnavailable("the account may not list queues"))
    monkeypatch.setattr(system.postroom.broker, "queues", refusing)

    overview, doctor = await visitor.get(""), await visitor.get("doctor")

    assert "Partly checked" in overview.text
    for page in (overview, doctor):
        assert "may not list queues" in page.text
        assert "Healthy" not in page.text
        assert "No problems" not in page.text


async def test_spaces_around_a_filter_count_only_if_they_match(system, visitor):
    head, spaced = await system.parked("a"), await system.parked("b ")
    await system.parked("b")

    for url in ("search", "dead", "held"):
        for name, value in {"key": "a ", "route": " parcels", "type": "parcel\t"}.items():
            assert head in (await visitor.get(url, **{name: value})).response.text
        assert spaced in (await visitor.get(url, key="b ")).response.text
    assert "Key a" in (await visitor.get("search", id=f"{head} ")).text


async def test_the_search_box_takes_a_key_or_an_id(system, visitor):
    head = await system.parked("a")
    keep(system, Kept("billing", Message(id="foreign/7", type="t", payload=b"")))

    for typed, url in {
        " a ": "/search?key=a",
        head.upper(): f"/message?id={head.upper()}",
        "foreign/7": "/message?id=foreign%2F7",
        "unknown": "/search?key=unknown",
    }.items():
        assert (await visitor.get("search", q=typed)).response.url.raw_path.decode() == url
    assert "Held behind it" in (await visitor.get("search", id=head)).text
    assert "No message x " in (await visitor.get("message", id="x", status=404)).text


async def test_filters_and_pages(system, visitor):
    ids = [*await system.dead(51), *await system.dead(type="other")]

    for url, following in (("dead", "Next"), ("search", "Older")):
        first = await visitor.get(url, type="order", since="1h")
        second = await visitor.follow(first, following)
        assert [one for one in ids if one in first.text] == ids[1:51]
        assert [one for one in ids if one in second.text] == ids[:1]
        assert "Nothing matches" in (await visitor.get(url, until="2020-01-01")).text


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("search?since=yesterday", "neither a duration nor a date"),
        ("search?since=1h&until=2h", "later than until"),
        ("search?until=0001-01-01T00:00%2B05:00", "between 1970"),
        ("search?state=lost", "must be one of"),
        ("search?cursor=1.2.3", "not a cursor"),
        ("dead?key=%00", "NUL"),
        ("held?page=0", "must be a number"),
        ("audit?page=99999999999999999999", "must be a number"),
        ("preview?action=discard&keys=a", "no filter 'keys'"),
        ("preview?action=delete", "must be one of"),
        ("preview?action=replay&pick=x", "ROUTE=ID"),
        ("preview?action=discard&picked=1", "select at least one"),
    ],
)
async def test_an_invalid_parameter_is_explained(visitor, url, problem):
    assert problem in (await visitor.get(url, status=400)).text


async def test_a_database_that_is_down_is_explained(system, visitor, monkeypatch):
    async def down(*_, **__):
        raise StoreUnavailable("cannot connect to postgresql://app:hunter2@db/shop")

    for name in ("quick_stats", "search"):
        monkeypatch.setattr(system.postroom.store, name, down)

    overview, search = await visitor.get(""), await visitor.get("search", status=503)

    assert "Unhealthy Cannot read the database" in overview.text
    assert "The database cannot be used" in search.text
    assert "hunter2" not in overview.text + search.text


async def test_a_consumers_database_that_hangs_is_not_shown_as_empty(system, monkeypatch):
    billing = await named(system, "billing", "billing.db")
    monkeypatch.setattr(history, "_REUSE", 0)
    monkeypatch.setattr(history, "_SHORT_WAIT", 60)
    console = console_of(system.postroom, billing)
    async with visiting(console) as visitor:
        assert "leave out" not in (await visitor.get("")).text
        monkeypatch.setattr(billing.store, "quick_stats", asyncio.Event().wait)
        monkeypatch.setattr(reader, "_DATABASE_TIMEOUT", 0.01)
        reading = console._targets.history._reader._readings[system.postroom, "billing"]
        reading._last = (reading._last[0] - 11, reading._last[1])  # eleven seconds later
        page = await visitor.get("")
    await console._targets.close()

    assert "Unhealthy" in page.text
    assert "figures and charts leave out the database of billing" in page.text
    assert "billing its database cannot be read" in page.text


async def test_a_slow_reading_does_not_delay_the_overview(system, monkeypatch):
    monkeypatch.setattr(history, "_REUSE", 0)
    monkeypatch.setattr(history, "_STALE", 600)
    console = console_of(system.postroom)
    async with visiting(console) as visitor:
        await visitor.get("")
        monkeypatch.setattr(system.postroom.store, "quick_stats", asyncio.Event().wait)
        assert "Healthy" in (await visitor.get("")).text
    await console._targets.close()


async def test_a_consumers_row_counts_its_dead_letters_in_the_broker(system, visitor):
    system.stored(Dead("broken", blocks=False))
    await system.dead_letter()

    assert "billing no heartbeat 0 0 0 0 0 2" in (await visitor.get("")).text


async def test_a_consumers_row_finds_the_group_of_a_named_outbox(system):
    system.stored(Dead("broken", blocks=False))
    await reject(system.postroom.broker, "bill", 1, group="billing@acme")
    system.postroom.name = "acme"

    async with visiting(console_of(system.postroom)) as visitor:
        assert "billing no heartbeat 0 0 0 0 0 2" in (await visitor.get("")).text


def test_json_is_indented_without_changing_it():
    usual = {"a": [1, {"b": 'x,"]:é'}, [], {}], "c": None}
    exact = Payload(b'{"n":12345678901234567890.10,"n":[ ]}', "application/json")

    assert exact.readable() == '{\n  "n": 12345678901234567890.10,\n  "n": []\n}'
    assert Payload(json.dumps(usual).encode(), "application/json").readable() == json.dumps(
        usual, indent=2, ensure_ascii=False
    )


async def test_missing_tables_are_explained(tmp_path):
    (tmp_path / "empty.db").touch()
    settings = Settings(store=f"sqlite:///{tmp_path}/empty.db", broker="memory:")
    async with Postroom(settings) as postroom, visiting(console_of(postroom)) as visitor:
        assert "postroom init" in (await visitor.get("dead", status=503)).text


async def masked(message, user):
    return replace(message, payload=json.dumps({"for": user.name}).encode(), headers={})


@pytest.mark.parametrize(
    ("redact", "shown", "has_headers"),
    [
        (masked, '"for": "alice"', False),
        (lambda *_: "<hidden>", "<hidden>", True),
        (lambda *_: None, "redact failed", False),
        (lambda *_: 1 / 0, "redact failed", False),
    ],
)
async def test_payloads_are_redacted(system, redact, shown, has_headers):
    payload = b'{"card": "card-number"}'.ljust(2000)
    (dead,) = await system.dead(payload=payload, headers={"tenant": "header-value"})

    async with visiting(console_of(system.postroom, redact=redact)) as visitor:
        page, others = await visitor.get("message", id=dead), await crawl(visitor)

    assert shown in page.text
    assert ("header-value" in page.text) == has_headers
    assert not [one for one in others if "card-number" in one.response.text]


def test_a_chart_scales_its_lines_and_leaves_gaps():
    now = datetime.now(UTC)
    values = {600: 0, 570: 20, 0: 12}
    samples = {now - timedelta(seconds=age): {"a": value} for age, value in values.items()}

    axis = charts.time_axis(samples)
    chart, shorter = (
        charts.chart("A", series, {"a": "A"}, axis=axis, text=str, round_up=charts.round_count)
        for series in (samples, {now - timedelta(seconds=30): {"a": 5}})
    )

    assert (chart.minutes, chart.top) == (10, "20.0")
    assert chart.lines[0].path == "M0 100.0h0L30 0.0M600 40.0h0"
    assert (shorter.minutes, shorter.lines[0].path) == (10, "M570 0.0h0")


async def test_a_consumers_row_has_its_backlog_in_the_broker(system, visitor):
    system.stored()
    await system.dead_letter()
    await system.publish(*(Message(type="bill", payload=b"{}") for _ in range(8)))

    assert "billing no heartbeat 8 1 0 0 0 1" in (await visitor.get("")).text


@pytest.mark.parametrize(
    ("down", "expected"),
    [(None, ["2", "1", "0"]), ("broker", ["≥ 1", "1", "0"]), ("store", ["unknown"] * 3)],
)
async def test_what_cannot_be_read_is_not_counted_as_zero(
    system, visitor, monkeypatch, down, expected
):
    await system.parked("a")
    await system.dead_letter()
    system.stored()
    if down == "broker":
        failing = AsyncMock(side_effect=BrokerUnavailable("refused"))
        monkeypatch.setattr(system.postroom.broker, "queues", failing)
    elif down == "store":
        failing = AsyncMock(side_effect=StoreUnavailable("refused"))
        monkeypatch.setattr(system.postroom.store, "quick_stats", failing)

    counts, overview = (await visitor.client.get("counts")).json(), await visitor.get("")

    assert [counts[page] for page in ("dead", "held", "scheduled")] == expected
    for text in ("Backlog ≥ 2", "Broker unknown", "billing no heartbeat unknown 1 0 0 0 unknown"):
        assert (text in overview.text) == (down == "broker")


async def test_a_message_starts_with_its_key(system, visitor):
    head = await system.parked("order-7")

    assert f"parcel Key order-7 {head}" in (await visitor.get("message", id=head)).text


async def test_the_audit_log_explains_a_reprocessing_and_shortens_its_ids(system, visitor):
    detail = json.dumps({"ids": [f"id-{number}" for number in range(1000)]})
    await Desk(system.postroom.store).record("reprocess", detail=detail, count=1000)

    page = await visitor.get("audit")

    assert "reprocess effects are repeated 1,000 id-0 id-1 id-2 and 997 more id-3" in page.text
    assert "id-199 postroom audit --json also has the last 800" in page.text


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ({"redact": masked}, "ValueError: (redacted)"),
        ({"redact_error": lambda text, user: text.replace("swordfish", user.name)}, "alice at"),
    ],
)
async def test_errors_are_redacted_on_every_page(system, options, shown):
    error = 'ValueError: swordfish at amqp://a:hunter2@h\nswordfish\n  File "a.py", line 1, in pay'
    for key, outcome in {"a": Dead(error, blocks=True), "b": Retry(DAY, error)}.items():
        head, behind = (Message(type="order", key=key, payload=b"{}") for _ in range(2))
        keep(system, Kept("billing", head, outcome, 2), Kept("billing", behind))
    now = datetime.now(UTC)
    dropped = Failure(message_id="gone", route="default", at=now, outcome="dropped", error=error)
    await system.postroom.store.record_failures([dropped])

    async with visiting(console_of(system.postroom, **options)) as visitor:
        pages = [*await crawl(visitor), await visitor.get("message", id="gone", status=404)]

    for page in pages:
        assert "swordfish" not in page.response.text, page.response.url
        assert "hunter2" not in page.response.text, page.response.url
    paths = {page.response.url.path for page in pages if shown in page.text}
    assert paths == {"/", "/dead", "/held", "/message", "/preview", "/doctor"}
    assert any("line 1, in pay" in page.text for page in pages)


async def test_a_long_search_can_be_continued_or_completed(system, visitor, monkeypatch):
    monkeypatch.setattr("postroom.operations.search_scan._STEP", 2)
    monkeypatch.setattr("postroom.operations.search._QUICK_SECONDS", 0)
    messages = [Message(type=name, payload=b"{}") for name in ("rare", "a", "b")]
    await system.publish(*messages)

    first = await visitor.get("search?type=rare")

    assert "Nothing found so far" in first.text
    for label in ("Continue the search", "Search all rows"):
        page = await visitor.get(dict(first.links)[label])
        assert any(messages[0].id in str(url) for _, url in page.links)
        assert "searched back to" not in page.text
