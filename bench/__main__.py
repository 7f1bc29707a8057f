"""Run `python -m bench [--store STORE] [--broker BROKER | --workers | --growth] [--only NAME]`."""

import argparse
import sys
import tempfile
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from bench import (
    report,
    suite,
)
from bench.brokers import servicebus, sqs
from bench.brokers import suite as brokers
from bench.growth import suite as growth
from bench.report import Measure, Result
from bench.workers import suite as workers

Measurements = Mapping[str, Measure]
_HOSTED = {servicebus.NAME: servicebus, sqs.NAME: sqs}
"""Brokers of which only the driver is measured, on a stand-in."""


def main() -> None:
    """Measure, print the table, and write the files that were asked for."""
    arguments = _arguments()
    with (
        tempfile.TemporaryDirectory(prefix="postroom-bench-", dir=arguments.directory) as place,
        _opened(arguments) as (database, measurements),
    ):
        directory = Path(place)
        facts = list(report.facts(directory, database, quick=arguments.quick))
        print(*facts, sep="\n")
        names = arguments.only or list(measurements)
        results = [each for name in names for each in _measured(name, directory, measurements)]
    facts.append(f"load after the run: {report.load()}")
    print("", report.as_table(results), "", facts[-1], sep="\n")
    if arguments.json:
        arguments.json.write_text(report.as_json(results), "utf-8")
    if arguments.markdown:
        arguments.markdown.write_text(report.as_markdown(results, facts), "utf-8")


@contextmanager
def _opened(arguments: argparse.Namespace) -> Iterator[tuple[str, Measurements]]:
    """Yield what the database is, and the measurements on it."""
    quick = arguments.quick
    if arguments.broker in _HOSTED:
        with _HOSTED[arguments.broker].opened(quick=quick) as opened:
            yield opened
        return
    store = "postgresql" if arguments.store == "sqlite" else arguments.store
    if arguments.growth:
        with growth.opened(store, arguments.directory, quick=quick) as opened:
            yield opened
        return
    if arguments.workers:
        options = workers.Options(
            contestants=arguments.contestant, messages=arguments.messages, rounds=arguments.rounds
        )
        with workers.opened(store, arguments.directory, options, quick=quick) as opened:
            yield opened
        return
    if arguments.broker:
        with brokers.opened(arguments.broker, store, arguments.directory, quick=quick) as opened:
            yield opened
        return
    with suite.opened(arguments.store, arguments.directory, quick=quick) as opened:
        yield opened


def _measured(name: str, directory: Path, measurements: Measurements) -> list[Result]:
    place = directory / name
    place.mkdir()
    began = time.monotonic()
    results = []
    for result in measurements[name](place):
        results.append(result)
        print(*filter(None, result.cells()), sep="  ", file=sys.stderr, flush=True)
    print(f"{name}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    return results


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description="Measure what Postroom costs. A goal that is missed is shown as missed.",
    )
    parser.add_argument(
        "--store",
        default="sqlite",
        metavar="STORE",
        help="sqlite (the default); postgresql, mysql or mariadb (a server is started); or a URL",
    )
    parser.add_argument(
        "--broker",
        default="",
        metavar="BROKER",
        help=(
            f"measure a broker, with a relay from PostgreSQL: {', '.join(brokers.BENCHMARKS)} (a "
            "server is started), or an address such as amqp://...; or servicebus or sqs, to "
            "measure only that driver on a stand-in"
        ),
    )
    parser.add_argument(
        "--growth",
        action="store_true",
        help="count the work of `postroom run` at two sizes, by default on PostgreSQL",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results as a list")
    parser.add_argument(
        "--markdown", type=Path, metavar="FILE", help="write them as a page, with the machine"
    )
    parser.add_argument(
        "--only",
        action="append",
        metavar="NAME",
        help=(
            f"only this measurement; may be repeated ({', '.join(suite.SQLITE)}; "
            f"on PostgreSQL {', '.join(suite.POSTGRESQL)}; "
            f"on MySQL and MariaDB {', '.join(suite.MYSQL)}; "
            f"with --workers {', '.join(workers.NAMES)}; "
            f"with --growth {', '.join(growth.NAMES)}; "
            f"of sqs {', '.join(sqs.NAMES)}; "
            f"of another broker {', '.join(brokers.NAMES)})"
        ),
    )
    parser.add_argument(
        "--quick", action="store_true", help="small sizes, a minute or two; the names say so"
    )
    parser.add_argument(
        "--directory", type=Path, metavar="DIR", help="where files go (default: temporary)"
    )
    _add_worker_arguments(parser)
    arguments = parser.parse_args()
    if arguments.growth and (arguments.workers or arguments.broker):
        parser.error("--growth: it runs without --workers and --broker")
    names = _names(parser, arguments)
    if unknown := set(arguments.only or ()) - set(names):
        parser.error(f"--only: {', '.join(unknown)}: there are {', '.join(names)}")
    return arguments


def _names(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> Collection[str]:
    """Return the measurements of the chosen suite."""
    store = arguments.store
    scheme = store if store.startswith("sqlite") else store.partition(":")[0]  # SQLite takes no URL
    if scheme not in suite.BY_SCHEME:
        parser.error(f"--store: {scheme!r} is none of sqlite, postgresql, mysql, mariadb")
    names: Collection[str] = suite.BY_SCHEME[scheme]
    if arguments.workers:
        if arguments.broker or names is suite.MYSQL:
            parser.error("--workers: the workers run on PostgreSQL, without --broker")
        names = workers.NAMES
    elif arguments.contestant or arguments.messages or arguments.rounds:
        parser.error("--contestant, --messages and --rounds need --workers")
    elif arguments.broker in _HOSTED:
        names = _HOSTED[arguments.broker].NAMES
    elif arguments.broker:
        if names is suite.MYSQL:
            parser.error("--broker: brokers are measured with a relay from PostgreSQL")
        benchmark = brokers.find_benchmark(arguments.broker)
        if benchmark is None:
            parser.error(
                f"--broker: use {', '.join(_HOSTED)}, one of {', '.join(brokers.BENCHMARKS)}, or "
                "the address of one of those"
            )
        names = brokers.names(benchmark)
    return growth.NAMES if arguments.growth else names


def _add_worker_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("stored messages")
    group.add_argument(
        "--workers", action="store_true", help="compare the inbox worker with PostgreSQL job queues"
    )
    group.add_argument(
        "--contestant",
        action="append",
        choices=workers.CONTESTANTS,
        help="only this worker; may be repeated (postroom-batch has batch=100)",
    )
    group.add_argument(
        "--messages", type=_positive, metavar="N", help="per run; `backlog` compares N with 10 N"
    )
    group.add_argument("--rounds", type=_positive, metavar="N", help="default: 3; `backlog`: 1")


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text)


if __name__ == "__main__":
    main()
