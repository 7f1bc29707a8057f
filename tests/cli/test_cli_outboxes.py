"""The commands with many outboxes: tenants in SQLite files, and in PostgreSQL schemas."""

import asyncio
import re
import shlex
import signal
import sys

import pytest

from postroom import Message, Settings
from postroom.outboxes import Outboxes
from tests.cli.shop import CONFIG
from tests.observe.monitored import Endpoint
from tests.support import probing
from tests.support.tenants import discover, put, tenants
from tests.support.waiting import until

__all__ = ["tenants"]


def test_init_migrates_the_others_when_one_outbox_fails(tenants):
    discover(tenants, "bolt", "cork", broken="sqlite:///tenants.py")

    ended = tenants.cli("init", "--json")

    outboxes = ended.json["outboxes"]
    assert ended.code == 3
    assert "error: outbox broken: " in ended.err
    assert (outboxes["acme"]["migrations"], outboxes["cork"]["error"]) == ([], None)
    assert outboxes["cork"]["migrations"]
    assert outboxes["broken"]["error"]


def test_init_writes_no_file_for_outboxes_from_the_environment(empty_shop):
    ended = empty_shop.cli("init", POSTROOM_OUTBOXES__ACME="sqlite:///acme.db")

    assert ended.code == 0
    assert "outbox acme: sqlite:///acme.db: applied" in ended.out
    assert not {"postroom.toml", "postroom.db"} & {one.name for one in empty_shop.path.iterdir()}


@pytest.mark.parametrize("command", ["schema"])
def test_a_command_for_one_outbox_needs_the_option(tenants, command):
    ended = tenants.cli(*command.split())

    assert ended.code == 2
    assert "pass --outbox NAME, one of: acme, bolt" in ended.err
    assert tenants.cli(*command.split(), "--outbox", "bolt").code == 0
    assert tenants.cli("--outbox=acme", *command.split()).code == 0


def test_an_unknown_outbox_is_a_usage_error(tenants):
    ended = tenants.cli("status", "--outbox", "bold")

    assert ended.code == 2
    assert "no outbox is called 'bold'" in ended.err
    assert "bolt" in ended.err


def test_the_option_is_refused_without_named_outboxes(shop):
    ended = shop.cli("status", "--outbox", "acme")

    assert ended.code == 2
    assert "no [outboxes]" in ended.err


def test_an_explicit_store_is_used_with_a_note(shop):
    (shop.path / "postroom.toml").write_text(f'{CONFIG}[outboxes]\nacme = "sqlite:///acme.db"\n')

    ended = shop.cli("dead", "list")

    assert ended.code == 0
    assert "using only outbox default" in ended.err


@pytest.mark.parametrize("option", ["--once", "--until-empty"])
def test_relay_sends_the_others_and_names_the_unmigrated_outbox(tenants, option):
    put("acme", 2)
    put("bolt")
    discover(tenants, "bolt", "new")

    ended = tenants.cli("relay", option, "--name", "nightly", "--json")

    assert (ended.code, ended.json["sent"]) == (3, 3)
    assert ended.json["outboxes"]["acme"]["sent"] == 2
    assert ended.json["outboxes"]["bolt"]["relay"].startswith("nightly-")
    assert re.search(r"error: outbox new: .*postroom --outbox new init", ended.err)


def test_relay_with_the_option_leaves_the_other_outboxes(tenants):
    put("acme")
    put("bolt")

    assert tenants.cli("relay", "--until-empty", "--outbox", "bolt", "--json").json["sent"] == 1

    assert tenants.cli("status", "--json").json["outboxes"]["acme"]["outbox"]["unsent"] == 1


def test_consume_drains_tenants_modules_and_other_databases(tenants):
    assert (
        tenants.cli("init", "--config", "audit.toml", POSTROOM_STORE="sqlite:///audit.db").code == 0
    )
    for group in ("mail", "audit"):
        tenants.subscribe(group, "shop.signed-up")
    put("acme", 2)
    put("bolt")
    put("bolt", kind="shop.signed-up")
    assert tenants.cli("relay", "--until-empty").code == 0
    paths = ["tenants:billing", "tenants:mail", "tenants:audit"]

    ended = tenants.cli("consume", *paths, "--until-empty", "--json")

    assert (ended.code, ended.json["handled"], ended.json["stored"]) == (0, 5, 0)
    assert [one["handled"] for one in ended.json["outboxes"].values()] == [3, 1]
    status = tenants.cli("status", *paths, "--check", "--json")
    assert status.code == 0
    assert status.json["consumers"]["audit"]["handled_ids"] == 1
    assert [one["group"] for one in status.json["broker"]["queues"]] == ["audit"]
    queues = status.json["outboxes"]["acme"]["broker"]["queues"]
    assert {one["group"] for one in queues} == {"billing@acme", "mail"}


