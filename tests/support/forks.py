"""Use a broker in a forked process."""

import asyncio
import multiprocessing
from contextlib import contextmanager


def in_child(work):
    """Run a coroutine function in a forked process, and return its result."""
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)
    child = context.Process(target=lambda: writer.send(asyncio.run(work())))
    child.start()
    writer.close()
    try:
        assert reader.poll(30)
        return reader.recv()
    finally:
        child.kill()
        child.join()
        reader.close()


@contextmanager
def preloaded(broker, state):
    with asyncio.Runner() as runner:
        if state != "created":
            runner.run(broker.open())
        if state == "used":
            runner.run(broker.ping())
        try:
            yield
            if state == "used":
                runner.run(broker.ping())
        finally:
            runner.run(broker.close())
