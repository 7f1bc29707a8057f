"""`status --watch`: refresh the status until the command is stopped."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import typer
from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text
from typer.core import TyperCommand

from postroom._internal.redact import redacted
from postroom.cli.output import format_time, out, printable
from postroom.cli.runtime import covers_all, global_options, opened, opened_all, stopped_by_signals
from postroom.cli.views.overview import overview_screen, overview_totals
from postroom.cli.views.status import status_screen
from postroom.errors import StoreUnavailable
from postroom.operations import Operations, Status
from postroom.operations.members import AnyConsumer, for_outbox
from postroom.operations.status.overview import Overview, Overviews
from postroom.operations.status.totals import totals

_DEFAULT_SECONDS = "2"
_TIMEOUT = 10.0
"""Seconds that a refresh waits for the databases of many outboxes."""


class WatchCommand(TyperCommand):
    """A command whose `--watch` may come without a value, which Typer cannot declare."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Insert the default where the end, an option or a MODULE:CONSUMER follows `--watch`."""
        completed = list(args)
        for index, arg in enumerate(args):
            following = args[index + 1] if args[index + 1 :] else "--"
            if arg == "--watch" and (following.startswith("--") or ":" in following):
                completed[index] = f"--watch={_DEFAULT_SECONDS}"
        return super().parse_args(ctx, completed)


async def watch_status(
    context: typer.Context,
    consumers: Sequence[AnyConsumer],
    *,
    max_age: timedelta | None,
    seconds: float,
) -> None:
    """Refresh the status until SIGTERM or Ctrl-C, also while a database is unavailable."""
    stop, console = asyncio.Event(), out()
    read, previous, outbox = None, None, global_options(context).outbox
    async with AsyncExitStack() as stack:
        stack.enter_context(stopped_by_signals(stop))
        live = stack.enter_context(Live(console=console, auto_refresh=False))
        while not stop.is_set():
            screen: RenderableType
            try:
                read = read or await _reader(context, stack, consumers, max_age)
                status = await read()
            except StoreUnavailable as error:
                problem = f"! the database is unavailable, retrying: {redacted(error.reason)}"
                screen = Text(printable(f"{format_time(datetime.now(UTC))}\n{problem}"), "red")
            else:
                body = (
                    overview_screen(status)
                    if isinstance(status, Overview)
                    else status_screen(status, outbox)
                )
                screen = Group(Text(trend(status, previous)), body)
                previous = status
            if console.is_terminal:
                live.update(screen, refresh=True)
            else:
                console.print(screen)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await stop.wait()


def trend(status: Status | Overview, previous: Status | Overview | None) -> str:
    """Return the time and the totals, each with its change per second since `previous`."""
    (at, counts), (then, before) = _totals(status), _totals(previous or status)
    seconds = (at - then).total_seconds()
    parts = [format_time(at)]
    for name, count in counts.items():
        changed = seconds > 0 and count != before[name]
        rate = f" ({(count - before[name]) / seconds:+.1f}/s)" if changed else ""
        parts.append(f"{name} {count}{rate}")
    return "  ".join(parts)


def _totals(status: Status | Overview) -> tuple[datetime, Mapping[str, int]]:
    if isinstance(status, Overview):
        return status.shared.at, overview_totals(status)
    return status.at, totals(status)


async def _reader(
    context: typer.Context,
    stack: AsyncExitStack,
    consumers: Sequence[AnyConsumer],
    max_age: timedelta | None,
) -> Callable[[], Awaitable[Status | Overview]]:
    """Open what the command covers, and return the function that reads its status."""
    if covers_all(context):
        outboxes = await stack.enter_async_context(opened_all(context))
        overviews = Overviews(
            outboxes, consumers, timeout=_TIMEOUT, monitoring=False, max_age=max_age
        )
        stack.push_async_callback(overviews.close)
        return overviews.take
    postroom = await stack.enter_async_context(opened(context))
    own = for_outbox(postroom, consumers)
    return partial(Operations(postroom).status, *own, max_age=max_age, probe=True)