def test_consume_refuses_the_consumer_of_another_outbox(tenants):
    ended = tenants.cli("consume", "tenants:mail", "--outbox", "bolt", "--until-empty")

    assert ended.code == 2
    assert "has its inbox in outbox acme" in ended.err


def test_status_has_a_row_per_outbox_and_commands_that_work(tenants):
    put("bolt", size=2000)
    assert tenants.cli("relay", "--until-empty").code == 0
    assert (tenants.cli("status").code, tenants.cli("status", "--check").code) == (0, 1)
    discover(tenants, "bolt", "new")

    ended = tenants.cli("status")

    assert ended.code == 3
    rows = re.findall(r"^(acme|bolt|new) +(\w+)", ended.out, re.MULTILINE)
    assert rows == [("acme", "healthy"), ("bolt", "degraded"), ("new", "unavailable")]
    (command,) = re.findall(
        r"outbox bolt: route orders: 1 dead, because .* \(postroom (.*)\)", ended.out
    )
    assert tenants.cli(*shlex.split(command), "--json").json["count"] == 1


def test_a_failed_discovery_leaves_the_outboxes_of_the_settings(tenants):
    put("acme")
    (tenants.path / "tenants.json").unlink()

    relay, status = tenants.cli("relay", "--once", "--json"), tenants.cli("status", "--json")

    assert (relay.code, relay.json["sent"], status.code) == (2, 1, 2)
    assert "the discovery callback failed" in status.json["problems"][0]


def test_one_outbox_is_not_blamed_for_the_queues_of_another(tenants):
    (dead,) = tenants.reject("billing@bolt", Message(type="bolt.shop.order-placed", payload=b"1"))
    put("bolt", kind="shop.order-paid")
    put("bolt")
    assert tenants.cli("relay", "--until-empty").code == 0

    acme = tenants.cli("status", "--outbox", "acme", "--json").json
    bolt = tenants.cli("status", "--outbox", "bolt", "--json").json

    assert (acme["problems"], acme["broker"]["queues"]) == ([], [])
    assert tenants.cli("doctor", "--outbox", "acme").code == 0
    assert tenants.cli("dead", "groups", "--outbox", "acme", "--json").json["messages"] == 0
    assert tenants.cli("show", dead, "--outbox", "acme").code == 4
    assert bolt["problems"] == [
        "group billing@bolt: 1 dead letter (postroom --outbox bolt dead list --from billing)",
        "topic bolt.shop.order-paid: 1 message and no subscriber (start its consumer)",
        (
            "group billing@bolt: 1 message and no consumer is alive "
            "(run it: postroom --outbox bolt consume MODULE:CONSUMER)"
        ),
    ]
    (wait,) = tenants.cli("show", dead, "--outbox", "bolt", "--json").json["waits"]
    _, *repair = shlex.split(wait["repairs"][0]["command"])
    assert tenants.cli(*repair, "--yes", "--json").json["count"] == 1


def test_show_and_the_replay_forecast_follow_a_tenants_topic_and_group(tenants):
    for name in ("acme", "bolt"):
        tenants.subscribe(f"billing@{name}", f"{name}.shop.order-placed")
    (sent,) = put("bolt")
    assert tenants.cli("relay", "--until-empty").code == 0

    shown = tenants.cli("show", sent, "tenants:billing", "--json").json
    consumed = tenants.cli("consume", "tenants:billing", "--outbox", "bolt", "--until-empty")
    replay = tenants.cli("replay", sent, "--outbox", "bolt", "--dry-run", "--json").json

    assert (shown["outbox"], consumed.code) == ("bolt", 0)
    assert [(one["consumer"], one["text"]) for one in shown["consumers"]] == [
        ("billing", "no record yet; its queue has 1 message")
    ]
    assert (
        shown["waits"][0]["repairs"][0]["command"]
        == "postroom --outbox bolt consume tenants:billing"
    )
    assert [(one["consumer"], one["duplicate"]) for one in replay["consumers"]] == [("billing", 1)]
    assert tenants.cli("show", "unknown").code == 4


def test_find_lists_the_messages_of_all_outboxes(tenants):
    ids = {(name, *put(name)) for name in ("acme", "bolt")}

    found = tenants.cli("find", "--json").json

    assert {(one["outbox"], one["id"]) for one in found["messages"]} == ids
    assert "only the newest 1" in tenants.cli("find", "--limit", "1").err


