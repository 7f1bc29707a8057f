"""Another producer's message gets its id, type, key and version from rules and classes."""

import gzip
import json
from dataclasses import dataclass, replace
from datetime import timedelta
from types import SimpleNamespace
from uuid import UUID

import msgspec
import pydantic
import pytest

from postroom import (
    IgnoreStale,
    Message,
    ParkGaps,
    Postroom,
    Query,
    RetryAfter,
    Route,
    Settings,
    Source,
    events,
    ids,
    message,
)
from postroom._internal.patterns import matches_pattern
from postroom.broker import Sample
from postroom.brokers.kafka.mapping import with_timestamp
from postroom.codecs.decoding import TEXT_FIELDS
from postroom.consumer import Result
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import identity_error
from postroom.consumer.receiving.ordering import slot_of
from postroom.desk.desk import Desk
from postroom.errors import SettingsError, Undecodable, UnknownType
from postroom.message import new_id_text
from postroom.operations import Operations, Selection
from postroom.policies.route import Routes
from postroom.testing.delivering import deliver
from postroom.testing.handler_check import check_handler_async
from tests.consumer.conftest import SHORT, numbers
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.foreign_messages import DEAD, MODES, bare_consumer, until, warnings

RULES = {"ids": ids.body("eventId"), "type_from": ids.header("kind")}
KEYED = {"key_from": ids.body("orderNumber"), "version_from": ids.body("step")}


@message("created", key="order_number", version="step")
class Created(msgspec.Struct, rename="camel"):
    order_number: str
    step: int
    total: int = 0


@message("cancelled", key="order_number", version="step")
class Cancelled(msgspec.Struct, rename="camel"):
    order_number: str
    step: int


def foreign(kind, order, step, **fields):
    body = {"eventId": f"{order}-{step}", "orderNumber": order, "step": step, **fields}
    payload = json.dumps(body).encode()
    return Message(id="", type="orders", topic="orders", payload=payload, headers={"kind": kind})


def consumer_of(billing, **options):
    consumer = bare_consumer(billing, **options)

    @consumer.on(Created, Cancelled)
    def record(event, context):
        row = "billing", event.order_number, event.step
        context.connection.execute("insert into effect values (?, ?, ?)", row)
        billing.invoke(event, context)

    return consumer


def identify(consumer, received, warn=lambda *_: None, **fields):
    return Identifier(consumer, warn).of_sample(Sample(message=received, **fields))


@pytest.mark.parametrize("batch", [1, 10])
@pytest.mark.parametrize("mode", MODES)
async def test_a_declared_key_keeps_its_order_through_a_retry(simple, mode, batch):
    def fail_once(event, context):
        if isinstance(event, Created) and context.attempt == 1:
            raise ConnectionRefusedError

    simple.invoke = fail_once
    created = foreign("created", "a", 1)
    await simple.publish(created, created, foreign("cancelled", "a", 2))
    consumer = consumer_of(simple, mode=mode, batch=batch, errors={OSError: "retry"}, **RULES)

    await simple.consume(consumer, until=until(simple, events.Committed, 2))

    assert simple.effects() == [("a", 1), ("a", 2)]
    assert warnings(simple) == []


async def test_a_key_that_the_broker_does_not_know_still_runs_out_of_attempts(simple):
    simple.invoke = lambda event, _: 1 / (event.step - 1)
    await simple.publish(foreign("created", "a", 1), foreign("cancelled", "a", 2))

    await simple.consume(consumer_of(simple, mode="broker", **RULES), until=simple.done(1))

    assert simple.count(events.HandlerFailed) == SHORT.max_attempts - 1
    assert len(await simple.broker.dead_letters("billing")) == 1
    assert simple.effects() == [("a", 2)]


@pytest.mark.parametrize(("rule", "steps"), [(IgnoreStale(), [2]), (ParkGaps(), [1, 2])])
async def test_a_declared_version_is_checked(simple, rule, steps):
    await simple.publish(foreign("cancelled", "a", 2), foreign("created", "a", 1))

    await simple.consume(
        consumer_of(simple, versions=rule, **RULES),
        until=lambda: simple.count(events.Committed) + simple.count(events.Duplicate) == 2,
    )

    assert simple.effects() == [("a", step) for step in steps]


