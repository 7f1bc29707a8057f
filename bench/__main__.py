"""Measure Postroom against its peers; docs/contributing/benchmarks.md has the method.

suites:
  consume           A backlog in RabbitMQ and Kafka becomes ORM rows, with Postroom and
                    FastStream
  end-to-end        The highest steady rate from one service's commit to another's, and the
                    latency at half of it
  steady            CPU time, latency and statements when idle and at 5, 20 and 200 messages a
                    second; it skips MySQL and PgBouncer if they are not installed. Also the
                    commits that wait for NOTIFY
  steady-tasks      The same for async, sync and Django tasks, against Procrastinate and
                    PgQueuer
  memory            A worker's peak memory during 200,000 messages, with batch=100
  memory-unbatched  The same without batches, in about twenty minutes
  advice            Four backlogs before and after the change that status advises; it fails if
                    the advice is wrong
  tasks             A backlog of tasks, against Celery, Procrastinate and PgQueuer
  relay             A backlog in the outbox, to four brokers
  debezium          The same to Kafka, against Debezium
  amqp-client       The CPU time of Postroom's AMQP client to publish and to consume a message,
                    against aio-pika
  put               A transaction with and without a message
  embedded          The README's shop.py, on SQLite with the embedded broker
  wide              Puts, backlogs, tests, webhooks, commands and console pages on SQLite,
                    PostgreSQL and MySQL, each beside a baseline that its row names; the worst
                    ratio comes first. About seven minutes
  move              The time and memory of postroom move for 100,000 and a million ids
  growth            The database's work for a message, at a usual size and at ten times that; it
                    needs make servers
"""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench import (
    advice,
    amqp_client,
    consume,
    embedded,
    end_to_end,
    memory,
    move,
    put,
    relay,
    report,
    tasks,
)
from bench.growth import suite as growth
from bench.report import Result
from bench.service import RunFailed
from bench.steady import suite as steady
from bench.steady import tasks as steady_tasks
from bench.testbed import Bench
from bench.wide import suite as wide
from postroom.lab.servers.postgresql import ServerMissing


class Suite(NamedTuple):
    """A group of measurements, and its default number of rounds."""

    measure: Callable[[Bench], Iterator[Result]]
    rounds: int


SUITES = {
    "consume": Suite(consume.measure, 1),
    "end-to-end": Suite(end_to_end.measure, 1),
    "steady": Suite(steady.measure, 1),
    "steady-tasks": Suite(steady_tasks.measure, 1),
    "memory": Suite(partial(memory.measure, batch=100), 1),
    "memory-unbatched": Suite(partial(memory.measure, batch=1), 1),
    "advice": Suite(advice.measure, 1),
    "tasks": Suite(tasks.measure, 3),
    "relay": Suite(relay.measure, 3),
    "debezium": Suite(relay.measure_debezium, 3),
    "amqp-client": Suite(amqp_client.measure, 3),
    "put": Suite(put.measure, 3),
    "embedded": Suite(embedded.measure, 3),
    "move": Suite(move.measure, 1),
    "growth": Suite(growth.measure, 1),
    "wide": Suite(wide.measure, 1),
}
_DEFAULT = ("consume", "end-to-end", "steady", "memory")


def main() -> None:
    """Run the suites, and print their results."""
    arguments = _parse_arguments()
    # As an exception, so that the workers and servers are stopped.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    results: list[Result] = []
    with (
        tempfile.TemporaryDirectory(prefix="postroom-bench-") as folder,
        closing(Bench(directory=Path(folder), only=arguments.only)) as bench,
    ):
        setup = list(report.describe_setup(bench.directory))
        print(*setup, sep="\n", flush=True)
        if arguments.baseline:
            bench.baseline = _export_source(arguments.baseline, bench.directory)
        for name in arguments.suites or _DEFAULT:
            began = time.monotonic()
            bench.rounds = arguments.rounds or SUITES[name].rounds
            measured = list(SUITES[name].measure(bench))
            if measured:
                print(f"\n{name}, {time.monotonic() - began:.0f} s")
                print(report.as_table(measured), flush=True)
            if arguments.record:
                report.record(name, setup, measured)
            results += measured
    if not results:
        sys.exit("--only matches no case of these suites")
    if goals := [result for result in results if result.verdict]:
        print("\nGoals", report.as_table(goals), sep="\n")


def _export_source(commit: str, directory: Path) -> Path:
    archive = directory / "baseline.zip"
    report.git("archive", f"--output={archive}", commit, "src")
    shutil.unpack_archive(archive, directory)
    return directory / "src"


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("suites", nargs="*", metavar="SUITE", help=f"default: {' '.join(_DEFAULT)}")
    add("--rounds", type=int, metavar="N", help="how often each case runs")
    add("--only", action="append", default=[], metavar="TEXT", help="only cases with this text")
    add("--baseline", metavar="COMMIT", help="also run that commit, in most suites")
    add("--record", action="store_true", help="replace the suites' files in bench/results")
    arguments = parser.parse_args()
    if unknown := set(arguments.suites) - SUITES.keys():
        parser.error(f"no suite is named {', '.join(unknown)}; there are {', '.join(SUITES)}")
    if arguments.rounds is not None and arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    if arguments.record and arguments.only:
        parser.error("--record needs whole suites; leave out --only")
    return arguments


if __name__ == "__main__":
    try:
        main()
    except (RunFailed, ServerMissing) as error:
        sys.exit(str(error))
