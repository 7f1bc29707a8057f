"""Each procedure of "Changing a running system" runs from its text, under traffic."""

import json
import subprocess
from contextlib import closing
from dataclasses import replace

import pytest

from tests.changes import guide, traffic
from tests.changes.system import System, query
from tests.support import kafka
from tests.support.servers import client

BOTH = ["placed", "paid"]
TESTED = set()
IN_SOAK = {"Move a handler", "Extract a service", "Change the broker", "Join topics"}
"""Each procedure takes minutes, so only `make matrix` runs the others."""


def procedure(heading):
    """Mark the test of a section, and give it the function `follow` for that section."""
    TESTED.add(heading)
    marks = [
        pytest.mark.soak,
        pytest.mark.one_case if heading in IN_SOAK else pytest.mark.matrix,
        pytest.mark.slow,
        pytest.mark.timeout(400),
        pytest.mark.parametrize("follow", [heading], indirect=True, ids=["guide"]),
    ]

    def mark(test):
        for each in marks:
            test = each(test)
        return test

    return mark


def only_on(kind):
    return pytest.mark.parametrize("broker", [kind], indirect=True)


@pytest.fixture
def follow(request, system):
    return lambda phrases=None, on=system: guide.follow(request.param, on, phrases)


def with_one_topic(shop):
    """Give both kinds one topic, so that Kafka too keeps a key's order across them."""
    return replace(shop, routes=[{**shop.routes[0], "topic": f"{shop.prefix}orders"}])


def with_second_route(shop, **options):
    """Return the release with `events-2` before `events`, and the one without `events`."""
    second = {**shop.routes[0], "name": "events-2", **options}
    return replace(shop, routes=[second, *shop.routes]), replace(shop, routes=[second])


def releases(*shops):
    return [{"shop": shop} for shop in shops]


def kafka_admin(broker):
    return client("confluent_kafka.admin").AdminClient(
        {"bootstrap.servers": broker.sandbox.servers}
    )


def names_in_broker(broker):
    """Return the names of the test's queues and exchanges, or of its Kafka groups."""
    sandbox = broker.sandbox
    if isinstance(sandbox, kafka.Sandbox):
        admin = kafka_admin(broker)
        groups = [group.group_id for group in admin.list_consumer_groups().result(30).valid]
        return {name for name in groups if name.startswith(sandbox.prefix)}
    parts = [*sandbox.api("GET", "/queues/{vhost}"), *sandbox.api("GET", "/exchanges/{vhost}")]
    return {part["name"] for part in parts if part["name"] and not part["name"].startswith("amq.")}


def check_retired(name, system, broker):
    assert name not in system.status("workers")["consumers"]
    assert [each for each in names_in_broker(broker) if name in each] == []


def test_every_section_of_the_guide_has_a_test():
    assert set(guide.sections()) == TESTED


def test_the_ledger_finds_each_fault():
    first, second, third = ledger = [("placed", "1", 1), ("paid", "1", 2), ("placed", "1", 3)]

    assert traffic.faults(ledger, ledger, order="key") == {}
    assert traffic.faults(ledger, [first, third], order="key") == {"lost": [second]}
    assert traffic.faults(ledger, [*ledger, first], order="key") == {"repeated": [first]}
    assert traffic.faults(ledger, [second, first, third], order="key") == {
        "out of order": {("1", None): [2, 1, 3]}
    }
    assert traffic.faults(ledger, [second, first, third], order="kind") == {}


@procedure("Move a handler")
@pytest.mark.parametrize("topics", ["two-topics", "one-topic"])
def test_move_a_handler(follow, system, shop, topics):
    if topics == "one-topic":
        shop = replace(with_one_topic(shop), ignores_unknown_types=True)
    new = replace(shop, consumers={"orders": ["placed"], "billing": ["paid"]})
    system.begin(*releases(shop, new))

    follow()
    system.finish(resend=True)

    system.check("orders", "billing", order="kind")
    system.check_health()
    system.run("postroom reconcile")