async def test_the_declared_key_replaces_another_producers_key(simple):
    simple.invoke = lambda event, _: 1 / event.total
    sent = [foreign("created", "a", 1), foreign("cancelled", "a", 2)]
    await simple.publish(*(replace(one, key=f"random-{n}") for n, one in enumerate(sent)))

    await simple.consume(
        consumer_of(simple, errors={Exception: "dead"}, on_dead="park", **RULES),
        until=simple.done(2),
    )

    rows = await simple.store.find(Query(key="a"), limit=9)
    assert [(row.message.version, row.attempts) for row in rows] == [(1, 1), (2, 0)]


async def test_a_declared_version_is_counted_under_the_declared_key(simple):
    sent = [foreign("created", "a", 2), foreign("created", "b", 1), foreign("created", "a", 1)]
    await simple.publish(*(replace(one, key="ann") for one in sent))

    await simple.consume(consumer_of(simple, versions=IgnoreStale(), **RULES), until=simple.done(3))

    assert sorted(simple.effects()) == [("a", 2), ("b", 1)]
    assert not warnings(simple)


async def test_the_producers_key_stays_if_a_handler_has_no_other(simple):
    await simple.publish(*(replace(foreign("created", order, 1), key="ann") for order in "ab"))
    consumer = consumer_of(simple, versions=IgnoreStale(), **RULES)
    consumer.on("deleted")(lambda _: None)

    await simple.consume(consumer, until=simple.done(2))

    assert simple.effects() == [("a", 1), ("b", 1)]
    [warning] = warnings(simple)
    assert "a key other than its field 'order_number'" in warning


async def test_a_message_whose_key_cannot_be_read_is_not_handled_without_it(simple):
    @message("created", key="shop")
    class Derived(msgspec.Struct, rename="camel"):
        order_number: str

        @property
        def shop(self):
            return self.order_number.split("/")[1]

    consumer = bare_consumer(simple, **RULES)
    consumer.on(Derived)(lambda _: None)

    results = await deliver(consumer, foreign("created", "a", 1), foreign("created", "a/1", 2))

    assert results == [Result.DEAD, Result.DONE]


async def test_the_only_handler_of_a_topic_gets_no_event_whose_envelope_names_another(simple):
    consumer = bare_consumer(simple, ids=RULES["ids"])
    handled = []
    consumer.on(Created, topic="orders")(handled.append)
    consumer.on("urn:Cancelled", into=Cancelled)(handled.append)
    kinds = {"urn:Created": 1, "urn:Cancelled": 2}
    sent = (
        replace(foreign("", "a", n), headers={"MT-MessageType": urn}) for urn, n in kinds.items()
    )

    await deliver(consumer, *sent)

    assert handled == [Created("a", 1), Cancelled("a", 2)]


def test_versions_refuses_classes_with_different_key_fields(simple):
    @message("renamed", key="customer", version="step")
    class Renamed(msgspec.Struct):
        customer: str
        step: int

    def check(**options):
        consumer = consumer_of(simple, **options)
        consumer.on(Renamed)(lambda _: None)
        consumer.check()

    for rule in (IgnoreStale(), ParkGaps()):
        with pytest.raises(SettingsError, match=r"'order_number' in .* and 'customer' in renamed"):
            check(versions=rule)
    check()
    check(versions=IgnoreStale(), key_from=lambda delivery: delivery.message.key)


async def test_an_undecodable_message_parks_its_declared_key(simple):
    await simple.publish(foreign("created", "a", 1, total="?"), foreign("cancelled", "a", 2))

    await simple.consume(consumer_of(simple, on_dead="park", **RULES), until=simple.done(2))

    assert simple.effects() == []
    rows = await simple.store.find(Query(key="a"), limit=9)
    assert [row.message.id for row in rows] == ["a-1", "a-2"]


