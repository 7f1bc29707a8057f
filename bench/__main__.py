"""Run `python -m bench [SUITE ...]`; see docs/contributing/benchmarks.md."""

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
    parser = argparse.ArgumentParser(prog="python -m bench", description="Measure Postroom.")
    add = parser.add_argument
    names = ", ".join(SUITES)
    add("suites", nargs="*", metavar="SUITE", help=f"{names} (default: {' '.join(_DEFAULT)})")
    add("--rounds", type=int, metavar="N", help="how often each case runs")
    add("--only", action="append", default=[], metavar="TEXT", help="only cases with this text")
    add("--baseline", metavar="COMMIT", help="also run that commit, in most suites")
    add("--record", action="store_true", help="replace the suites' files in bench/results")
    arguments = parser.parse_args()
    if unknown := set(arguments.suites) - SUITES.keys():
        parser.error(f"no suite is named {', '.join(unknown)}; there are {names}")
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
