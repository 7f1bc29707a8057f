"""The read-only command `status`."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Annotated

import typer
from rich.console import RenderableType

from postroom.cli.commands.status_watch import WatchCommand, watch_status
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.filters import parse_duration
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import NO_OUTBOX
from postroom.cli.output import out, print_json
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
)
from postroom.cli.suggestions import program_of
from postroom.cli.views.overview import overview_document, overview_screen
from postroom.cli.views.status import status_document, status_screen
from postroom.operations.status.model import Overview
from postroom.operations.status.reader import StatusReader

app = typer.Typer()

_TIMEOUT, _WATCH_TIMEOUT = 30.0, 10.0
"""Seconds to wait for the databases of consumers and of many outboxes."""


@app.command(
    cls=WatchCommand,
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
        run(watch_status(opening, screen, seconds=watch))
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
