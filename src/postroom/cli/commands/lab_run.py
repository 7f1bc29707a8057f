"""Run the lab and display its progress and results; the only module that imports the lab."""

import asyncio
import shutil
import signal
import tempfile
import time
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import typer
from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from postroom._internal.redact import redacted
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.output import eprint, err, out, print_json, print_table
from postroom.lab import brokers, html_report, runner
from postroom.lab.brokers.base import EMBEDDED, STAND_IN
from postroom.lab.databases.urls import MYSQL_FLAVOURS, store_of
from postroom.lab.errors import BrokerUnreachable, DriverMissing, Unavailable
from postroom.lab.faults.planted_bugs import PLANTS
from postroom.lab.report import FIGURES, Report, Result
from postroom.lab.runner import Plan, Skipped, Started
from postroom.lab.servers.postgresql import ServerMissing
from postroom.operations.notices import counted

__all__ = ["PLANTS", "Plan", "list_scenarios", "run_plan"]

_STDOUT = Path("-")
_HEADERS = {
    "duplicate_effects": "duplicate\neffects",
    "out_of_order": "out of\norder",
}
"""Column headers that are too long for one line."""
_NAIVE = "naive (baseline\nwithout Postroom)"
_LEGEND = (
    "ghosts: messages without a committed order; resent: duplicates that reached the broker;\n"
    "kills: processes killed with SIGKILL; recovery: time from the last fault until drained"
)


class _Display:
    """Shows a run: one line per finished scenario, plus live progress on a terminal."""

    def __init__(self, plan: Plan) -> None:
        """Print the header, with the seed that reproduces the storm."""
        self._console = err()
        self._running: dict[str, float] = {}
        self._done = 0
        text = f"failure lab, seed {plan.seed}"
        if any(map(plan.includes, runner.STORMS)):
            text += f", storm of {plan.seconds:g} s"
        if plan.plant:
            text += f", planted bug: {plan.plant} ({PLANTS[plan.plant]})"
        self._console.print(Text(text, style="bold"), soft_wrap=True)

    def live(self) -> AbstractContextManager[object]:
        """Show the running scenarios during the block, on a terminal."""
        if not self._console.is_terminal:
            return nullcontext()
        return Live(
            get_renderable=self._progress,
            console=self._console,
            transient=True,
            refresh_per_second=4,
        )

    def note(self, update: Started | Skipped | Result) -> None:
        """Report a scenario that started, was skipped or finished."""
        if isinstance(update, Skipped):
            line = Text(f"-- {update.name}: SKIPPED, {update.reason}", style="yellow")
            self._console.print(line, soft_wrap=True)
            return
        if isinstance(update, Started):
            self._running[update.name] = time.monotonic()
            return
        self._running.pop(update.name, None)
        self._done += 1
        self._console.print(_line(update), soft_wrap=True)

    def print_report(self, report: Report, console: Console) -> None:
        """Print the results table and the failed checks."""
        console.print(_table(report))
        console.print(Text(_LEGEND, style="dim"), soft_wrap=True)
        for result in report.scenarios:
            for note in result.notes:
                console.print(Text(f"{result.name}: {note}"), soft_wrap=True)
            for what in result.failed:
                console.print(Text(f"{result.name}: check failed: {what}", style="red"))
        if report.plant:
            _print_plant(report, console)
        if report.note:
            console.print(Text(report.note, style="yellow"), soft_wrap=True)
        if report.kept:
            console.print(f"the schemas {report.kept}_* were kept in the database")
        if report.naive is not None and report.scenarios:
            console.print(_totals("without Postroom", [report.naive]), soft_wrap=True)
            console.print(_totals("with Postroom", report.scenarios), soft_wrap=True)
        verdict = "passed" if report.passed else "FAILED"
        kills = sum(result.kills for result in report.scenarios)
        number = len(report.scenarios)
        text = f"{verdict}: {counted(number, 'scenario')}, {counted(kills, 'kill')}"
        if report.naive is not None and not report.scenarios:
            naive_kills = counted(report.naive.kills, "kill")
            text = f"only the baseline ran, so nothing was verified: {naive_kills}"
        text += f", seed {report.seed}"
        if report.skipped:
            text += f"; skipped: {', '.join(report.skipped)}"
        console.print(Text(text, style="bold green" if report.passed else "bold red"))

    def _progress(self) -> Table:
        table = Table.grid(padding=(0, 2))
        for name, began in self._running.items():
            table.add_row(Text(name, style="cyan"), Text(f"{time.monotonic() - began:.0f} s"))
        table.add_row(Text(f"{self._done} done", style="dim"), Text(""))
        return table