def test_doctor_prints_a_common_finding_once(tenants):
    assert tenants.cli("doctor", "tenants:billing", "tenants:mail").code == 0
    put("acme")
    put("bolt")
    discover(tenants, "bolt", "new")

    ended = tenants.cli("doctor", "tenants:billing")

    assert ended.code == 1
    assert "! outboxes acme, bolt: 1 unsent and no relay alive" in ended.out
    assert "! outbox new: " in ended.out
    assert ["new"] in [one["outboxes"] for one in tenants.cli("doctor", "--json").json["findings"]]


def test_prune_covers_all_outboxes(tenants):
    put("acme", 2)
    put("bolt")
    assert tenants.cli("relay", "--until-empty").code == 0
    discover(tenants, "bolt", "new")

    refused = tenants.cli("prune", "--inbox-older-than", "1s")
    ended = tenants.cli("prune", "--sent-older-than", "0s", "--json")

    assert (refused.code, refused.err.count("--allow-duplicates")) == (2, 1)
    assert (ended.code, ended.json["sent"], ended.json["outboxes"]["acme"]["sent"]) == (3, 3, 2)


@pytest.mark.soak
def test_topology_creates_a_queue_for_each_tenant(tenants, rabbitmq):
    def cli(*args):
        return tenants.cli(*args, "tenants:billing", "--json", POSTROOM_BROKER=rabbitmq)

    assert cli("topology", "--apply", "--outbox", "acme").code == 0
    (problem,) = cli("status").json["problems"]
    assert problem.startswith("outbox bolt: group billing@bolt: it has no queue")

    assert cli("topology", "--apply").code == 0

    put("bolt")
    assert tenants.cli("relay", "--until-empty", POSTROOM_BROKER=rabbitmq).code == 0
    assert cli("consume", "--until-empty").json["outboxes"]["bolt"]["handled"] == 1
    status = tenants.cli("status", "--json", "--outbox", "bolt", POSTROOM_BROKER=rabbitmq).json
    assert [one["group"] for one in status["broker"]["queues"]] == ["billing@bolt"]


@pytest.mark.soak
def test_more_schemas_than_are_worked_on_at_once(tenants, postgresql):
    names = [f"tenant{number}" for number in range(10)]
    discover(tenants, **{name: f"{postgresql}?schema={name}" for name in names})

    assert tenants.cli("init").code == 0

    status = tenants.cli("status", "--json", "--check")
    assert (status.code, list(status.json["outboxes"])) == (0, ["acme", *names])


async def read_until(stream, pattern):
    async with asyncio.timeout(60):
        while line := await asyncio.to_thread(stream.readline):
            if found := re.search(pattern, line):
                return found
    raise AssertionError(f"the command ended without {pattern}")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("command", "series"),
    [
        ("relay", "sent_total{outbox=cork,route=orders}"),
        ("consume tenants:billing", "handled_total{consumer=billing,outbox=cork}"),
        ("monitor tenants:billing", "consumer_paused{consumer=billing,outbox=cork}"),
    ],
)
async def test_a_service_picks_up_a_new_tenant(tenants, command, series):
    with tenants.process(*command.split(), "--listen", "127.0.0.1:0") as process:
        try:
            endpoint = Endpoint((await read_until(process.stderr, r"(http://\S+)/ready"))[1])
            async with Outboxes(
                Settings(outboxes={"cork": "sqlite:///cork.db"}, broker="memory:")
            ) as new:
                await new.migrate()
            discover(tenants, "bolt", "cork")

            async def covered():
                ready, _ = await probing.probe(endpoint.url, "ready")
                return ready == 200 and series in await endpoint.metrics()

            await until(covered)
            process.send_signal(signal.SIGTERM)
            await asyncio.to_thread(process.communicate, timeout=60)
        finally:
            process.kill()

    assert process.returncode == 0


@pytest.mark.soak
async def test_watch_shows_the_totals_of_all_outboxes(tenants):
    put("acme")
    with tenants.process("status", "--watch", "0.1") as process:
        try:
            await read_until(process.stdout, "unsent 1")
            put("bolt", 2)

            assert await read_until(process.stdout, "unsent 3")
        finally:
            process.kill()


def test_show_calls_an_async_callback_on_one_event_loop(tenants):
    (message_id,) = put("bolt")
    module, loops = sys.modules["tenants"], set()
    listed = module.urls()

    async def urls():
        loops.add(asyncio.get_running_loop())
        return listed

    module.urls = urls

    assert tenants.cli("show", message_id, "--json").json["outbox"] == "bolt"
    assert len(loops) == 1