@procedure("Rolling back")
def test_roll_back_after_the_old_code_has_started(follow, system, shop):
    new = replace(shop, consumers={"orders": ["placed"], "billing": ["paid"]})
    system.begin(*releases(shop, new, shop))
    guide.follow("Move a handler", system)
    system.await_traffic()
    system.next_release()
    system.stop("workers")
    system.start("workers")
    assert system.status("workers")["consumers"]["orders"]["operator_pause"]

    follow()
    system.finish(resend=True)

    system.check("orders", "billing", order="kind")
    system.check_health()


@pytest.mark.soak
@pytest.mark.matrix
@pytest.mark.slow
@pytest.mark.timeout(400)
@only_on("rabbitmq")
def test_repair_a_topology_that_old_code_has_applied(system, shop):
    new = replace(shop, consumers={"orders": ["placed"], "billing": ["paid"]})
    system.begin(*releases(shop, new))
    guide.follow("Move a handler", system)
    system.run("postroom topology --apply", release=0)
    system.await_traffic()
    system.until(lambda: "no handler takes" in system.run("postroom status"))

    system.run("postroom topology --prune")
    system.wait_until_caught_up()
    guide.follow("Move a handler", system)
    system.finish(resend=True)

    system.check("orders", "billing", order="kind")
    system.check_health()


@procedure("On a local route, or a task")
@only_on("rabbitmq")  # it is not used
@pytest.mark.parametrize("paid", ["route", "task"])
def test_move_a_local_handler(follow, system, shop, paid):
    def release(consumer):
        routes = [
            {"name": kind, "types": [shop.prefix + kind], "consumers": [name]}
            for kind, name in [("placed", "orders"), ("paid", consumer)]
        ]
        consumers = {"orders": ["placed"]}
        consumers.setdefault(consumer, [])
        if paid == "task":
            return replace(shop, routes=routes[:1], consumers=consumers, task_consumer=consumer)
        consumers[consumer].append("paid")
        return replace(shop, routes=routes, consumers=consumers)

    system.begin(*releases(release("orders"), release("billing")))

    follow()
    system.finish()

    system.check("orders", "billing", order="kind")
    system.check_health()


@procedure("Rename a consumer")
def test_rename_a_consumer(follow, system, shop, broker):
    old = with_one_topic(shop)
    system.begin(*releases(old, replace(old, consumers={"sales": BOTH})))

    follow()
    system.finish(resend=True)

    system.check("orders", "sales", order="key")
    system.check_health()
    system.run("postroom reconcile")
    check_retired("orders", system, broker)


@procedure("Merge two consumers")
def test_merge_two_consumers(follow, system, shop, broker):
    old = replace(shop, consumers={"orders": ["placed"], "billing": ["paid"]})
    system.begin(*releases(old, shop))

    follow()
    system.finish(resend=True)

    system.check("orders", "billing", order="kind")
    system.check_health()
    system.run("postroom reconcile")
    check_retired("billing", system, broker)


@procedure("If both handle one type")
def test_merge_consumers_of_one_type(follow, system, shop, broker):
    new = with_one_topic(shop)
    system.begin(*releases(replace(new, consumers={"orders": BOTH, "billing": BOTH}), new))

    follow()
    system.finish(resend=True)

    system.check("orders", order="key")
    # Both had handled the same messages when the merged handler took over.
    before = system.effects("billing")
    assert sorted(before) == sorted(system.effects("orders")[: len(before)])
    system.check_health()
    check_retired("billing", system, broker)


@procedure("Extract a service")
def test_extract_a_service(follow, system, shop, new_database):
    billing = replace(shop, database=new_database(), consumers={"billing": ["paid"]})
    new = {"shop": replace(shop, consumers={"orders": ["placed"]}), "billing": billing}
    system.variables["SHOP_DATABASE_URL"] = shop.database
    system.begin({"shop": shop}, new)

    follow()
    system.finish(resend=True)

    system.check("orders", "billing", order="kind")
    system.check_health()
    system.run("postroom reconcile orders billing:billing")


