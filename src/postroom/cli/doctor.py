"""The `doctor` command: check the stores and brokers for latent problems."""

from collections.abc import Sequence

import typer

from postroom._redact import redacted
from postroom.cli.loader import Consumers, load_consumers
from postroom.cli.output import echo, print_json
from postroom.cli.runtime import Json, examples, fail_if, global_options, opened, run
from postroom.consumer import Consumer
from postroom.errors import StoreUnavailable
from postroom.operations import CheckReport, Operations
from postroom.operations.checks import run_checks_without_store

app = typer.Typer()


@app.command(
    epilog=examples(
        "postroom doctor",
        "postroom doctor shop.billing:consumer shop.shipping:consumer",
        "postroom doctor --json | jq .findings",
    )
)
def doctor(
    context: typer.Context,
    paths: Consumers = None,
    *,
    as_json: Json = False,
) -> None:
    """Check the database and the brokers for misconfigurations and the problems of `status`.

    Prints a fix for each problem, and exits with 1 if there is one. Changes no data; each named
    consumer begins one transaction, to verify its database.
    """
    report = run(_check(context, load_consumers(paths)))
    if as_json:
        findings, warnings, notes = (
            [{"about": one.about, "problem": one.problem, "cure": one.fix} for one in some]
            for some in (report.findings, report.warnings, report.notes)
        )
        print_json(
            {"asked": report.checked, "findings": findings, "warnings": warnings, "notes": notes}
        )
    else:
        for name in report.checked:
            echo(f"checked {name}")
        for one in report.findings:
            echo(f"! {one.about}: {redacted(one.problem)}", "yellow")
            echo(f"  -> {redacted(one.fix)}")
        for one in report.warnings:
            echo(f"warning: {one.about}: {one.problem}")
            echo(f"  -> {one.fix}")
        for one in report.notes:
            echo(f"note: {one.about}: {one.problem}")
            echo(f"  -> {one.fix}")
        if not report.findings:
            echo("no problems found", "green")
    fail_if(report.findings)


async def _check(context: typer.Context, consumers: Sequence[Consumer]) -> CheckReport:
    try:
        async with opened(context) as postroom:
            return await Operations(postroom).checks(*consumers, probe=True)
    except StoreUnavailable as error:  # only opening the store raises this
        settings = global_options(context).settings()
        return await run_checks_without_store(settings, error, consumers, probe=True)