def _line(result: Result) -> Text:
    line = Text()
    naive = result.name == "naive"
    mark = (
        ("--", "yellow")
        if naive
        else (("ok", "green") if result.passed else ("FAILED", "bold red"))
    )
    line.append(f"{mark[0]} ", style=mark[1])
    messages = counted(result.verdict.messages, "message")
    line.append(f"{result.name}: {messages}, {counted(result.kills, 'kill')}")
    if naive:
        line.append(" (baseline without Postroom, expected to fail)", style="dim")
    bad = [f"{count} {name.replace('_', ' ')}" for name, count in result.figures().items() if count]
    # An interrupted run prints no summary, so the line names the cause.
    if causes := bad or result.failed[:1]:
        line.append(f": {', '.join(causes)}", style="yellow" if naive else "red")
    line.append(f" ({result.seconds:.1f} s)", style="dim")
    return line


def _totals(label: str, results: Sequence[Result]) -> Text:
    totals = [counted(sum(result.verdict.messages for result in results), "message")]
    for name in FIGURES:
        total = sum(result.figures()[name] for result in results)
        totals.append(f"{total} {name.replace('_', ' ')}")
    return Text(f"{label}: {', '.join(totals)}")


def _table(report: Report) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    table.add_column("scenario")
    for head in (
        "messages",
        *(_HEADERS.get(name, name) for name in FIGURES),
        "resent",
        "kills",
        "recovery",
    ):
        table.add_column(head, justify="right")
    for result in report.scenarios:
        table.add_row(*_cells(result, result.name))
    if report.naive is not None:
        table.add_section()
        table.add_row(*_cells(report.naive, _NAIVE), style="yellow")
    return table


def _cells(result: Result, name: str) -> list[Text]:
    verdict = result.verdict
    counts = [Text(str(n), style="bold red" if n else "") for n in result.figures().values()]
    return [
        Text(name, style="" if result.passed else "bold"),
        Text(str(verdict.messages)),
        *counts,
        Text(str(verdict.resent)),
        Text(str(result.kills)),
        Text(f"{result.recovery_seconds:.1f} s"),
    ]


def _print_plant(report: Report, console: Console) -> None:
    caught = report.caught()
    if not caught:
        console.print(Text(f"{report.plant} was NOT caught", style="bold red"))
    for scenario, figures in caught.items():
        counts = ", ".join(f"{name} = {count}" for name, count in figures.items())
        console.print(Text(f"{report.plant} was caught by {scenario}: {counts}"), soft_wrap=True)


def list_scenarios() -> None:
    """Print the scenarios."""
    print_table(("scenario", "needs", "what happens"), runner.names())


def run_plan(plan: Plan, *, keep: Path | None, json: Path | None, html: Path | None) -> None:
    """Run the plan and report the results; exits with 1 if a scenario failed."""
    _check(plan)
    for path in (json, html):
        if path is not None and not path.absolute().parent.is_dir():
            raise InvalidUsage(f"the folder {path.absolute().parent} does not exist")
    display = _Display(plan)
    with _folder(keep) as root, display.live():
        report = _run(plan, root, display, keep=keep is not None)
    _report(report, display, json=json, html=html)
    if not report.passed:
        raise typer.Exit(Exit.PROBLEM)