@pytest.mark.soak_except("direct", "mistake0", "mistake3")
@pytest.mark.parametrize("mode", ["direct", "store-first"])
@pytest.mark.parametrize(
    ("mistake", "named"),
    [
        ({"ids": ids.own}, "set `ids`"),
        ({"ids": ids.body("eventID")}, "by ids.body('eventID')"),
        ({"ids": ids.own, "type_from": ids.header("knid")}, "correct `type_from`"),
        ({"key_from": lambda delivery: delivery.message.headers["order"]}, "correct `key_from`"),
        ({"version_from": ids.body("orderNumber")}, "correct `version_from`"),
    ],
)
async def test_a_replay_after_the_fix_takes_effect_once_and_in_order(simple, mode, mistake, named):
    sent = [foreign("created", "a", step) for step in (1, 1, 2, 3, 2, 4, 5, 6)]
    await simple.publish(*sent)
    wrong = consumer_of(simple, mode=mode, **RULES | mistake)
    await simple.consume(wrong, until=simple.done(len(sent)))
    dead = await simple.store.find(DEAD, limit=99)
    assert {row.message.payload for row in dead} == {original.payload for original in sent}
    assert all(named in row.error for row in dead)

    await Desk(simple.store).replay(DEAD)
    await simple.publish(sent[0], foreign("cancelled", "a", 7))
    await simple.consume(
        consumer_of(simple, mode=mode, **RULES),
        until=lambda: simple.count(events.Committed) >= 7 and not simple.stored(),
    )

    assert simple.effects() == [("a", step) for step in range(1, 8)]


@pytest.mark.soak
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_two_workers_identify_several_pages_of_replayed_messages_in_order(server):
    async with postgresql_billing("async asyncpg", server) as billing:
        sent = []
        for number in range(70):
            body = json.dumps({"who": "ab"[number % 2], "customer": "any", "number": number})
            kind = "shop.order-placed"
            sent += [Message(id="", type=kind, topic=kind, payload=body.encode())] * 2
        await billing.publish(*sent)
        await billing.consume(billing.consumer(mode="store-first"), until=billing.done(len(sent)))
        await Desk(billing.store).replay(DEAD)
        rules = {"ids": ids.body("number"), "key_from": ids.body("who"), "lease": 1.5}

        await billing.consume(
            *(billing.consumer(mode="direct", **rules) for _ in range(2)),
            until=lambda: billing.count(events.Committed) >= 70 and not billing.stored(),
        )

        by_key = sorted(numbers(billing.effects(), "any"), key=lambda number: number % 2)
        assert by_key == [*range(0, 70, 2), *range(1, 70, 2)]


@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_an_operator_finds_a_dead_letter_by_its_id_type_and_key(simple, mode):
    consumer = consumer_of(simple, mode=mode, **RULES)
    await simple.publish(*(foreign("created", order, 1, total="?") for order in "ab"))
    await simple.consume(consumer, until=until(simple, events.DeadLettered, 2))
    operations = Operations(Postroom(Settings(), store=simple.store, broker=simple.broker))

    selection = Selection(consumer="billing", ids=["a-1"], type="created", key="a")
    listed = await operations.dead_letters(selection, consumers=[consumer])

    assert [dead.message.id for dead in listed.messages] == ["a-1"]


async def test_a_start_identifies_dead_letters_which_then_park_their_keys(simple):
    await simple.publish(foreign("created", "a", 1))
    wrong = consumer_of(simple, on_dead="park", type_from=ids.header("knid"))
    await simple.consume(wrong, until=simple.done(1))
    await simple.publish(foreign("cancelled", "a", 2))
    fixed = consumer_of(simple, on_dead="park", **RULES)

    await simple.consume(fixed, until=simple.done(2))
    assert await Desk(simple.store).replay(Query(ids=["a-1"], key="a", type="created")) == 1
    await simple.consume(fixed, until=until(simple, events.Committed, 2))

    assert simple.effects() == [("a", 1), ("a", 2)]


async def test_messages_without_ids_or_keys_die_in_arrival_order(simple):
    consumer = bare_consumer(simple, source=Source())
    consumer.on("orders")(lambda _: None)

    slots = {slot_of(identify(consumer, foreign("created", "a", step))) for step in (1, 2)}

    assert len(slots) == 1


