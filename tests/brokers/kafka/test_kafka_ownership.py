"""librdkafka aborts the process if a client is freed on one of its own threads."""

import asyncio
import socket
import subprocess
import sys
import weakref

import pytest

from postroom.brokers.kafka.topics import TopicAdmin
from postroom.errors import BrokerUnavailable

PROGRAM = """
import asyncio, gc, socket, threading, time, weakref
from confluent_kafka import TopicCollection
from postroom.brokers.kafka.topics import TopicAdmin

gc.disable()
silent = socket.create_server(("127.0.0.1", 0))
place = f"127.0.0.1:{silent.getsockname()[1]}"
abandoned = threading.Event()

def collect(_future):
    abandoned.wait(1)
    gc.collect()

def leave_in_a_cycle(admin, holder):
    futures = admin.describe_topics(TopicCollection(["t"]), request_timeout=0.1)
    futures["t"].add_done_callback(collect)  # runs on the client's own thread
    cycle = [holder]
    cycle.append(cycle)
    return weakref.ref(admin.poll.__self__)

async def driver():
    client = await TopicAdmin({"bootstrap.servers": place, "log_level": 0}, place)._get_client(1)
    return leave_in_a_cycle(client.admin, client)

async def lab():
    from postroom.lab.brokers.kafka import reader
    reader.answers = lambda *_: True
    with reader.Reader(f"kafka://{place}").requesting() as admin:
        return leave_in_a_cycle(admin, admin)

reference = asyncio.run(CREATOR())
abandoned.set()
while reference() is not None:
    time.sleep(0.01)
time.sleep(0.05)
"""


@pytest.mark.parametrize("creator", ["driver", pytest.param("lab", marks=pytest.mark.soak)])
def test_a_client_in_a_reference_cycle_is_not_destroyed_on_its_own_thread(creator):
    command = [sys.executable, "-c", PROGRAM.replace("CREATOR", creator)]

    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert result.returncode == 0, result.stderr


async def test_closing_destroys_a_client_that_a_request_still_uses():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        place = f"127.0.0.1:{silent.getsockname()[1]}"
        admin = TopicAdmin({"bootstrap.servers": place, "log_level": 0}, place)
        pinging = asyncio.create_task(admin.ping(30))
        await asyncio.sleep(0)
        reference = weakref.ref(admin._client.admin)

        await admin.close()

        assert reference() is None
        with pytest.raises(BrokerUnavailable):
            await pinging
