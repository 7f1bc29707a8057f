"""The read-only command `status`."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated

import typer

from postroom.cli.commands.status_watch import WatchCommand, watch_status
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import parse_duration
from postroom.cli.loader import Consumers, load_consumers
from postroom.cli.output import out, print_json
from postroom.cli.runtime import (
    Json,
    covers_all,
    examples,
    fail_if,
    global_options,
    opened,
    opened_all,
    run,
)
from postroom.cli.views.overview import overview_document, overview_screen
from postroom.cli.views.status import status_document, status_screen
from postroom.operations import Operations
from postroom.operations.members import AnyConsumer, for_outbox
from postroom.operations.status.overview import Overview, Overviews

app = typer.Typer()

_TIMEOUT = 30.0
"""Seconds to wait for the databases of many outboxes."""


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
        raise CommandFailed(Exit.USAGE, "--watch goes with neither --json nor --check")
    limit = None if max_age is None else parse_duration(max_age, "--max-age")
    consumers = load_consumers(paths)

    async def work() -> None:
        if watch:
            await watch_status(context, consumers, max_age=limit, seconds=watch)
            return
        if covers_all(context):
            _report_all(await _overview(context, consumers, limit), check=check, as_json=as_json)
            return
        async with opened(context) as postroom:
            own = for_outbox(postroom, consumers)
            found = await Operations(postroom).status(*own, max_age=limit, probe=True)
        outbox = global_options(context).outbox
        if as_json:
            print_json(status_document(found, outbox))
        else:
            out().print(status_screen(found, outbox))
        if any(found.consumer_databases.values()):
            raise typer.Exit(int(Exit.UNREACHABLE))
        fail_if(check and found.problems)
        if any(broker.error for broker in found.brokers):
            raise typer.Exit(int(Exit.UNREACHABLE))

    run(work())


async def _overview(
    context: typer.Context, consumers: Sequence[AnyConsumer], max_age: timedelta | None
) -> Overview:
    async with opened_all(context) as outboxes:
        overviews = Overviews(
            outboxes,
            consumers,
            timeout=_TIMEOUT,
            monitoring=False,
            max_age=max_age,
            close_stores=True,
        )
        try:
            return await overviews.take()
        finally:
            await overviews.close()


def _report_all(found: Overview, *, check: bool, as_json: bool) -> None:
    if as_json:
        print_json(overview_document(found))
    else:
        out().print(overview_screen(found))
    down = any(isinstance(one, str) for one in found.outboxes.values())
    if down or any(found.shared.consumer_databases.values()):
        raise typer.Exit(int(Exit.UNREACHABLE))
    fail_if(check and found.problems)
    if any(broker.error for broker in found.shared.brokers):
        raise typer.Exit(int(Exit.UNREACHABLE))
    if found.discovery:
        raise typer.Exit(int(Exit.USAGE))