async def test_different_dead_letters_that_get_one_id_are_reported_and_kept(simple):
    await simple.publish(foreign("created", "a", 1), foreign("cancelled", "a", 2))
    await simple.consume(
        consumer_of(simple, on_dead="continue", **RULES | {"ids": ids.own}), until=simple.done(2)
    )
    wrong = consumer_of(simple, on_dead="continue", **RULES | {"ids": ids.body("orderNumber")})
    operations = Operations(Postroom(Settings(), store=simple.store, broker=simple.broker))

    rehearsal = await operations.rehearse(consumers=[wrong])
    await Desk(simple.store).replay(Query(type="cancelled"))
    await simple.consume(wrong, until=until(simple, events.DeadLettered, 3))

    assert [row.result for row in rehearsal.types] == ["id_conflict", "ok"]
    [dead] = await simple.store.find(Query(type="cancelled"), limit=9)
    assert "the id of a different message" in dead.error


async def test_a_forgotten_type_rule_does_not_ignore_the_whole_topic(simple):
    consumer = consumer_of(simple, ids=RULES["ids"], errors={UnknownType: "ignore"})

    assert await deliver(consumer, foreign("created", "a", 1)) == [Result.DEAD]


async def test_ignoring_everything_is_reported_and_leaves_no_id_or_version(simple):
    consumer = consumer_of(
        simple, errors={UnknownType: "ignore"}, versions=IgnoreStale(), **RULES | KEYED
    )

    await deliver(consumer, *(foreign("Created", "a", step) for step in range(20)))
    await deliver(consumer, foreign("created", "a", 1))

    assert "were all ignored" in warnings(simple)[0]
    assert simple.effects() == [("a", 1)]


async def test_an_ignored_type_without_an_id_leaves_no_gap(simple):
    options = {"errors": {UnknownType: "ignore"}, "versions": ParkGaps()}
    sent = foreign("viewed", "a", 1, eventId=None), foreign("created", "a", 2)

    await deliver(consumer_of(simple, **options | RULES | KEYED), *sent)

    assert simple.effects() == [("a", 2)]


async def test_rules_that_find_no_key_or_version_are_reported(simple):
    consumer = bare_consumer(simple, version_from=ids.body("stpe"), **RULES)
    consumer.on("created", into=dict)(lambda _: None)
    received = replace(foreign("created", "a", 1), content_type="order_created")

    assert await deliver(consumer, received) == [Result.DONE]
    assert [text.partition(",")[0] for text in warnings(simple)] == [
        "created has no version",
        "created has no key",
    ]


@pytest.mark.parametrize("header", ["kind", "knid"])
async def test_the_fields_of_a_sensitive_stream_entry_are_hidden(simple, header):
    @message("reset", sensitive=True)
    class Reset(msgspec.Struct):
        token: str

    consumer = bare_consumer(simple, type_from=ids.header(header))
    consumer.on(Reset)(lambda _: None)
    fields = {"kind": "reset", "token": "secret"}
    entry = replace(foreign("", "secret", 1), headers=fields, content_type=TEXT_FIELDS)

    assert "secret" not in repr(identify(consumer, entry).message)


async def test_a_tombstone_is_ignored_although_the_rules_read_the_body(simple):
    consumer = consumer_of(simple, errors={Undecodable: "ignore"}, **RULES)
    tombstone = Message(id="", type="orders", key="a", payload=b"")

    assert await deliver(consumer, tombstone) == [Result.DONE]


async def test_a_version_below_the_first_is_reported(simple):
    await deliver(consumer_of(simple, versions=ParkGaps(), **RULES), foreign("created", "a", 0))

    assert "has a version below 1" in warnings(simple)[0]


async def test_a_replay_without_the_fix_of_its_type_dies_again(simple):
    wrong = RULES | {"type_from": ids.header("knid")}
    await simple.publish(foreign("created", "a", 1))
    await simple.consume(consumer_of(simple, **wrong), until=simple.done(1))

    await Desk(simple.store).replay(DEAD)
    await simple.consume(consumer_of(simple, **wrong), until=until(simple, events.DeadLettered, 2))

    [dead] = await simple.store.find(DEAD, limit=9)
    assert "correct `type_from`" in dead.error


