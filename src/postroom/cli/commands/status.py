"""The read-only command `status`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
)
from datetime import UTC, datetime
from typing import Annotated, Any

import typer
from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text
from typer.core import TyperCommand

from postroom._internal.redact import redacted
from postroom._internal.tasks import unless_stopped
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.filters import parse_duration
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import NO_OUTBOX
from postroom.cli.output import format_time, out, print_json, printable
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    covers_all,
    examples,
    global_options,
    import_paths,
    opened,
    opened_all,
    run,
    stopped_by_signals,
)
from postroom.cli.suggestions import program_of
from postroom.cli.views.status import (
    overview_document,
    overview_screen,
    overview_totals,
    status_document,
    status_screen,
)
from postroom.errors import StoreUnavailable
from postroom.operations.status.model import Overview
from postroom.operations.status.reader import StatusReader

app = typer.Typer()

_TIMEOUT, _WATCH_TIMEOUT = 30.0, 10.0
"""Seconds to wait for the databases of consumers and of many outboxes."""
_DEFAULT_SECONDS = "2"


class _WatchCommand(TyperCommand):
    """A command whose `--watch` may come without a value, which Typer cannot declare."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Insert the default where the end, an option or a MODULE:CONSUMER follows `--watch`."""
        completed = list(args)
        for index, arg in enumerate(args):
            following = args[index + 1] if args[index + 1 :] else "--"
            if arg == "--watch" and (following.startswith("--") or ":" in following):
                completed[index] = f"--watch={_DEFAULT_SECONDS}"
        return super().parse_args(ctx, completed)


@app.command(
    cls=_WatchCommand,
    epilog=examples(
        "postroom status",
        "postroom status shop.billing:consumer  # its database and queue too",
        "postroom status --watch",
        "postroom status --watch 10",
        "postroom status --check --max-age 10m  # exit code 1 on a problem",
        "postroom status --json | jq .outbox.unsent",
    ),
)
def status(
    context: typer.Context,
    paths: Consumers = None,
    *,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 1 if there is any problem.")
    ] = False,
    max_age: Annotated[
        str | None,
        typer.Option(
            "--max-age",
            help="The longest acceptable wait; default: from the health settings.",
        ),
    ] = None,
    watch: Annotated[
        float | None,
        typer.Option(
            "--watch", min=0.1, metavar="[SECONDS]", help="Refresh at this interval; default: 2."
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Show the outbox, the relays, the queues and any problems; needs no running relay."""
    if watch and (as_json or check):
        raise InvalidUsage("--watch goes with neither --json nor --check")
    limit = None if max_age is None else parse_duration(max_age, "--max-age")
    consumers = chosen_consumers(context, paths)

    many, outbox = covers_all(context), global_options(context).outbox

    @asynccontextmanager
    async def opening() -> AsyncIterator[StatusReader]:
        async with opened_all(context) if many else opened(context) as host:
            timeout = _WATCH_TIMEOUT if watch else _TIMEOUT
            reader = StatusReader(
                host,
                consumers,
                probe=True,
                probe_brokers=False,
                paths=import_paths(context),
                max_age=limit,
                timeout=timeout,
                close_stores=not watch,
            )
            async with aclosing(reader):
                yield reader

    async def read() -> Overview:
        async with opening() as reader:
            return await reader.overview()

    def screen(overview: Overview) -> RenderableType:
        if many:
            return overview_screen(overview, program_of(context))
        return status_screen(overview.shared, outbox, program_of(context))

    if watch:
        run(_watch(opening, screen, seconds=watch))
        return
    overview = run(read())
    if as_json:
        print_json(
            overview_document(overview) if many else status_document(overview.shared, outbox)
        )
    else:
        out().print(screen(overview))
    _exit(overview, check=check)
    if check and many and not overview.outboxes:
        raise CommandFailed(Exit.PROBLEM, f"discovery: {NO_OUTBOX}", fix="check the callback")


def _exit(overview: Overview, *, check: bool) -> None:
    down = any(isinstance(status, str) for status in overview.outboxes.values())
    if down or any(overview.shared.consumer_databases.values()):
        raise typer.Exit(int(Exit.UNREACHABLE))
    if check and overview.problems:
        raise typer.Exit(int(Exit.PROBLEM))
    if any(broker.error for broker in overview.shared.brokers):
        raise typer.Exit(int(Exit.UNREACHABLE))
    if overview.discovery:
        raise typer.Exit(int(Exit.USAGE))


async def _watch(
    opening: Callable[[], AbstractAsyncContextManager[StatusReader]],
    render: Callable[[Overview], RenderableType],
    *,
    seconds: float,
) -> None:
    """Refresh the status until SIGTERM or Ctrl-C, also while a database is unavailable."""
    stop, console = asyncio.Event(), out()
    reader: StatusReader | None = None
    previous = None
    async with AsyncExitStack() as stack:
        stack.enter_context(stopped_by_signals(stop))
        live = stack.enter_context(Live(console=console, auto_refresh=False))
        while not stop.is_set():
            screen: RenderableType
            try:
                if reader is None:
                    reader = await stack.enter_async_context(opening())
                status = await reader.overview()
            except StoreUnavailable as error:
                problem = f"! the database is unavailable, retrying: {redacted(error.reason)}"
                screen = Text(printable(f"{format_time(datetime.now(UTC))}\n{problem}"), "red")
            else:
                screen = Group(Text(trend(status, previous)), render(status))
                previous = status
            if console.is_terminal:
                live.update(screen, refresh=True)
            else:
                console.print(screen)
            await unless_stopped(asyncio.sleep(seconds), stop)


def trend(status: Overview, previous: Overview | None) -> str:
    """Return the time and the totals, each with its change per second since `previous`."""
    previous = previous or status
    counts, before = overview_totals(status), overview_totals(previous)
    seconds = (status.shared.at - previous.shared.at).total_seconds()
    parts = [format_time(status.shared.at)]
    for name, count in counts.items():
        changed = seconds > 0 and count != before[name]
        rate = f" ({(count - before[name]) / seconds:+.1f}/s)" if changed else ""
        parts.append(f"{name} {count}{rate}")
    return "  ".join(parts)
