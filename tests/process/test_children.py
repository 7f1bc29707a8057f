"""The forked children of a worker end with it, so that its sockets close."""

import socket
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

WORKER = """
import asyncio, multiprocessing, os, socket, sys, threading, time
from concurrent.futures import ProcessPoolExecutor
from postroom import Consumer, Message
from postroom.brokers.memory import MemoryBroker
from postroom.stores.memory import MemoryStore

store, broker = MemoryStore(), MemoryBroker()
consumer = Consumer("jobs", begin=store.begin, store=store)

def report_and_wait():
    print(os.getpid(), flush=True)
    time.sleep(120)

def pool():
    context = multiprocessing.get_context("fork")
    ProcessPoolExecutor(2, context).submit(report_and_wait).result()

def ended_thread():
    thread = threading.Thread(target=lambda: os.fork() or (time.sleep(0.5), report_and_wait()))
    thread.start()
    thread.join()

def grandchild():
    if not os.fork():
        if os.fork():
            os._exit(0)
        report_and_wait()

def daemon():
    if not os.fork():
        os.setsid()
        database.close()
        report_and_wait()

@consumer.on("job")
def job(message):
    globals()[sys.argv[1]]()
    time.sleep(120)

async def main():
    await store.open()
    await broker.open()
    await broker.publish([Message(type="job", topic="job", payload=b"")], timeout=consumer.lease)
    await consumer.run(broker, asyncio.Event())

database = socket.socket(fileno=int(sys.argv[2]))
asyncio.run(main())
"""


@pytest.mark.crash
@pytest.mark.soak_except("pool")
@pytest.mark.parametrize("way", ["pool", "ended_thread", "grandchild", "daemon"])
def test_the_sockets_of_a_killed_worker_close(way):
    server, client = socket.socketpair()
    command = [sys.executable, "-W", "ignore", "-c", WORKER, way, str(client.fileno())]
    with (
        server,
        subprocess.Popen(command, stdout=subprocess.PIPE, pass_fds=[client.fileno()]) as worker,
    ):
        client.close()
        family = [psutil.Process(worker.pid)]
        try:
            child = psutil.Process(int(worker.stdout.readline()))
            family += [child, *family[0].children(recursive=True)]

            worker.kill()
            worker.wait()

            server.settimeout(30)
            assert server.recv(1) == b""
            if way == "daemon":
                with pytest.raises(psutil.TimeoutExpired):
                    child.wait(1)
                assert child.status() != psutil.STATUS_ZOMBIE
        finally:
            for process in family:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