async def test_messages_that_waited_for_a_type_rule_run_in_order_before_new_ones(simple):
    await simple.publish(*(foreign("created", "a", step) for step in range(1, 9)))
    await simple.consume(consumer_of(simple, ids=RULES["ids"]), until=simple.done(8))
    failure = next(event for event in simple.events if isinstance(event, events.HandlerFailed))
    assert "set `type_from`" in failure.error
    assert "its key is unknown" in warnings(simple)[0]

    await simple.publish(foreign("cancelled", "a", 9))
    await simple.consume(consumer_of(simple, **RULES), until=until(simple, events.Committed, 9))

    assert simple.effects() == [("a", step) for step in range(1, 10)]


@pytest.mark.parametrize("mode", MODES)
async def test_other_types_are_ignored_even_without_an_id(simple, mode):
    await simple.publish(foreign("viewed", "a", 1, eventId=None), foreign("created", "a", 2))
    consumer = consumer_of(simple, mode=mode, errors={UnknownType: "ignore"}, **RULES)

    await simple.consume(consumer, until=until(simple, events.Committed, 1))

    assert simple.effects() == [("a", 2)]
    assert simple.count(events.DeadLettered) == 0
    assert warnings(simple) == []


@pytest.mark.parametrize(
    ("errors", "failures", "steps", "dead"),
    [
        ({LookupError: "retry"}, 2, [1, 2], 0),
        ({LookupError: "retry"}, 3, [2], 1),
        ({LookupError: "pause"}, 5, [1, 2], 0),
        ({LookupError: "ignore"}, 1, [2], 0),
        ({Exception: "ignore"}, 1, [2], 1),
    ],
)
async def test_a_rules_exception_follows_errors(simple, errors, failures, steps, dead):
    remaining = [KeyError()] * failures

    def flaky(delivery):
        if remaining:
            raise remaining.pop()
        return RULES["ids"](delivery)

    await simple.publish(foreign("created", "a", 1), foreign("cancelled", "a", 2))
    consumer = consumer_of(
        simple, errors=errors, on_dead="continue", probe=SHORT.backoff, **RULES | {"ids": flaky}
    )

    await simple.consume(consumer, until=simple.done(2))

    assert simple.effects() == [("a", step) for step in steps]
    assert simple.count(events.DeadLettered) == dead
    is_dropped = errors == {LookupError: "ignore"}
    assert any("was dropped" in warning for warning in warnings(simple)) == is_dropped


async def test_messages_that_a_rules_exception_drops_are_counted(simple):
    options = RULES | {"ids": lambda _: {}["id"], "errors": {KeyError: "ignore"}}

    await deliver(consumer_of(simple, **options), *(foreign("created", "a", n) for n in range(12)))

    dropped = [warning for warning in warnings(simple) if "raised KeyError" in warning]
    assert ["(1 so far)" in dropped[0], "(10 so far)" in dropped[1], len(dropped)] == [
        True,
        True,
        2,
    ]


async def test_the_only_handler_of_a_topic_gets_no_other_type(simple):
    consumer = bare_consumer(simple, **RULES)
    handled = []
    consumer.on(Created, topic="orders")(handled.append)
    untyped = replace(foreign("delete", "b", 1), headers={})

    results = await deliver(consumer, foreign("delete", "a", 1), untyped)

    assert (results, handled) == ([Result.STORED, Result.DEAD], [])


async def test_the_parts_of_a_split_record_are_told_apart_by_their_positions(simple):
    await simple.publish(*(replace(foreign("created", "a", n), id="ours") for n in (1, 2, 3)))

    await simple.consume(consumer_of(simple, **RULES | {"ids": ids.position}), until=simple.done(3))

    assert len(simple.effects()) == 3


@pytest.mark.parametrize("is_put", [False, True])
async def test_positions_as_ids_get_one_warning_once_the_producer_has_an_outbox(simple, is_put):
    sent = [foreign("created", "a", number) for number in (1, 2)]
    await simple.publish(*(replace(each, id=new_id_text() if is_put else "7") for each in sent))

    await simple.consume(consumer_of(simple, **RULES | {"ids": ids.position}), until=simple.done(2))

    assert sum("`ids.position` ignores" in problem for problem in warnings(simple)) == is_put


