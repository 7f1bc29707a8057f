"""The manual's steps and the workflow's job keep to the limits of Microsoft's emulator."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from postroom.drivers import open_broker
from postroom.lab.servers.servicebus import installed
from postroom.message import Message
from tests.support.servers import missing
from tests.support.servicebus import publish
from tests.support.servicebus_emulator import CONNECTIONS, Emulator

ROOT = Path(__file__).parents[3]
MANUAL = (ROOT / "docs/drivers/servicebus.md").read_text("utf-8")
WORKFLOW = (ROOT / ".github/workflows/ci.yml").read_text("utf-8")


@pytest.fixture
def emulator():
    if not installed():
        missing("Qpid Proton")
    server = Emulator()
    server.start()
    yield server
    server.remove()


@pytest.mark.server
@pytest.mark.parametrize("options", ["", ";queues=orders"], ids=["topic", "queue"])
async def test_the_steps_of_the_manual(emulator, options):
    documented = re.search(r"POSTROOM_BROKER='(.*SAS_KEY_VALUE.*)'", MANUAL)[1]
    broker = open_broker(emulator.at_own_ports(documented) + options)
    keys = {f"order-{number}" for number in range(CONNECTIONS + 2)}
    groups = {"billing": ["orders"]}
    await broker.open()
    try:
        await broker.apply_topology(groups)
        problems = await broker.check_subscription("billing", ["orders"], repair=False)
        assert [*problems, *await broker.diagnose()] == []
        details = " ".join(part.detail for part in broker.topology(groups))
        assert all(text in details for text in ("live 1h", "detection 5m", " 10 deliveries"))

        await publish(
            broker, *(Message(type="order", topic="orders", key=key, payload=b"{}") for key in keys)
        )
        async with broker.subscribe(["orders"], group="billing", prefetch=50) as deliveries:
            while keys:
                delivery = await anext(deliveries)
                await delivery.ack()
                keys.remove(delivery.message.key)
    finally:
        await broker.close()

    assert emulator.log() == ""


@pytest.mark.soak
@pytest.mark.matrix
@pytest.mark.server
@pytest.mark.timeout(3600)
def test_the_job_of_the_workflow(emulator, tmp_path):
    job = WORKFLOW.partition("\n  service-bus:")[2]
    arguments = shlex.split(re.search(r"run: python (-m pytest .*)", job)[1])
    url = emulator.at_own_ports(re.search(r"POSTROOM_TEST_BROKER: (.*)", job)[1])

    ended = subprocess.run(
        [sys.executable, *arguments],
        cwd=tmp_path,
        env={**os.environ, "POSTROOM_TEST_BROKER": url},
        capture_output=True,
        text=True,
        check=False,
    )

    assert (ended.returncode, emulator.log()) == (0, ""), ended.stdout


@pytest.mark.parametrize("name", ["sql-server", "service-bus"])
def test_a_failure_on_microsofts_servers_fails_the_workflow(name):
    job = re.search(rf"^  {name}:\n((?:    .*\n)+)", WORKFLOW, re.MULTILINE)[1]

    assert "continue-on-error" not in job
