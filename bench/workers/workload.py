"""What the benchmark and its worker processes agree on."""

import json
import os
from importlib import import_module
from types import ModuleType

CONCURRENCY = 8
TYPE = "t"
CONSUMER = "c"
PADDING = "x" * 280
CLAIM = """
delete from job
where id = (select id from job order by id limit 1 for update skip locked)
returning payload
"""
"""How the hand-written workers take a job, in the transaction of its effect."""


def payload(number: int) -> bytes:
    """Return about 300 bytes of JSON."""
    return json.dumps({"n": number, "pad": PADDING}, separators=(",", ":")).encode()


def number_in(body: bytes) -> int:
    """Decode a payload, as every handler does."""
    return json.loads(body)["n"]


def setting(name: str) -> str:
    """Return a value that the benchmark has passed to this worker process."""
    return os.environ[f"BENCH_{name}"]


def client() -> ModuleType:
    """Import only this worker's database library, so that the others add no memory."""
    return import_module(f"bench.workers.with_{setting('CLIENT')}")