async def test_the_handler_check_takes_a_foreign_message(simple):
    await check_handler_async(consumer_of(simple, **RULES), foreign("created", "a", 1))

    assert simple.effects() == [("a", 1)]


@pytest.mark.parametrize(
    ("rule", "payload", "expected"),
    [
        (ids.body("a.b.1"), b'{"a": {"b": [0, 7]}}', "7"),
        (ids.body("a.b"), b'{"a.b": "dotted"}', "dotted"),
        (ids.body("a"), b'{"a": 0}', "0"),
        (ids.body("a"), b'{"a": 123456789012345678901234567890}', "123456789012345678901234567890"),
        (ids.body("a"), b'{"a": 1700000000.123456789}', "1700000000.123456789"),
        (ids.body("a"), gzip.compress('{"a": "é"}'.encode("utf-16"), mtime=0), "é"),
        (ids.body("a.b"), b'{"a": "text"}', None),
        (ids.body("a"), b"", None),
        (ids.header("absent"), b"", None),
        (ids.topic(-1), b"", "42"),
        (ids.topic(5), b"", None),
        (ids.joined(ids.topic(0), ids.body("a")), b'{"a": "x:y"}', "order:x:y:5.3"),
        (ids.joined(ids.topic(0), ids.body("a")), b"{}", None),
        (lambda _: UUID(int=1), b"", "00000000-0000-0000-0000-000000000001"),
    ],
)
async def test_what_a_rule_finds(simple, rule, payload, expected):
    received = Message(id="own", type="t", topic="order.paid.42", payload=payload)

    delivery = identify(consumer_of(simple, key_from=rule), received)

    assert (delivery.message.key, identity_error(delivery)) == (expected, None)


@pytest.mark.parametrize(
    ("payload", "reason"),
    [(b"<order/>", "not JSON"), (b'{"a": {}}', "a is a dict"), (b"[" * 99_999, "not JSON")],
    ids=["xml", "object", "nested"],
)
async def test_a_body_that_a_rule_cannot_read_names_the_cause(simple, payload, reason):
    received = Message(id="", type="t", payload=payload)

    error = identity_error(identify(consumer_of(simple, ids=ids.body("a")), received))

    assert reason in error.reason


async def test_a_class_declares_its_key_and_sensitivity_also_through_into(simple):
    @message("reset", key="user_id", sensitive=True)
    class Reset(pydantic.BaseModel):
        user_id: UUID = pydantic.Field(alias="UserId")

    consumer = bare_consumer(simple, ids=lambda delivery: int(delivery.message.payload))
    consumer.on("Auth.Reset", into=Reset)(print)
    payload = json.dumps({"UserId": "A" * 32, "token": "secret"}).encode()

    delivery = identify(consumer, Message(type="Auth.Reset", payload=payload))

    assert delivery.message.key == str(UUID("a" * 32))
    assert "secret" not in repr(delivery.message) + identity_error(delivery).reason


async def test_a_declared_field_that_the_class_lacks_is_named_in_the_dead_letter(simple):
    @message("created", key="number")
    @dataclass
    class Partial:
        step: int

    consumer = bare_consumer(simple, **RULES)
    consumer.on(Partial)(lambda _: None)

    assert await deliver(consumer, foreign("created", "a", 1)) == [Result.DEAD]
    [dead] = await simple.store.find(DEAD, limit=9)
    assert "the field 'number'" in dead.error


@pytest.mark.parametrize(
    ("broker_keys", "is_partitioned", "count"),
    [([None], True, 1), ([None], False, 0), (["x", "x"], True, 0), (["x", "y", "z"], True, 1)],
)
async def test_a_key_across_partitions_is_reported(simple, broker_keys, is_partitioned, count):
    problems = []
    consumer = consumer_of(simple, key_from=ids.body("orderNumber"), **RULES)
    identifier = Identifier(consumer, lambda problem, _: problems.append(problem))

    for key in broker_keys:
        received = replace(foreign("created", "a", 1), key=key)
        identifier.of_sample(Sample(message=received, is_partitioned=is_partitioned))

    assert ["does not partition by" in problem for problem in problems] == [True] * count


