"""The command `reconcile`, on an outbox and two consumers that each lack one message in 1,000."""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.processes import peak_megabytes
from bench.report import Result, compared
from bench.scale import Scale

_APP = """
from postroom import Postroom, Settings
from postroom.stores.postgresql import PostgresqlStore

outbox = PostgresqlStore({url!r}, schema={outbox!r})
app = Postroom(Settings(broker="sqlite:///broker.db"), store=outbox)
for name, schema in {inboxes!r}.items():
    store = PostgresqlStore({url!r}, schema=schema)
    app.consumer(name, begin=object, store=store).on({topic!r})(print)
"""
_MARK = """
insert into {schema}.postroom_inbox (handled_at, consumer, message_key, message_id)
select created_at, '{name}', sha256(convert_to(id, 'UTF8')), id from postroom_outbox
where version >= {first} and version % 1000 <> 999
"""


def measure(outbox: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Time the whole process, at a tenth of the rows and at all of them."""
    large, runs = scale.sent // 2, []
    with (
        prepared(outbox.url, "billing", outbox.directory) as billing,
        prepared(outbox.url, "shipping", outbox.directory) as shipping,
    ):
        inboxes = {"billing": billing.schema, "shipping": shipping.schema}
        source = _APP.format(
            url=outbox.url, outbox=outbox.schema, inboxes=inboxes, topic=fixtures.topic()
        )
        (outbox.directory / "shop.py").write_text(source)
        for first, size in ((0, large // 10), (large // 10, large)):
            settled = str(time.time_ns() // 1000)
            asyncio.run(outbox.add(size - first, first, state="sent", settled=settled))
            marks = [_MARK.format(schema=inboxes[name], name=name, first=first) for name in inboxes]
            asyncio.run(outbox.sql(*marks, "analyze"))
            asyncio.run(outbox.flush())
            runs.append(_run(outbox, size))
    (small_seconds, _), (seconds, megabytes) = runs
    name = f"reconcile, {large:,} messages"
    yield Result(name=f"{name}: time", value=seconds, unit="s", goal=60)
    yield Result(name=f"{name}: peak memory", value=megabytes, unit="MB", goal=150)
    yield compared(f"{name}: against a tenth", [(seconds, small_seconds)], unit="s", goal=12)


def _run(outbox: PostgresqlDatabase, size: int) -> tuple[float, float]:
    command = [sys.executable, "-m", "postroom", "--app=shop:app", "reconcile", "--json"]
    began, megabytes = time.monotonic(), 0.0
    with subprocess.Popen(
        [*command, "--limit=1"], cwd=outbox.directory, stdout=subprocess.PIPE
    ) as process:
        while process.poll() is None:
            with suppress(OSError, RuntimeError):  # it has just exited
                megabytes = peak_megabytes(process.pid)
            time.sleep(0.02)
        report = json.loads(process.communicate()[0])
    assert (report["sent"], report["missing"]) == (size, 2 * (size // 1000)), report
    return time.monotonic() - began, megabytes
