"""The `doctor` command: check the stores and brokers for latent problems."""

from collections.abc import Sequence
from dataclasses import replace

import typer

from postroom._internal.redact import redacted
from postroom.cli.commands.doctor_all import check_all
from postroom.cli.loader import Consumers, load_consumers
from postroom.cli.output import echo, print_json, reworded
from postroom.cli.runtime import (
    Json,
    chosen_settings,
    covers_all,
    examples,
    fail_if,
    global_options,
    opened,
    run,
)
from postroom.consumer import Consumer
from postroom.errors import StoreUnavailable
from postroom.operations import CheckReport, Operations
from postroom.operations.members import AnyConsumer, for_outbox
from postroom.operations.notices import with_outbox_option
from postroom.operations.status.checks import run_checks_without_store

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
    consumers = load_consumers(paths)
    if covers_all(context):
        run(check_all(context, consumers, as_json=as_json))
        return
    report = run(_check(context, consumers))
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
            echo(f"! {one.about}: {reworded(redacted(one.problem))}", "yellow")
            if one.fix:
                echo(f"  -> {reworded(redacted(one.fix))}")
        for one in report.warnings:
            echo(f"warning: {one.about}: {one.problem}")
            echo(f"  -> {one.fix}")
        for one in report.notes:
            echo(f"note: {one.about}: {one.problem}")
            echo(f"  -> {one.fix}")
        if not report.findings:
            echo("no problems found", "green")
    fail_if(report.findings)


async def _check(context: typer.Context, consumers: Sequence[AnyConsumer]) -> CheckReport:
    try:
        async with opened(context) as postroom:
            report = await Operations(postroom).checks(*for_outbox(postroom, consumers), probe=True)
    except StoreUnavailable as error:  # only opening the store raises this
        settings = await chosen_settings(context)
        plain = [one for one in consumers if isinstance(one, Consumer)]
        report = await run_checks_without_store(settings, error, plain, probe=True)
    name = global_options(context).outbox
    findings = [
        replace(
            one,
            problem=with_outbox_option(one.problem, name),
            fix=with_outbox_option(one.fix, name),
        )
        for one in report.findings
    ]
    return replace(report, findings=findings)
