"""The `lab` command: run a sample shop in real processes, inject faults, and check the results."""

import os
import random
import signal
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand

from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.runtime import examples

app = typer.Typer()

_MAX_SECONDS = 24 * 3600
_EPILOG = examples(
    "postroom lab",
    "postroom lab --seconds 120 --json out.json --html out.html",
    "postroom lab --only frozen-relay --only storm --seed 7",
    "postroom lab --plant no-fence",
    "postroom lab --store postgresql",
    "postroom lab --store postgresql://postgres@127.0.0.1/postgres",
    "postroom lab --store mariadb",
    "postroom lab --broker rabbitmq --store postgresql",
    "postroom lab --broker kafka --store postgresql --only storm --seconds 600",
    "postroom lab --broker servicebus",
    "postroom lab --broker amqp://guest:guest@127.0.0.1:5672/",
)


class _LabCommand(TyperCommand):
    """Loads the lab for the names of the `--plant` bugs only when its own help is shown."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        from postroom.cli.commands.lab_run import PLANTS  # noqa: PLC0415 - only this command loads the lab

        plant: Any = next(one for one in self.params if one.name == "plant")
        plant.help = f"Inject a known bug: {', '.join(PLANTS)}."
        super().format_help(ctx, formatter)


def lab_command(  # noqa: PLR0913 - each is an option of the command
    *,
    seconds: Annotated[
        float,
        typer.Option(
            "--seconds",
            min=1,
            max=_MAX_SECONDS,
            help="Duration of the storm of random faults, and the longest outage of --failovers.",
        ),
    ] = 15,
    seed: Annotated[
        int | None, typer.Option("--seed", min=0, help="Repeat an earlier storm's fault schedule.")
    ] = None,
    only: Annotated[
        list[str] | None,
        typer.Option("--only", metavar="NAME", help="Run only this scenario; repeatable."),
    ] = None,
    listed: Annotated[bool, typer.Option("--list", help="List the scenarios and exit.")] = False,
    store: Annotated[
        str,
        typer.Option(
            "--store",
            metavar="STORE",
            help="sqlite; postgresql, mysql or mariadb, to start a temporary server; "
            "or a database URL.",
        ),
    ] = "sqlite",
    broker: Annotated[
        str,
        typer.Option(
            "--broker",
            metavar="BROKER",
            help="embedded; rabbitmq, kafka, nats or redis, to start a temporary server; "
            "servicebus or sqs, to start a stand-in for that service; or a broker URL.",
        ),
    ] = "embedded",
    messages: Annotated[
        int,
        typer.Option(
            "--messages",
            min=0,
            show_default="3000",
            help="Number of orders in the scenario contending-writers.",
        ),
    ] = 0,
    failovers: Annotated[
        int,
        typer.Option(
            "--failovers", min=1, help="Number of failovers in each asynchronous failover scenario."
        ),
    ] = 1,
    plant: Annotated[
        str,
        typer.Option("--plant", metavar="BUG", help="Inject a known bug."),
    ] = "",
    keep: Annotated[
        Path | None, typer.Option("--keep", metavar="DIR", help="Keep all files in this folder.")
    ] = None,
    json: Annotated[
        Path | None,
        typer.Option(
            "--json", metavar="FILE", help="Write the results as JSON; - is standard output."
        ),
    ] = None,
    html: Annotated[
        Path | None, typer.Option("--html", metavar="FILE", help="Write the timelines as HTML.")
    ] = None,
) -> None:
    """Run a sample shop, kill, freeze and disconnect its processes, and check the results.

    Five counts must be zero: lost, duplicate effects, out of order, stuck, and
    ghosts (messages without a committed order).
    Exits with 0 if every scenario passes, else with 1.
    The naive baseline runs without Postroom and does not affect the exit code.

    With --plant, a known bug is injected, and the run must exit with 1.
    """
    from postroom.cli.commands import lab_run  # noqa: PLC0415 - only this command loads the lab

    if listed:
        lab_run.list_scenarios()
        return
    plan = lab_run.Plan(
        seed=random.SystemRandom().randrange(1_000_000) if seed is None else seed,
        seconds=seconds,
        only=only or [],
        plant=plant,
        store=store,
        broker=broker,
        messages=messages,
        failovers=failovers,
    )
    lab_run.run_plan(plan, keep=keep, json=json, html=html)


def lab_unavailable() -> None:
    """Not available on this platform."""
    raise InvalidUsage("the lab needs fork and POSIX signals", fix="run it on Linux, or in WSL")


if hasattr(os, "fork") and hasattr(signal, "SIGKILL"):
    app.command("lab", cls=_LabCommand, epilog=_EPILOG)(lab_command)
else:
    _ANY_ARGUMENTS = {"ignore_unknown_options": True, "allow_extra_args": True}
    app.command("lab", context_settings=_ANY_ARGUMENTS)(lab_unavailable)
