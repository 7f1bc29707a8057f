"""The `debezium` command: print what the connector of external routes needs, or wait for it."""

import asyncio
from datetime import timedelta
from typing import Annotated

import typer

from postroom._internal.clock import span
from postroom.app import Postroom
from postroom.checks.broker import external_broker
from postroom.checks.published import Comparison
from postroom.cli.confirmation import actor
from postroom.cli.debezium_setup import (
    connector,
    removal_sql,
    setup_sql,
    verify_published,
    wait_until_published,
)
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.filters import parse_duration
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import examples, opened, run
from postroom.errors import OperationError

app = typer.Typer()

_REMOVAL_WAIT = timedelta(minutes=5)
_VERIFIED = "all committed messages of external routes are in Kafka"
_CONFIRMED = "the connector has confirmed all committed messages, but some may not be in Kafka"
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
        typer.Option(
            "--remove-sql",
            help="Wait for the connector, then print the SQL that drops its replication slot.",
        ),
    ] = False,
    allow_loss: Annotated[
        bool, typer.Option("--allow-loss", help="With --remove-sql: do not wait for the connector.")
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

    It is JSON for the REST API of Kafka Connect, and has no password.
    """
    if sql and (remove_sql or wait is not None):
        raise InvalidUsage("pass only one of --sql, --remove-sql and --wait")
    if allow_loss and not remove_sql:
        raise InvalidUsage("--allow-loss applies only to --remove-sql")
    limit = None if wait is None else parse_duration(wait, "--wait")

    async def work() -> None:
        async with opened(context) as postroom:
            store = postroom.store
            source = await store.replication_source()
            if remove_sql:
                last = await store.last_external()
                if last is not None and not allow_loss:
                    await _require_published(postroom, limit or _REMOVAL_WAIT)
                typer.echo(removal_sql(source, last or 0))
                return
            if limit is not None:
                echo(_CONFIRMED if (await _wait(postroom, limit)).warnings else _VERIFIED)
                return
        if sql:
            typer.echo(setup_sql(source))
            return
        if wrong := external_broker(postroom.settings, postroom.brokers):
            raise InvalidUsage(f"{wrong.about}: {wrong.problem}", fix=wrong.fix)
        print_json(connector(source, postroom.name))
        if not postroom.routes.external:
            eprint(_NO_ROUTE)

    run(work())


async def _wait(postroom: Postroom, limit: timedelta) -> Comparison:
    """Wait for the connector, and warn of confirmed messages that cannot be verified."""
    store, confirmed = postroom.store, False
    last_seq = await store.last_external() or 0
    try:
        async with asyncio.timeout(limit.total_seconds()):
            await wait_until_published(store)
            confirmed = True
            comparison = await verify_published(postroom, last_seq, actor=actor())
    except OperationError as error:
        raise CommandFailed(Exit.PROBLEM, error.problem, fix=error.fix) from error
    except TimeoutError:
        if confirmed:
            reason = f"not all confirmed messages were seen in Kafka after {span(limit)}"
            fix = "wait longer; the messages that were seen stay verified"
            raise CommandFailed(Exit.PROBLEM, reason, fix=fix) from None
        status = await store.replication_status()
        why = status.problem or f"it is {status.lag_bytes} bytes of write-ahead log behind"
        fix = (
            status.fix
            or "check that it is not paused and that Kafka is up; "
            "it confirms once per offset.flush.interval.ms"
        )
        reason = f"the connector has not confirmed all messages after {span(limit)}: {why}"
        raise CommandFailed(Exit.PROBLEM, reason, fix=fix) from None
    for warning in comparison.warnings:
        eprint(f"warning: {warning.sentence()}")
    return comparison


async def _require_published(postroom: Postroom, limit: timedelta) -> None:
    if problem := (await postroom.store.replication_status()).problem:
        reason = f"messages of external routes may not be in Kafka: {problem}"
        fix = "start the connector; or `postroom replay` the messages, and pass --allow-loss"
        raise CommandFailed(Exit.PROBLEM, reason, fix=fix)
    if (await _wait(postroom, limit)).warnings:
        raise CommandFailed(
            Exit.PROBLEM, _CONFIRMED, fix="resolve the warnings, or pass --allow-loss"
        )
