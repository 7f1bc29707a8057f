"""Publish a backlog of ordinary messages with `postroom run`, here and with another commit."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

from bench.database import opened
from bench.processes import serving
from bench.report import Result
from bench.workers.drain import (
    BASELINE,
    Run,
    Work,
    environment,
    fill,
    new_database,
    python_process,
    ratios,
    sample_progress,
    summarize,
)
from postroom import Route, Settings
from postroom.broker import Builder, Keeper
from postroom.drivers import broker_of
from postroom.lab.servers import kafka, rabbitmq

_APP = "from postroom import Postroom, Settings\napp = Postroom(Settings(store={!r}, broker={!r}))"


def measure(server: str, count: int, rounds: int, directory: Path) -> Iterator[Result]:
    """Yield the ratios of alternating rounds."""
    for driver, start in (("RabbitMQ", rabbitmq.any_server), ("Kafka", kafka.any_server)):
        names = ["current", "baseline"]
        runs: dict[str, list[Run]] = {name: [] for name in names}
        with serving(driver, start) as url:
            broker = url.partition("?")[0]
            for _ in range(rounds):
                for name in names:
                    runs[name].append(asyncio.run(_publish(server, broker, name, count, directory)))
                names.reverse()
        title = f"{driver}, {count:,} messages: against {'the baseline' if BASELINE else 'itself'}"
        goal = 1 if BASELINE else None
        yield from ratios(title, runs["current"], runs["baseline"], goal)


async def _publish(server: str, broker_url: str, name: str, count: int, directory: Path) -> Run:
    topic = f"bench-{uuid4().hex[:8]}"
    log = directory / "relay.log"
    async with (
        new_database(server) as (url, connection),
        opened(broker_of(Settings(broker=broker_url))) as broker,
    ):
        if isinstance(broker, Builder):
            await broker.apply_topology({topic: [topic]})
        await fill(url, connection, count, Work().keys, Route(topic=topic))
        await connection.execute(
            "create view effect as select seq from postroom_outbox where state = 'sent'; analyze"
        )
        module = topic.replace("-", "_")
        (directory / f"{module}.py").write_text(_APP.format(url, broker_url))
        env = environment(url, name, Work())
        with python_process(("postroom", "--app", f"{module}:app", "run"), env, log) as process:
            samples = await sample_progress(connection, process, count, log)
        if isinstance(broker, Keeper):
            await broker.drop_group(topic)
    return summarize(samples, count)
