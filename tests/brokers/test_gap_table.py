"""What `status` reports after a broker has deleted messages: a problem only for a certain loss.

Each row has a server, the steps on it (the methods of `gap_sites`), and the report. The report must
be the same after a worker has read on. `handle` starts and stops a worker; `restart` is the
server's.
"""

import pytest

from postroom.lab.servers import kafka, nats, redis
from tests.brokers.gap_sites import BROKER_DOWN, LOST, NOT_CHECKED, POSSIBLE, Kafka, Nats, Redis
from tests.support.kafka import wait as wait_for_kafka
from tests.support.servers import kafka_servers, missing
from tests.support.waiting import until

CHECK, SOAK = (), pytest.mark.soak
NOTHING, UNCHECKED = {}, {NOT_CHECKED: True}
ABORT, CATCH_UP = "transaction abort 3", "start, passed, stop"
WORKQUEUE = "retention workqueue, shared, create"
INTEREST = "retention interest, shared, create"

# fmt: off
TABLE = [
    # Kafka: Postroom's own topic
    ("kafka", CHECK, "unnamed, create, handle 1, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, "in_mode store-first, create, handle 1, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, "in_mode broker, create, handle 1, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, "create, handle 1, send 10, expire retention_ms", {LOST: 10}),
    ("kafka", SOAK, "create, handle 1, send 10, expire retention_bytes", {LOST: 10}),
    ("kafka", SOAK, "create, handle 1, send 10, purge, restart", {LOST: 10}),
    ("kafka", SOAK, "create, start, passed, stop, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, "create, commit 0 theirs, send 1, purge", {LOST: 1}),
    ("kafka", SOAK, "create, send 1, commit 1 released, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, "create, handle 3, restart, expire retention_ms", NOTHING),
    ("kafka", SOAK, "create, send 10, purge", NOTHING),
    ("kafka", SOAK, "accept, create, handle 1, send 10, purge", NOTHING),
    # Kafka with transactions, and other teams' topics
    ("kafka", SOAK, "theirs, create, handle 2, send 10, purge", {LOST: 10}),
    ("kafka", SOAK, f"unnamed, theirs, create, {ABORT}, handle 1, {ABORT}, purge", {POSSIBLE: 4}),
    ("kafka", SOAK, "theirs, create, handle 2, start, stop, send 10, purge, restart", {LOST: 10}),
    ("kafka", SOAK, "theirs, create, send 1, commit 1 released, transaction abort 3, purge",
     {POSSIBLE: 4}),
    ("kafka", SOAK, "create, transaction commit 1, commit 1 theirs, purge", {POSSIBLE: 1}),
    ("kafka", SOAK, "create, transaction commit 1, commit 1 theirs, transaction abort 3, purge",
     {POSSIBLE: 5}),
    ("kafka", SOAK, f"theirs, create, transaction commit 2, {CATCH_UP}, handle 1, {ABORT}, purge",
     {POSSIBLE: 4}),
    ("kafka", SOAK, "create, transaction abort 1, handle 1, transaction abort 3, purge, restart",
     {POSSIBLE: 4}),
    ("kafka", SOAK, "theirs, create, handle 1, start, transaction abort 3, passed, stop, purge",
     NOTHING),
    ("kafka", SOAK,
     f"theirs, create, send 1, commit 1 released, {ABORT}, {CATCH_UP}, expire retention_ms",
     NOTHING),
    # NATS: a stream with limits
    ("nats", CHECK, "unnamed, create, handle 1, send 10, purge", {LOST: 10}),
    ("nats", SOAK, "partitions 2, create, handle 1, send 10, purge", {LOST: 10}),
    ("nats", SOAK, "create, limit max_msgs 5, send 15", {LOST: 10}),
    ("nats", SOAK, "create, handle 1, send 10, expire", {LOST: 10}),
    ("nats", SOAK, "create, handle 1, send 10, limit max_bytes 1, limit max_bytes 0", {LOST: 10}),
    ("nats", SOAK, "create, handle 1, send 10, purge, restart", {LOST: 10}),
    ("nats", SOAK, "create, revoke status CONSUMER.INFO, handle 1, send 10, purge", {LOST: 10}),
    ("nats", SOAK, "theirs, create, handle 1, send 10, purge", {LOST: 10}),
    ("nats", SOAK, "create, send 5, leave 3, purge", {LOST: 5}),
    ("nats", SOAK, "partitions 2, create, limit max_msgs 5, send 15", {LOST: 10}),
    ("nats", SOAK, "shared, create, send 10, leave 1, expire", {LOST: 10}),
    ("nats", SOAK, "shared, create, handle 1, mail 10, purge", {POSSIBLE: 10}),
    ("nats", SOAK, "shared, create, send 10, expire", {POSSIBLE: 10}),
    ("nats", SOAK, "create, handle 3, restart, purge", NOTHING),
    ("nats", SOAK, "accept, create, handle 1, send 10, purge", NOTHING),
    # NATS: streams that delete what is acknowledged
    ("nats", SOAK, "retention workqueue, create, handle 1, send 10, expire", {LOST: 10}),
    ("nats", SOAK, "retention interest, create, handle 1, send 10, expire", {LOST: 10}),
    ("nats", CHECK, f"{WORKQUEUE}, handle 1, send 300, expire", {POSSIBLE: 300}),
    ("nats", SOAK, f"{INTEREST}, handle 1, send 300, expire", {POSSIBLE: 300}),
    ("nats", SOAK, f"theirs, {WORKQUEUE}, handle 1, send 300, expire, restart", {POSSIBLE: 300}),
    ("nats", SOAK, f"{WORKQUEUE}, send 300, expire", {POSSIBLE: 300}),
    ("nats", SOAK, f"{WORKQUEUE}, send 300, leave 10, expire", {LOST: 300}),
    ("nats", SOAK, f"{INTEREST}, send 300, leave 10, expire, restart", {LOST: 300}),
    ("nats", SOAK, f"{WORKQUEUE}, limit max_msgs 5, handle 1, send 15", {POSSIBLE: 10}),
    ("nats", CHECK, f"{WORKQUEUE}, limit max_age 3600, handle 3, mail 10", NOTHING),
    ("nats", SOAK, f"{INTEREST}, limit max_age 3600, handle 3, mail 10, restart", NOTHING),
    ("nats", SOAK, f"{INTEREST}, limit max_bytes 99999, mail 10, handle 3, mail 10", NOTHING),
    ("nats", SOAK, f"{WORKQUEUE}, limit max_age 3600, send 9, leave 3, mail 10", NOTHING),
    ("nats", SOAK, "retention workqueue, create, handle 30, restart", NOTHING),
    # Redis
    ("redis", CHECK, "unnamed, create, handle 1, send 10, purge", {LOST: 10}),
    ("redis", SOAK, "partitions 2, create, handle 1, send 10, purge", {LOST: 10}),
    ("redis", CHECK, "create, send 10, purge", {LOST: 10}),
    ("redis", CHECK, "theirs, create, purge, maxlen 2 5", {LOST: 3}),
    ("redis", SOAK, "partitions 2, create, send 10, purge", {LOST: 10}),
    ("redis", SOAK, "create, handle 1, send 10, minid 3", {LOST: 7}),
    ("redis", SOAK, "create, handle 5, restart, send 10, purge", {LOST: 10}),
    ("redis", SOAK, "create, handle 5, send 10, purge, restart", {LOST: 10}),
    ("redis", SOAK, "delete_acked, create, handle 9, handle 9, send 10, purge", {POSSIBLE: 10}),
    ("redis", SOAK, "delete_acked, create, handle 9, restart, send 10", NOTHING),
    ("redis", SOAK, "create, handle 5, send 3, minid 3", NOTHING),
    ("redis", SOAK, "create, handle 5, handle 5, restart, send 3, minid 3", NOTHING),
    ("redis", SOAK, "theirs, create, maxlen 2 5, setid $", NOTHING),
    ("redis", CHECK, "accept, theirs, create, handle 1, maxlen 2 12", NOTHING),
    ("redis", SOAK, "accept ord*, create, start, maxlen 2 12, stop", NOTHING),
    ("redis", SOAK, "accept clicks, create, handle 1, maxlen 2 12", {LOST: 10}),
]
TEMPORARY_REPORTS = [
    # A worker's start changes these reports, or is refused too.
    ("kafka", SOAK, "create, handle 1, send 10, purge, revoke group", {BROKER_DOWN: True}),
    ("kafka", SOAK, "create, handle 1, send 10, purge, revoke topic", UNCHECKED),
    ("kafka", SOAK, "create, hang, send 10, start, fetched, purge", {POSSIBLE: 10}),
    ("nats", CHECK, "create, handle 1, send 10, purge, revoke status MSG.GET", UNCHECKED),
    ("nats", SOAK, "theirs, create, revoke worker STREAM.INFO.ORDERS, send 9, expire, handle 1",
     UNCHECKED),
    ("nats", SOAK, f"{WORKQUEUE}, hang, start, send 300, full, expire, checked", {POSSIBLE: 236}),
    ("nats", SOAK, f"{INTEREST}, limit max_age 1, start, pass_new 9, mail 9, checked", NOTHING),
    ("nats", SOAK, "theirs, create, handle 1, revoke status STREAM.INFO.ORDERS", UNCHECKED),
    ("nats", SOAK, "create, limit max_msgs_per_subject 1, send 10", UNCHECKED),
    ("nats", SOAK, "accept, create, limit max_msgs_per_subject 1, send 10", NOTHING),
    ("redis", CHECK, "create, handle 1, send 10, purge, revoke status evalsha", UNCHECKED),
    ("redis", SOAK, "create, handle 1, setid 0-1, send 10, minid 3", UNCHECKED),
]
# fmt: on


def cases(rows, *, is_lasting):
    for server, tier, steps, report in rows:
        name = f"{server}-{steps.replace(', ', '-').replace(' ', '_')}"
        yield pytest.param(server, steps, report, is_lasting, marks=tier, id=name)
        if server == "redis":
            yield pytest.param(
                "valkey", steps, report, is_lasting, marks=SOAK, id=f"valkey{name[5:]}"
            )


@pytest.fixture(scope="module")
def guarded_kafka():
    """A server that refuses what no rule allows, and applies its retention at once."""
    if not kafka.installed():
        missing("Kafka")
    settings = {
        "allow.everyone.if.no.acl.found": "false",
        "log.retention.check.interval.ms": "200",
        "log.initial.task.delay.ms": "0",
    }
    server = kafka.any_server(settings=settings)
    try:
        server.start()
        yield server
    finally:
        server.remove()


@pytest.fixture
def site(request, server):
    if server == "kafka":
        # A Kafka takes too long to start for `make check`.
        if request.node.get_closest_marker("soak"):
            guarded = request.getfixturevalue("guarded_kafka")
            yield Kafka(guarded, guarded.url)
        else:
            yield Kafka(None, shared_kafka())
        return
    if server == "nats" and nats.installed():
        made = Nats(nats.any_server(user="admin:pw"))
    elif program := redis.installed().get(server):
        made = Redis(redis.RedisServer(program, persistent=True))
    else:
        missing(server)
    try:
        made.server.start()
        yield made
    finally:
        made.server.remove()


def shared_kafka():
    for shared in kafka_servers():
        wait_for_kafka(shared.url)
        return shared.url
    return missing("Kafka")


@pytest.mark.parametrize(
    ("server", "steps", "report", "is_lasting"),
    [*cases(TABLE, is_lasting=True), *cases(TEMPORARY_REPORTS, is_lasting=False)],
)
async def test_report(site, steps, report, is_lasting):
    try:
        await site.follow(steps)
        assert await site.report() == report

        if is_lasting:
            assert not await site.recorded(), "inspection writes nothing"
            await site.start()
            if report:
                await until(site.recorded)
            await site.pass_new(1)
            await site.stop()
            assert await site.report() == report
            assert bool(await site.recorded()) == bool(report)
    finally:
        await site.stop()
