"""Each health rule gives the same answer through every interface."""

import asyncio
import re
import sys
from contextlib import AsyncExitStack
from datetime import timedelta
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from postroom import Message, Postroom, Settings
from postroom.observe import worker_reports
from postroom.operations import Monitor
from postroom.outbox import SyncOutbox
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry
from tests.cli.shop import Shop
from tests.observe.monitored import consumer_in, problems, samples
from tests.operations.system import DAY, System
from tests.support.timelines import write
from tests.support.waiting import until
from tests.web.visitor import console_of, visiting

PATH = "health_app:billing"
CONFIG = """
store = "sqlite:///shop.db"
broker = "sqlite:///broker.db?max_message_bytes=1000"
routes = [{name = "parcels", types = ["parcel"], on_dead = "park"}]
health = {max_age = "1ms", max_queue_age = "1ms"}
"""


class Site(System):
    """A shop whose consumer has its own database; each public method causes one problem."""

    def consumer(self):
        def handle(_message, _context):
            raise LookupError("the bank is closed")

        consumer = consumer_in(self.path / self.database, errors={LookupError: "pause"})
        consumer.on("bill")(handle)
        return consumer

    def _keep(self, outcome):
        message = Message(type="bill", key="a", payload=b"")
        write(self.billing, self.billing.store.keep([Kept("billing", message, outcome)]))

    async def nothing(self):
        pass

    async def unsent(self):
        with self._begin() as connection:
            self.postroom.sync_outbox.put(connection, Message(type="bill", payload=b""))

    async def unserved(self):
        await self.unsent()
        self.sql("update postroom_outbox set route = 'old'")

    async def paused_route(self):
        await self.postroom.store.lease("r", routes={"default": False}, lease=DAY, renewal=DAY / 3)

    async def killed_relay(self):
        short = timedelta(microseconds=1)
        await self.postroom.store.lease("r", routes={"default": True}, lease=short, renewal=short)

    async def blocked(self):
        await self.parked("a")

    async def queued(self):
        async with self.postroom.broker.subscribe(["bill"], group="billing", prefetch=1):
            pass
        await self.publish(Message(type="bill", payload=b""))

    async def waiting_inbox(self):
        self._keep(Retry(delay=DAY, error="later"))

    async def blocked_inbox(self):
        self._keep(Dead("broken", blocks=True))

    async def own_outbox(self):
        with self.billing.begin() as connection:
            SyncOutbox(self.billing.store).put(connection, Message(type="paid", payload=b""))

    async def paused(self):
        await self.queued()
        worker = await self.stack.enter_async_context(Postroom(Settings.load(), observers=()))
        await self.stack.enter_async_context(worker.running_consumer(self.consumer()))

        async def is_reported():
            return any(
                (await worker_reports.read_stalls(self.billing.store, ["billing"]))["billing"]
            )

        await until(is_reported)

    async def database_down(self):
        await self.queued()
        self.database = "missing/billing.db"

    async def broker_down(self):
        (self.path / "broker.db").write_text("not a database" * 100)


RULES = {
    "nothing": ("healthy", "", "database_up{consumer=billing}", True),
    "dead": ("degraded", "route default: 1 dead", "dead_letters{route=default}", True),
    "unsent": ("degraded", "no relay alive", "outbox_messages{route=default,state=ready}", True),
    "unserved": ("degraded", "no relay serves route old", "relays{route=old}", False),
    "paused_route": ("degraded", "route default: paused", "route_paused{route=default}", True),
    "killed_relay": ("degraded", "no heartbeat", "relays{route=default}", False),
    "blocked": ("degraded", "is blocked by the dead letter", "held_keys{route=parcels}", True),
    "sent": ("degraded", "no subscriber", "broker_up{broker=default}", True),
    "queued": (
        "degraded",
        "1 message and no consumer is alive",
        "consumer_lag_seconds{broker=default,consumer=billing}",
        True,
    ),
    "dead_letter": (
        "degraded",
        "1 dead letter",
        "dead_letters{broker=default,consumer=billing}",
        True,
    ),
    "waiting_inbox": (
        "degraded",
        "which is not running",
        "inbox_messages{consumer=billing,state=waiting}",
        True,
    ),
    "blocked_inbox": (
        "degraded",
        f"dead replay --from billing --consumer {PATH}",
        "held_keys{consumer=billing}",
        True,
    ),
    "own_outbox": (
        "degraded",
        "database of billing: 1 unsent and no relay alive (POSTROOM_STORE=sqlite:",
        "outbox_messages{route=billing/default,state=ready}",
        True,
    ),
    "paused": ("degraded", "the bank is closed", "consumer_paused{consumer=billing}", True),
    "database_down": (
        "unhealthy",
        "billing: cannot read its database",
        "database_up{consumer=billing}",
        False,
    ),
    "broker_down": ("unhealthy", "not a SQLite database", "broker_up{broker=default}", False),
}
"""By cause: the health, a part of a problem, a gauge, and whether that gauge is above zero."""
PROBLEMS = {
    "nothing": set(),
    "dead": {"dead_letters,route=default"},
    "unsent": {"no_relay", "message_too_old,route=default"},
    "unserved": {"no_relay", "no_relay,route=old", "message_too_old,route=old"},
    "paused_route": {"route_paused,route=default"},
    "killed_relay": {"no_relay"},
    "blocked": {"dead_letters,route=parcels", "no_relay", "message_too_old,route=parcels"},
    "sent": {"no_subscription"},
    "queued": {"no_worker,consumer=billing"},
    "dead_letter": {"dead_letters,consumer=billing"},
    "waiting_inbox": {
        "no_worker,consumer=billing",
        "handler_failing,consumer=billing",
        "consumer_behind,consumer=billing",
    },
    "blocked_inbox": {"dead_letters,consumer=billing"},
    "own_outbox": {"no_relay,consumer=billing", "message_too_old,route=billing/default"},
    "paused": {"consumer_paused,consumer=billing", "consumer_behind,consumer=billing"},
    "database_down": {"database_down,consumer=billing", "consumer_behind,consumer=billing"},
    "broker_down": {"broker_down"},
}
"""By cause: the code and the other labels of each series of `postroom_problems`."""
QUICK = {"nothing", "queued", "blocked_inbox", "own_outbox", "paused", "database_down"}


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "postroom.toml").write_text(CONFIG)
    async with Postroom(Settings.load(), observers=()) as postroom, AsyncExitStack() as stack:
        site = Site(postroom, tmp_path, [])
        site.stack, site.database = stack, "billing.db"
        site.billing = await postroom.prepare(site.consumer())
        await postroom.store.migrate()
        await site.billing.store.migrate()

        async def cli(*words):
            monkeypatch.setitem(sys.modules, "health_app", SimpleNamespace(billing=site.consumer()))
            return await asyncio.to_thread(Shop(tmp_path).cli, *words, PATH, "--json")

        site.cli = cli
        yield site