@procedure("Retire a consumer")
def test_retire_a_consumer(follow, system, shop, broker):
    new = with_one_topic(shop)
    system.begin(*releases(replace(new, consumers={"orders": BOTH, "reports": BOTH}), new))

    follow()
    system.finish()

    system.check("orders", order="key")
    system.check_health()
    system.run("postroom doctor")
    check_retired("reports", system, broker)


@procedure("Backfill a new consumer")
def test_backfill_a_new_consumer(follow, system, shop):
    old = with_one_topic(shop)
    system.begin(*releases(old, replace(old, consumers={"orders": BOTH, "reports": BOTH})))

    follow()
    system.finish()

    system.check("orders", order="key")
    system.check("reports", order="key")
    system.check_health()


@procedure("Rename a route")
def test_rename_a_route(follow, system, shop):
    old = with_one_topic(shop)
    system.begin(*releases(old, *with_second_route(old)))

    follow()
    system.finish()

    system.check("orders", order="key")
    system.check_health()


def old_topics_step(system, topic):
    def are_empty():
        queues = system.status("workers")["broker"]["queues"]
        return not any(each["ready"] for each in queues if each["topic"] != topic)

    def wait():
        system.deploy("workers")  # a new worker would read an old backlog beside the new topic
        system.until(are_empty)

    return {"caught up with the old topic": wait}


@procedure("Change a topic")
def test_change_a_topic(follow, system, shop):
    topic = f"{shop.prefix}orders"
    both, last = with_second_route(shop, topic=topic)
    system.begin(*releases(shop, replace(both, reads_old_topics=True), last))

    follow(old_topics_step(system, topic))
    system.finish()

    system.check("orders", order="kind")
    system.check_health()


@procedure("Join topics")
@pytest.mark.parametrize("broker", ["kafka", "redis"], indirect=True)
@pytest.mark.parametrize("handled", [BOTH, ["placed"]], ids=["backlogs", "new-type"])
def test_join_topics(follow, system, shop, handled):
    topic = f"{shop.prefix}orders"
    both, last = with_second_route(shop, topic=topic)
    old = replace(shop, consumers={"orders": handled})
    system.write(*releases(old, replace(both, reads_old_topics=True), last))
    system.run("postroom init")
    system.run("postroom topology --apply")
    system.start("workers")
    system.stop("workers")  # as after the refusal; the old topics now collect backlogs
    system.start("relays")
    system.start_producer()
    for _ in range(4):
        system.await_traffic()
    system.producer.interval = 1  # the backlog grows during the pause, and must drain in time
    system.next_release()

    follow(old_topics_step(system, topic))
    system.finish()

    system.check("orders", order="key")
    system.check_health()


@procedure("Change a key's field")
def test_change_the_field_of_a_key(follow, system, shop):
    old = with_one_topic(shop)
    system.begin(*releases(old, *with_second_route(replace(old, key_field="customer"))))

    follow()
    system.finish()

    system.check("orders", order="key")
    system.check_health()


@procedure("Add partitions")
@only_on("kafka")
def test_add_partitions(follow, system, shop, broker):
    shop = with_one_topic(shop)
    system.begin(*releases(shop, shop))

    def add_partitions():
        admin, topic = kafka_admin(broker), shop.routes[0]["topic"]
        more = client("confluent_kafka.admin").NewPartitions(topic, 7)
        admin.create_partitions([more])[topic].result(30)

    follow({"add the partitions": add_partitions})
    system.finish()

    system.check("orders", order="key")
    system.check_health()


@pytest.mark.soak
@pytest.mark.slow
@only_on("rabbitmq")
def test_add_partitions_by_moving_a_group(system, shop):
    system.begin(*releases(shop, replace(shop, broker=f"{shop.broker}?partitions=4")))

    def run(command):
        system.run(command, release=0 if " consume " in command else 1)

    phrases = {
        guide.COMMAND: run,
        "stop all relays": lambda: system.stop("relays"),
        "let the consumers finish": system.wait_until_caught_up,
        "and stop them": lambda: system.stop("workers"),
        "start the consumers": lambda: system.start("workers"),
        "and the relays": lambda: system.start("relays"),
    }
    guide.follow("Move a group", system, phrases, page=guide.PAGE.with_name("partitions.md"))
    system.finish()

    system.check("orders", order="key")
    system.check_health()


