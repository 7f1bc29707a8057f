"""One type on several topics, the two pattern languages, and types without a Protobuf class."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

from postroom import Message, Postroom, Route, Source, events, ids, message
from postroom.broker import Sample
from postroom.cli.commands.topology import create_topology
from postroom.codecs import encode
from postroom.consumer.receiving.checks import unsupported_names
from postroom.consumer.receiving.identifier import Identifier
from postroom.errors import SettingsError, UnknownType
from postroom.message import State
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Query, inbox_route
from tests.support.protobuf import protobuf_class
from tests.support.waiting import until


class Shop:
    """Each `deploy` is a new application on the same database and embedded broker."""

    def __init__(self, folder):
        self.url = f"sqlite:///{folder}/shop.db"
        self.broker = f"sqlite:///{folder}/broker.db"
        self.seen = []
        self.handled = []

    def deploy(self, *routes, **options):
        self.app = Postroom.from_url(
            self.url, broker=self.broker, routes=routes, observers=[self.seen.append]
        )
        self.consumer = self.app.consumer("billing", **options)
        return self

    def on(self, *types, label=None, **options):
        def record(_event, context):
            self.handled.append((label, context.message.id))

        self.consumer.on(*types, **options)(record)

    def count(self, kind):
        return sum(isinstance(event, kind) for event in self.seen)

    @asynccontextmanager
    async def running(self, *messages):
        app = self.app
        acknowledged = self.count(events.Acknowledged)
        async with app:
            await app.store.migrate()
            await create_topology(app, [self.consumer])
            with app.begin() as connection:
                for sent in messages:
                    app.put(connection, sent)
            async with app.running_relay(), app.running_consumer(self.consumer):
                await until(lambda: self.count(events.Acknowledged) == acknowledged + len(messages))
                yield

    async def stored(self):
        return await self.app.store.find(Query(route=inbox_route("billing")), limit=10)

    def error_for(self, **fields):
        return str(self.consumer.handlers.unknown_type(Message(payload=b"", **fields)))

    def problems(self):
        consumer = self.consumer.within(self.app.routes)
        return [found.problem for found in unsupported_names(consumer, self.app.broker)]


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path)


def deleted(topic):
    return Message(id=topic, type="deleted", topic=topic, key="k", payload=b"{}")


@pytest.mark.parametrize("mode", ["direct", "store-first"])
async def test_each_topic_has_its_own_handler_for_a_type(shop, mode):
    shop.deploy(mode=mode, source=Source(topics=["groups"]))
    shop.on("deleted", topic="users", label="user")
    shop.on("deleted", topic="files", label="file")

    async with shop.running(deleted("files"), deleted("users"), deleted("groups")):
        await until(lambda: len(shop.handled) == 2)

    assert shop.handled == [("file", "files"), ("user", "users")]
    assert "for the topics users and files, and it came from groups" in shop.error_for(
        type="deleted", topic="groups"
    )


def test_classes_with_one_name_are_told_apart_by_their_topics(shop):
    @message("deleted", topic="users")
    @dataclass
    class UserDeleted: ...

    @message("deleted", topic="files.*")
    @dataclass
    class FileDeleted: ...

    shop.deploy().on(UserDeleted, FileDeleted)
    handlers = shop.consumer.handlers

    assert handlers.of(deleted("users"))[1] == UserDeleted()
    assert handlers.of(deleted("files.eu"))[1] == FileDeleted()
    assert handlers.of_tenant("acme").of(deleted("acme.users"))[1] == UserDeleted()
    assert handlers.without_inbox().of(deleted("files.eu"))[1] == FileDeleted()


@pytest.mark.parametrize("topics", [(None, None), ("users", None), (None, "users"), ("a", "a")])
def test_two_handlers_of_a_type_need_two_topics(shop, topics):
    shop.deploy().on("deleted", topic=topics[0])

    with pytest.raises(SettingsError, match="unless each names another `topic`"):
        shop.on("deleted", topic=topics[1])


async def test_a_single_handler_gets_its_type_from_every_topic_with_a_warning(shop):
    shop.deploy(source=Source(topics=["users", "files"])).on("deleted", topic="users")

    async with shop.running(deleted("users"), deleted("files")):
        pass

    assert shop.handled == [(None, "users"), (None, "files")]
    [warning] = [event for event in shop.seen if isinstance(event, events.Warned)]
    assert "is for the topic users, and also gets that type from files" in warning.problem


@pytest.mark.parametrize("types", [["shop.placed", "shop.paid"], ["shop.order-*"], ["*.placed"]])
def test_a_pattern_names_the_topics_that_it_misses(shop, types):
    shop.deploy(Route(name="orders", types=types, topic="orders")).on("shop.*")

    assert any("shop.* gets nothing from orders" in problem for problem in shop.problems())


@pytest.mark.parametrize(
    ("route", "source"),
    [
        (Route(types=["shelf.*"], topic="orders"), Source()),
        (Route(types=["shelf.placed"], topic="orders"), Source(topics=["orders"])),
        (Route(types=["shelf.order.*"], topic="orders"), Source()),
        (Route(types=["shelf.placed"], topic="orders", consumers=["billing"]), Source()),
    ],
)
def test_a_pattern_that_gets_its_types_misses_no_topic(shop, route, source):
    shop.deploy(route, source=source).on("shelf.*")

    assert not any("gets nothing" in problem for problem in shop.problems())


@pytest.mark.parametrize(
    ("name", "fields", "hint"),
    [
        ("shop.*", {"type": "shop.order.placed"}, "# is any number of words"),
        ("shop.order-*", {"type": "shop.order-placed"}, "* is one whole word"),
        ("order.*", {"type": "OrderPlaced", "topic": "order.placed"}, "type_from=ids.topic()"),
        ("orders", {"type": "OrderPlaced", "topic": "orders"}, "type_from=ids.topic()"),
    ],
)
def test_the_error_of_a_near_miss_names_the_fix(shop, name, fields, hint):
    shop.deploy().on(name)

    assert hint in shop.error_for(**fields)


def test_the_error_says_that_a_pattern_as_topic_only_subscribes(shop):
    shop.deploy().on("placed", topic="order.*.placed")

    error = shop.error_for(type="order.eu.placed", topic="order.eu.placed")

    assert 'name the handler on("order.*.placed")' in error


def test_a_queues_handler_does_not_take_another_routing_key(shop):
    shop.deploy(source=Source(queue="orders"), errors={UnknownType: "ignore"}).on("orders")
    identifier = Identifier(shop.consumer)

    def type_when_stored(routing_key):
        routed = Message(id="1", type="order.placed", topic="order.placed", payload=b"{}")
        return identifier.of_stored(encode(routed, properties={"routing_key": routing_key})).type

    assert type_when_stored("orders") == "orders"
    assert type_when_stored("audit") == "order.placed"


Placed = protobuf_class("matching.Placed", event_id=str, order_id=str)
Refunded = protobuf_class("matching.Refunded", order_id=str, event_id=str)
RULES = {"source": Source(topics=["orders"]), "ids": ids.body("event_id")}


def refund(event_id):
    body = Refunded(order_id="o-1", event_id=event_id).SerializeToString()
    return Message(type="refunded", topic="orders", key="o-1", payload=body)


@pytest.mark.parametrize("key_from", [None, ids.body("order_id")], ids=["own key", "key_from"])
async def test_a_protobuf_type_waits_for_its_own_class(shop, key_from):
    # The duplicate is dropped only at its next retry, which is 30 seconds later by default.
    soon = timedelta(milliseconds=200)
    options = {
        "key_from": key_from,
        "retry": RetryPolicy(backoff=Backoff(initial=soon, maximum=soon)),
    }
    shop.deploy(**options, **RULES).on(Placed)

    async with shop.running(refund("e-1"), refund("e-2"), refund("e-1")):
        rows = await shop.stored()
    assert len(rows) == 3
    assert State.DEAD not in {row.state for row in rows}

    shop.deploy(**options, **RULES).on("refunded", into=Refunded)
    async with shop.running():
        await until(lambda: len(shop.handled) == 2 and shop.count(events.Duplicate) == 1)

    assert shop.handled == [(None, "e-1"), (None, "e-2")]


def test_a_protobuf_type_without_a_handler_keeps_its_key(shop):
    shop.deploy(key_from=ids.body("order_id"), **RULES).on(Placed)
    same_layout = Placed(event_id="e-1", order_id="o-1").SerializeToString()
    sent = Message(type="paid", topic="orders", payload=same_layout)

    identified = Identifier(shop.consumer).of_sample(Sample(message=sent))

    assert (identified.message.key, identified.has_placeholder_id) == ("o-1", True)


def test_a_key_from_another_types_class_is_corrected_with_the_handler(shop):
    rules = {"source": RULES["source"], "key_from": ids.body("order_id")}
    shop.deploy(**rules).on(Placed)
    waiting = Identifier(shop.consumer).of_sample(Sample(message=refund("e-1"))).message
    assert Identifier(shop.consumer).of_stored(waiting) is waiting

    shop.deploy(**rules).on("refunded", into=Refunded)
    identified = Identifier(shop.consumer).of_stored(waiting)

    assert (identified.id, identified.key) == (waiting.id, "o-1")


def test_a_protobuf_type_that_names_an_imported_class_is_read_with_it(shop):
    shop.deploy(key_from=ids.body("order_id"), **RULES).on(Placed)
    sent = replace(refund("e-1"), type="matching.Refunded", key=None)

    identified = Identifier(shop.consumer).of_sample(Sample(message=sent)).message

    assert (identified.id, identified.key) == ("e-1", "o-1")


async def test_a_protobuf_envelope_that_names_the_type_also_gives_the_id(shop):
    envelope = protobuf_class("matching.Envelope", kind=str, event_id=str)
    rules = {"ids": ids.body("event_id"), "type_from": ids.body("kind")}
    shop.deploy(source=Source(topics=["orders"]), **rules).on("placed", into=envelope)
    body = envelope(kind="refunded", event_id="e-1").SerializeToString()

    async with shop.running(Message(type="orders", payload=body)):
        [row] = await shop.stored()

    assert (row.message.type, row.message.id) == ("refunded", "e-1")
