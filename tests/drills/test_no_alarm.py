"""Drills for trouble that must harm no message: the ledger stays right without a repair."""

import gzip
import os
import re
import resource
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import psutil
import pytest
import redis

from postroom.operations.status.stalls import STALLED_AFTER
from tests.drills import actions as do
from tests.drills.advice import printed
from tests.drills.system import Setup, System
from tests.support.servers import missing

pytestmark = [pytest.mark.soak, pytest.mark.slow, pytest.mark.server, pytest.mark.timeout(400)]


@contextmanager
def drill(folder, **setup):
    with System(Setup(**setup), folder, "") as system:
        system.open()
        yield system
        do.fix(system)
        system.put(rounds=1)
        system.wait_for_ledger()
        do.status_shows("no problems found")(system)
        assert system.ledger() == system.expected


def test_a_task_that_reports_progress_is_no_stall(tmp_path):
    with drill(tmp_path, database="postgresql", tasks=("ship",)) as system:
        do.fault("progress", "a")(system)
        system.put("a")

        end = time.monotonic() + 1.5 * STALLED_AFTER.total_seconds()
        while time.monotonic() < end:
            assert "no problems found" in system.status()
            assert not system.prometheus.alerts()
            time.sleep(5)
        assert "still working" in system.status()


def test_ticks_go_on_after_the_databases_clock_was_a_day_ahead(tmp_path):
    query = [shutil.which("faketime") or missing("faketime"), "-f", "+0", "printenv", "LD_PRELOAD"]
    wrong_clock = {"LD_PRELOAD": subprocess.check_output(query, text=True).strip()}
    wrong_clock |= {"FAKETIME": "+1d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    with drill(tmp_path, database="own postgresql", tasks=("close_day",)) as system:
        do.ticks(system)
        do.stop_database(system)
        with patch.dict(os.environ, wrong_clock):
            do.start_database(system)
        assert system.sql("select extract(epoch from now())")[0][0] > time.time() + 80_000
        do.ticks(system)

        do.stop_database(system)
        do.start_database(system)

        do.ticks(system)


def test_a_worker_that_is_killed_again_and_again_makes_no_dead_letter(tmp_path):
    with drill(tmp_path, database="postgresql", tasks=("ship",)) as system:
        do.fault("hang")(system)
        system.put(rounds=1)

        for _ in range(10):
            time.sleep(5.5)  # more than the lease of 3 s, and less than two
            system.stop("run", signal.SIGKILL)
            system.start("run")

        assert system.sql("select max(count) from postroom_start") == [(1,)]
        assert not system.sql("select id from postroom_outbox where state = 'dead'")


def test_another_producers_message_of_100_mb_is_refused_with_little_memory(tmp_path):
    payload = b'{"lines": [%s]}' % b",".join([b'{"n":1}'] * 12_500_000)
    with drill(tmp_path, broker="own redis") as system:
        with redis.Redis.from_url(system.broker_url) as client:
            (_, fields), *_ = client.xrange("postroom:order-placed")
            changes = {b"id": b"huge", b"key": b"huge", b"payload": payload}
            client.xadd("postroom:order-placed", fields | changes)
        system.put()

        system.wait_for_ledger()
        do.status_shows("1 dead")(system)
        system.finding = system.status()
        printed("dead list", shows="at most 67108864 are decoded")(system)
        system.run("dead discard huge")

        worker = psutil.Process(system.processes["run"].pid)
        assert max(map(peak_bytes, (worker, *worker.children()))) < 6 * len(payload)


def peak_bytes(process):
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) * 1024


NESTED = "[" * 100_000


@pytest.mark.parametrize(
    ("name", "content", "arguments"),
    [
        ("postroom.toml", f"x = {NESTED}".encode(), "status"),
        ("postroom.toml", b"\n" * 200_000 + b"stoer = 1\n", "status"),
        (
            "*.gz",
            gzip.compress(f'{{"x":{NESTED}'.encode()),
            "replay --archive old --since 1h --yes",
        ),
    ],
    ids=["nested settings", "blank lines", "nested archive"],
)
def test_an_oversized_file_is_refused_under_a_cap(tmp_path, name, content, arguments):
    def set_caps():
        resource.setrlimit(resource.RLIMIT_DATA, (2**29, 2**29))
        resource.setrlimit(resource.RLIMIT_CPU, (10, 10))

    with drill(tmp_path) as system:
        system.run("prune --sent-older-than 0s --archive old")
        path = next(tmp_path.rglob(name), tmp_path / name)
        path.write_bytes(content)

        done = subprocess.run(
            system._command(arguments),
            cwd=tmp_path,
            env=system._environment(),
            preexec_fn=set_caps,
            capture_output=True,
            text=True,
            check=False,
        )

        assert (done.returncode, path.name in done.stderr) == (2, True), done.stderr
        path.unlink()