@procedure("Change the broker")
def test_change_the_broker(follow, system, shop, new_broker):
    old = with_one_topic(shop)
    other = new_broker("rabbitmq" if shop.broker.startswith("kafka") else "kafka")
    system.begin(*releases(old, replace(old, broker=other.url)))

    follow()
    system.finish()

    system.check("orders", order="key")
    system.check_health()


@procedure("Two services with one consumer name")
@pytest.mark.parametrize("types", ["same-types", "other-types"])
def test_two_services_with_one_consumer_name(follow, system, shop, new_database, types):
    is_same = types == "same-types"
    shop = replace(shop, consumers={})
    sales, support = (
        replace(shop, database=new_database(), consumers={"desk": BOTH if is_same else [kind]})
        for kind in BOTH
    )
    old = {"shop": shop, "sales": sales, "support": support}
    renamed = replace(support, consumers={"support": support.consumers["desk"]})
    # As after an upgrade, or on a broker that does not show the other service.
    adopt = [f"postroom --app {name}:app topology --adopt desk" for name in ("sales", "support")]
    system.begin(old, old | {"support": renamed}, is_stuck=not is_same, first=adopt)

    def discard(command):
        if not is_same:
            system.run(command)

    follow({guide.COMMAND: lambda each: (discard if " discard " in each else system.run)(each)})
    system.finish()

    for service in (sales, support):
        system.check(database=service.database, kinds=service.consumers["desk"], order=None)
    system.check_health()


@procedure("A staging copy")
def test_a_staging_copy(follow, system, shop, new_database, new_broker, tmp_path):
    shop = with_one_topic(shop)
    system.begin(*releases(shop, shop))
    system.stop("relays")  # so that the dump has unsent messages too
    system.await_traffic()
    copy = replace(shop, database=new_database(), broker=new_broker("rabbitmq").url)

    def restore():
        query(copy.database, "drop table effects")
        dump = subprocess.check_output(["pg_dump", "--exclude-table-data=effects", shop.database])  # noqa: S607
        subprocess.run(["psql", copy.database], input=dump, capture_output=True, check=True)  # noqa: S607

    with closing(System(tmp_path / "staging")) as staging:
        copy = replace(copy, faults=str(staging.faults))
        staging.variables["STAGING_URL"] = copy.database
        staging.write({"shop": copy})

        follow({"restore the dump": restore}, on=staging)
        staging.start_producer(first_number=1_000_000)
        staging.finish()

        staging.check("orders", order="key")
        assert len(staging.effects()) == len(staging.producer.ledger)
        assert staging.status("workers")["warnings"] == []
        staging.check_health()
    system.start("relays")
    system.finish()
    system.check("orders", order="key")


@procedure("Leave Postroom")
def test_leave_postroom(follow, system, shop, broker):
    shop = with_one_topic(shop)
    system.begin(*releases(shop, shop))
    replacement, effects = [], []

    def write_to_replacement():
        system.producer.replacement = replacement

    def hand_over_scheduled():
        found = json.loads(system.run("postroom find --state scheduled --json"))["messages"]
        for message in found:
            body = json.loads(system.run(f"postroom show {message['id']} --json"))["payload"]
            replacement.append((body["kind"], body["entity"], body["number"]))

    def delete_the_rest():
        names = names_in_broker(broker)
        assert [name for name in names if "orders" in name or not name.startswith("postroom")] == []

    follow(
        {
            "write to the replacement": write_to_replacement,
            "give the replacement the messages": hand_over_scheduled,
            "start the replacement's consumers": lambda: effects.extend(system.effects()),
            "delete what the consumers shared": delete_the_rest,
        }
    )
    system.producer.stop()

    assert traffic.faults(system.producer.ledger, effects + replacement, order="key") == {}
