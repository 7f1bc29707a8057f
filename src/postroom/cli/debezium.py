"""The `debezium` command: print what the connector of external routes needs, or wait for it."""

import asyncio
from datetime import timedelta
from typing import Annotated

import typer

from postroom._clock import span
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import parse_duration
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import examples, opened, run
from postroom.doctor import external_broker
from postroom.external import Replicating
from postroom.operations.debezium import (
    connector,
    removal_sql,
    replicating,
    setup_sql,
    wait_until_published,
)

app = typer.Typer()

_NO_ROUTE = "note: no route has external = true, so the connector has nothing to publish yet"


@app.command(
    epilog=examples(
        "postroom debezium --sql | psql shop",
        "postroom debezium > connector.json",
        "postroom debezium --wait 5m",
    )
)
def debezium(
    context: typer.Context,
    *,
    sql: Annotated[
        bool, typer.Option("--sql", help="Print the SQL that creates the publication.")
    ] = False,
    remove_sql: Annotated[
        bool,
        typer.Option("--remove-sql", help="Print the SQL that removes the slot and publication."),
    ] = False,
    wait: Annotated[
        str | None,
        typer.Option(
            "--wait",
            metavar="DURATION",
            help="Wait at most this long until all committed messages are in Kafka.",
        ),
    ] = None,
) -> None:
    """Print the configuration of the Debezium connector that publishes the external routes.

    It is JSON for the REST API of Kafka Connect, and has no password. Changes nothing.
    """
    if sql + remove_sql + (wait is not None) > 1:
        raise CommandFailed(Exit.USAGE, "pass only one of --sql, --remove-sql and --wait")
    limit = None if wait is None else parse_duration(wait, "--wait")

    async def work() -> None:
        async with opened(context) as postroom:
            store = replicating(postroom)
            if limit is not None:
                await _wait(store, limit)
                return
            source = await store.replication_source()
        if sql or remove_sql:
            typer.echo(setup_sql(source) if sql else removal_sql(source))
            return
        if wrong := external_broker(postroom.settings, postroom.brokers):
            raise CommandFailed(Exit.USAGE, f"{wrong.about}: {wrong.problem}", fix=wrong.fix)
        print_json(connector(source, postroom.name))
        if not postroom.routes.external:
            eprint(_NO_ROUTE)

    run(work())


async def _wait(store: Replicating, limit: timedelta) -> None:
    try:
        async with asyncio.timeout(limit.total_seconds()):
            await wait_until_published(store)
    except TimeoutError:
        status = await store.replication_status()
        why = status.problem or f"it is {status.lag_bytes} bytes of write-ahead log behind"
        fix = status.fix or "wait longer than the worker's offset.flush.interval.ms"
        reason = f"the connector has not confirmed all messages after {span(limit)}: {why}"
        raise CommandFailed(Exit.PROBLEM, reason, fix=fix) from None
    echo("all committed messages of external routes are in Kafka")