async def test_no_handler_starts_for_a_revoked_delivery(simple):
    released = []

    async def release():
        released.append(True)

    delivery = SimpleNamespace(
        message=foreign("created", "a", 1),
        attempt=1,
        redelivered=False,
        native_id=None,
        is_revoked=True,
        release=release,
    )
    consumer = consumer_of(simple, **RULES)

    result = await consumer.step(delivery)
    consumer.close()

    assert (result, released, simple.effects()) == (Result.RETURNED, [True], [])


async def test_the_most_specific_pattern_takes_a_type(simple):
    consumer = bare_consumer(simple)
    taken = []
    for name in ("#", "loan.#", "*.*", "loan.*", "loan.paid"):
        consumer.on(name)(lambda _, __, name=name: taken.append(name))

    names = ("loan.paid", "loan.due", "loan.due.soon", "card.due", "ping")
    await deliver(consumer, *(Message(type=name, payload=b"{}") for name in names))

    assert taken == ["loan.paid", "loan.*", "loan.#", "*.*", "#"]


@pytest.mark.parametrize(
    ("pattern", "name", "expected"),
    [("a.#", "a", True), ("a.*", "a", False), ("#.c", "a.b.c", True), ("x.#.c", "a.c", False)],
)
def test_patterns_match_like_a_topic_exchange(pattern, name, expected):
    assert matches_pattern(pattern, name) is expected


@pytest.mark.parametrize(
    ("name", "source", "problem"),
    [
        ("loan.*", Source(), "cannot subscribe to the pattern loan.*"),
        ("loan*", Source(), "takes only a type with exactly that name"),
        ("loan.paid", Source(queue="loans"), "ignores Source(queue=...)"),
    ],
)
async def test_a_name_that_would_receive_nothing_is_reported(simple, name, source, problem):
    consumer = bare_consumer(simple, source=source)
    consumer.on(name)(lambda _: None)

    await simple.consume(consumer, until=until(simple, events.Subscribed, 1))

    assert problem in warnings(simple)[0]


def test_wrong_rules_and_sources_are_refused():
    for declare in (
        lambda: ids.body("$.id"),
        lambda: ids.joined("id"),
        lambda: Source(topics="orders"),
        lambda: Source(queue=""),
        lambda: Source(start="end"),
    ):
        with pytest.raises(SettingsError):
            declare()


async def test_deliver_gives_only_equal_messages_the_same_position(simple):
    consumer = consumer_of(simple, **RULES | {"ids": ids.position})
    first, second = foreign("created", "a", 1), foreign("cancelled", "a", 2)

    results = await deliver(consumer, first, second, first)

    assert results == [Result.DONE, Result.DONE, Result.DUPLICATE]


async def test_an_empty_key_field_is_no_key(simple):
    assert identify(consumer_of(simple, **RULES), foreign("created", "", 1)).message.key is None


@pytest.mark.parametrize("errors", [{}, {UnknownType: "ignore"}])
async def test_the_handler_of_a_topic_keeps_its_messages_when_they_get_a_type(simple, errors):
    typed = Message(type="shop.Created", topic="orders", payload=b"{}")
    handled = []
    consumer = bare_consumer(simple, errors=errors)
    consumer.on("orders")(lambda received: handled.append(received.id))

    await deliver(consumer, typed, typed)

    assert handled == [typed.id]


async def test_a_message_that_fits_the_handlers_of_a_type_and_a_topic_is_reported(simple):
    forwarded = Message(type="ordered", topic="baked", payload=b"{}")
    consumer = bare_consumer(simple, source=Source(topics=["ordered", "baked"]), concurrency=1)
    consumer.on("ordered", "baked")(lambda _: None)
    fixes = []

    identified = identify(consumer, forwarded, lambda _, fix: fixes.append(fix))

    assert identified.message.type == "ordered"
    assert "type_from=ids.topic()" in fixes[0]