def timeless(text):
    text = re.sub(r"paused it \d+ times in [^,]+", "paused it often", text)
    return re.sub(r"for (\d[\d.]* ?(ms|min|[smhd])\b ?)+", "for a while ", text).strip()


def comparable(problems):
    return [timeless(problem.replace("MODULE:CONSUMER", PATH)) for problem in problems]


@pytest.mark.parametrize(
    "cause", [pytest.param(name, marks=() if name in QUICK else pytest.mark.soak) for name in RULES]
)
async def test_every_interface_applies_the_rule(site, cause):
    health, phrase, gauge, is_positive = RULES[cause]
    await getattr(site, cause)()
    await asyncio.sleep(0.002)  # the limit of the settings
    consumer = site.consumer()

    async def names_the_message():
        return "has paused it" in str((await site.operations.status(consumer)).problems)

    if cause == "paused":
        await until(names_the_message)

    status = await site.operations.status(consumer)
    checked, doctor = await site.cli("status", "--check"), await site.cli("doctor")
    monitor = Monitor(site.postroom, consumer, registry=CollectorRegistry())
    async with monitor.running():
        report, gauges = await monitor.health(), samples((await monitor.metrics()).decode())
    console = console_of(site.postroom, consumer)
    async with visiting(console) as visitor:
        page = timeless((await visitor.get("")).text).lower()
    await console._targets.close()

    assert status.health == checked.json["health"] == report.status == health
    assert comparable(status.problems) == comparable(checked.json["problems"])
    assert comparable(status.problems) == comparable(report.reasons)
    assert phrase in "\n".join(checked.json["problems"])
    assert bool(checked.code) == bool(doctor.code) == (health != "healthy")
    assert (gauges[gauge] > 0) == is_positive
    assert problems(gauges) == PROBLEMS[cause]
    assert health in page.split()
    diagnosis = timeless("\n".join(finding["problem"] for finding in doctor.json["findings"]))
    for finding in status.findings:
        assert timeless(finding.problem).removeprefix("cannot read its database: ") in diagnosis
        assert timeless(finding.problem).lower() in page
    assert "MODULE:CONSUMER" not in checked.out + doctor.out
    assert ("no consumer is alive" in checked.out + doctor.out) == (cause == "queued")


async def test_a_pause_is_not_a_failed_attempt_and_ends_with_its_process(site):
    await site.paused()
    await site.stack.aclose()
    store = site.billing.store
    now = await store.now()

    (inbox,) = (await site.operations.status(site.billing)).consumers
    (activity,) = await store.activity(since=now - DAY, until=now + DAY, step=2 * DAY)

    assert (inbox.paused, activity.failed) == (False, 0)


async def test_the_status_command_does_not_write_to_the_embedded_broker(site):
    await site.queued()

    with site.locked("broker.db"):
        assert (await site.cli("status")).json["broker"]["error"] is None


@pytest.mark.parametrize(
    ("cause", "link"),
    [
        ("dead_letter", "dead?route=inbox:billing"),
        ("blocked_inbox", "dead?route=inbox:billing"),
        ("own_outbox", "search?route=default&state=pending"),
        ("queued", "workers"),
        ("paused", None),
    ],
)
async def test_the_console_links_a_finding_and_redacts_the_error_that_it_quotes(site, cause, link):
    await getattr(site, cause)()
    console = console_of(site.postroom, site.consumer(), redact_error=lambda *_: "hidden")

    async with visiting(console) as visitor:
        pages = [await visitor.get(name) for name in ("", "doctor")]
    await console._targets.close()

    for page in pages:
        if link is None:
            assert "paused by an outage, because hidden" in page.text
            assert "the bank is closed" not in page.text
        else:
            assert str(page.link_of("billing:")).endswith(link)