def _check(plan: Plan) -> None:
    """Reject a plan that cannot run, and suggest valid options."""
    if not store_of(plan.store):
        raise InvalidUsage(
            f"unknown store {redacted(plan.store)!r}",
            fix="use sqlite, postgresql, mysql, mariadb, or the URL of such a server",
        )
    if store_of(plan.store) in MYSQL_FLAVOURS and "?" in plan.store:
        raise InvalidUsage(
            "the lab's own MySQL clients support no options in the URL",
            fix="remove the part from the question mark on",
        )
    if plan.broker != EMBEDDED and not brokers.name_of(plan.broker):
        raise InvalidUsage(
            f"unknown broker {redacted(plan.broker)!r}",
            fix=f"use embedded, {', '.join(brokers.BROKERS)}, or a URL such as "
            "amqp://user:password@host:port/vhost",
        )
    kind = brokers.name_of(plan.broker)
    if plan.broker != kind and STAND_IN in brokers.capabilities(kind):
        raise InvalidUsage(
            "the lab cannot use a hosted broker: only its own stand-in can expire locks, "
            "throttle requests and cut connections on demand",
            fix=f"use --broker {kind}",
        )
    known = [name for name, _, _ in runner.names()]
    runnable = {*(one.name for one in replace(plan, only=(), plant="").selected()), *runner.STORMS}
    for name in plan.only:
        if name not in known:
            raise InvalidUsage(f"unknown scenario {name!r}", fix="see `postroom lab --list`")
        if name not in runnable:
            raise InvalidUsage(
                f"{name} cannot run on this store and broker",
                fix="see what it needs in `postroom lab --list`",
            )
    if plan.plant and plan.plant not in PLANTS:
        raise InvalidUsage(
            f"unknown planted bug {plan.plant!r}", fix=f"use one of {', '.join(PLANTS)}"
        )
    if not plan.selected() and not any(map(plan.includes, runner.STORMS)):
        raise InvalidUsage(
            f"no scenario catches {plan.plant} on {redacted(plan.store)} "
            f"and {redacted(plan.broker)}",
            fix=_options_that_catch(plan),
        )


def _options_that_catch(plan: Plan) -> str:
    """Return the options with which a scenario catches the planted bug."""
    for broker in (EMBEDDED, *brokers.BROKERS):
        for store in ("sqlite", "postgresql"):
            if replace(plan, store=store, broker=broker).selected():
                return f"use --store {store} --broker {broker}"
    return "omit --only"


@contextmanager
def _folder(keep: Path | None) -> Iterator[Path]:
    """Yield a folder for the run's files: `keep`, or a temporary one that is removed afterwards."""
    if keep is not None:
        if keep.exists() and (not keep.is_dir() or any(keep.iterdir())):
            raise InvalidUsage(f"--keep needs a new or empty folder, and {keep} is not one")
        keep.mkdir(parents=True, exist_ok=True)
        yield keep.absolute()
        eprint(f"all files were kept in {keep.absolute()}")
        return
    root = Path(tempfile.mkdtemp(prefix="postroom-lab-"))
    try:
        yield root
    finally:
        shutil.rmtree(root, ignore_errors=True)


def _run(plan: Plan, root: Path, display: _Display, *, keep: bool) -> Report:
    stopped: list[int] = []
    try:
        work = runner.run(plan, root, display.note, keep=keep)
        return asyncio.run(_stoppable(work, stopped))
    except asyncio.CancelledError:
        raise typer.Exit(128 + stopped[0]) from None
    except (DriverMissing, ServerMissing) as error:
        raise InvalidUsage(str(error)) from error
    except BrokerUnreachable as error:
        raise CommandFailed(Exit.UNREACHABLE, str(error)) from error
    except Unavailable as error:
        raise CommandFailed(
            Exit.UNREACHABLE, f"{redacted(plan.store)} cannot be used: {error}"
        ) from error
    except KeyboardInterrupt:
        raise typer.Exit(128 + signal.SIGINT) from None


def _report(report: Report, display: _Display, *, json: Path | None, html: Path | None) -> None:
    """Print the report, and write the requested JSON and HTML files."""
    display.print_report(report, err() if json == _STDOUT else out())
    if json == _STDOUT:
        print_json(report.to_dict())
    elif json is not None:
        report.write(json)
    if html is not None:
        html_report.write(report, html)


async def _stoppable(run: Coroutine[Any, Any, Report], stopped: list[int]) -> Report:
    """Run the lab; SIGTERM and SIGINT end it, with all its processes."""
    work = asyncio.create_task(run)

    def stop(number: int) -> None:
        stopped.append(number)
        work.cancel()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        loop.add_signal_handler(number, stop, number)
    return await work