@pytest.mark.parametrize(
    ("exchange", "source", "expected"),
    [
        ("billing", Source(exchanges=["shop"]), "created"),
        ("billing", Source(), "created"),
        ("shop", Source(exchanges=["shop"]), "invoices"),
        (None, Source(exchanges=["shop"]), "invoices"),
    ],
)
async def test_the_topic_of_a_route_to_another_exchange_is_not_bound(
    simple, exchange, source, expected
):
    routes = Routes([Route(exchange=exchange, topic="invoices")])
    consumer = bare_consumer(simple, source=source, routes=routes)
    consumer.on("created")(lambda _: None)

    assert consumer.topics == (expected,)


@pytest.mark.parametrize(("rule", "codes"), [(RULES["ids"], ["id_stays_used"]), (ids.own, [])])
async def test_a_discard_warns_if_a_corrected_message_would_have_the_same_id(simple, rule, codes):
    consumer = consumer_of(simple, **RULES | {"ids": rule})
    await simple.publish(foreign("created", "a", 1, total="?"))
    await simple.consume(consumer, until=until(simple, events.DeadLettered, 1))
    operations = Operations(Postroom(Settings(), store=simple.store, broker=simple.broker))

    change = operations.discard_dead(Selection(consumer="billing"), consumers=[consumer])

    assert [warning.code for warning in (await change.preview()).warnings] == codes


async def test_a_new_subscription_does_not_shorten_the_backoff_of_an_open_delivery(simple):
    attempts = []

    def invoke(event, _context):
        attempts.append(event.order_number)
        if event.order_number == "a":
            raise RetryAfter("1h")
        if attempts.count("b") == 1:
            raise LookupError

    simple.invoke = invoke
    # The pause outlasts a third of the lease, and so ends the subscription.
    probe = replace(SHORT.backoff, initial=timedelta(seconds=0.6))
    options = {"mode": "broker", "concurrency": 1, "probe": probe, "lease": 0.3, **RULES}
    consumer = consumer_of(simple, errors={LookupError: "pause"}, **options)
    await simple.publish(foreign("created", "a", 1), foreign("created", "b", 1))

    await simple.consume(consumer, until=until(simple, events.Committed, 1))

    # On a busy machine, so short a lease can also interrupt the first attempt.
    assert simple.count(events.Subscribed) >= 2
    assert attempts[0] == "a"
    assert set(attempts[attempts.index("b") :]) == {"b"}


@pytest.mark.parametrize(
    "options",
    [{"source": Source(), "prefetch": 2}, {"lease": 1.5}],
    ids=["only a class has the key", "the window grows"],
)
async def test_failed_messages_do_not_block_other_keys_in_broker_mode(simple, options):
    def invoke(event, _context):
        if event.order_number != "good":
            raise RetryAfter("1h")

    simple.invoke = invoke
    options = {"mode": "broker", "concurrency": 1, "probe": SHORT.backoff, **options}
    consumer = consumer_of(simple, ids=RULES["ids"], **options)
    orders = [foreign("created", key, 1) for key in (*"abcdefghij", "good")]
    topic = consumer.topics[0]
    await simple.publish(*(replace(order, type="created", topic=topic) for order in orders))

    await simple.consume(consumer, until=until(simple, events.Committed, 1))

    assert simple.effects() == [("good", 1)]


@pytest.mark.parametrize("mode", MODES)
async def test_rules_and_handlers_see_no_internal_header(simple, mode):
    seen = []

    def rule(delivery):
        seen.append(dict(delivery.message.headers))
        return "1"

    rules = {"ids": rule, "key_from": rule, "version_from": rule}
    consumer = bare_consumer(simple, mode=mode, **rules)

    @consumer.on("queue")
    def handle(received, context):
        seen.extend([dict(received.headers), dict(context.message.headers)])

    internal = {"postroom-destination": "queue", "x-postroom-default-version": "1"}
    sent = Message(type="other", topic="orders", payload=b"{}", headers={"own": "1", **internal})
    await simple.publish(sent)

    await simple.consume(consumer, until=until(simple, events.Committed, 1))

    assert [{"own", *internal} & headers.keys() for headers in seen] == [{"own"}] * 5


def test_the_rules_of_a_stored_record_do_not_see_its_time(simple):
    consumer = consumer_of(simple, key_from=lambda each: ",".join(each.message.headers))
    stored = with_timestamp(foreign("created", "a", 1), 7)

    assert Identifier(consumer).of_stored(stored).key == "kind"
