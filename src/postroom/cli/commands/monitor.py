"""The long-running command `monitor`."""

import asyncio
from enum import StrEnum
from functools import partial
from importlib.resources import files
from typing import Annotated

import typer

from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import Consumers
from postroom.cli.runtime import (
    chosen_consumers,
    covers_all,
    examples,
    global_options,
    is_broker_needed,
    logging_to_stderr,
    opened,
    opened_all,
    run,
    stopped_by_signals,
    warn_of_new_broker,
)
from postroom.policies.route import DEFAULT_BROKER

app = typer.Typer()


class File(StrEnum):
    """The files that `--print` offers."""

    ALERTS = "alerts"
    DASHBOARD = "dashboard"


_FILES = {File.ALERTS: "alerts.yml", File.DASHBOARD: "dashboard.json"}
_DEFAULT_ADDRESS = "127.0.0.1:8080"


@app.command(
    epilog=examples(
        "postroom monitor",
        "postroom monitor shop.billing:consumer --listen 0.0.0.0:8080",
        "postroom monitor --print alerts > postroom-alerts.yml",
        "postroom monitor --print dashboard > postroom-dashboard.json",
    )
)
def monitor(
    context: typer.Context,
    paths: Consumers = None,
    *,
    health: Annotated[
        str | None,
        typer.Option(
            "--listen", metavar="HOST:PORT", help=f"Where to listen; default: {_DEFAULT_ADDRESS}."
        ),
    ] = None,
    reconcile: Annotated[
        str | None,
        typer.Option(
            "--reconcile", metavar="INTERVAL", help="Also count missing messages, as in 15m."
        ),
    ] = None,
    file: Annotated[
        File | None,
        typer.Option("--print", help="Print the Prometheus alert rules or the Grafana dashboard."),
    ] = None,
) -> None:
    """Serve /health and /metrics until SIGTERM or Ctrl-C; needs no running relay.

    It only reads the databases and brokers, and keeps answering while they are down.
    """
    if file is not None:
        if paths or health or reconcile:
            raise InvalidUsage("--print goes with neither consumers nor --listen")
        typer.echo(files("postroom.observe").joinpath(_FILES[file]).read_text("utf-8"), nl=False)
        return
    settings = global_options(context).settings()
    consumers = chosen_consumers(context, paths)
    address = _DEFAULT_ADDRESS if health is None else health

    async def work() -> None:
        with logging_to_stderr(settings) as logs:
            opening = opened_all if covers_all(context) else partial(opened, patient=True)
            async with opening(context, [logs], health=address, consumers=consumers) as postroom:
                if is_broker_needed(postroom, consumers):
                    warn_of_new_broker(postroom, {DEFAULT_BROKER})
                stop = asyncio.Event()
                with postroom.health.part("monitor"), stopped_by_signals(stop, postroom):
                    await stop.wait()

    run(work())
