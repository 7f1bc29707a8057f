"""The `doctor` command: check the stores and brokers for latent problems."""

from collections.abc import Sequence
from dataclasses import replace

import typer

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.checks.finding import Finding
from postroom.cli.exit_codes import Exit
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import NO_OUTBOX, about, on_each, outboxes_by_item
from postroom.cli.output import echo, print_json, reworded
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    chosen_settings,
    covers_all,
    examples,
    global_options,
    import_paths,
    opened,
    opened_all,
    run,
)
from postroom.cli.suggestions import fix_for_program, for_program, program_of
from postroom.consumer import Consumer
from postroom.drivers import MEMORY
from postroom.errors import StoreUnavailable
from postroom.operations import CheckReport
from postroom.operations.members import AnyConsumer, belonging_to, for_outbox
from postroom.operations.notices import with_outbox_option
from postroom.operations.sources import Sources
from postroom.operations.status.doctor import Checker

app = typer.Typer()

_FIX_OUTBOX = "fix that, or correct the outbox's URL"
_PREFIXES = {"findings": "!", "warnings": "warning:", "notes": "note:"}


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
    many, chosen = covers_all(context), global_options(context).outbox
    reports = run((_check_all if many else _check_one)(context, chosen_consumers(context, paths)))
    program = program_of(context)
    outboxes = sorted(filter(None, reports))
    checked = list(dict.fromkeys(name for report in reports.values() for name in report.checked))
    document: dict[str, object] = {**({"outboxes": outboxes} if many else {}), "asked": checked}
    count = f"{len(outboxes)} outbox{'' if len(outboxes) == 1 else 'es'}"
    lines = [f"checked {name}" for name in ([count] if many else checked)]
    for kind, prefix in _PREFIXES.items():
        entries: list[dict[str, object]] = []
        shared = outboxes_by_item({name: getattr(reports[name], kind) for name in sorted(reports)})
        for finding, keys in shared.items():
            names = list(filter(None, keys))
            problem = redacted(finding.problem)
            # The fixes of drivers are free text.
            fix = with_outbox_option(redacted(finding.fix), names[0] if len(names) == 1 else chosen)
            fix = fix_for_program(fix, program)
            entry = {"about": finding.about, "problem": for_program(problem, program), "cure": fix}
            entries.append({**({"outboxes": names} if many else {}), **entry})
            text = f"{finding.about}: {problem}" if finding.about else problem
            lines.append(f"{prefix} {about(names, text) if names else text}")
            lines += [f"  -> {fix}"] if fix else []
        document[kind] = entries
    if as_json:
        print_json(document)
    else:
        for line in lines:
            echo(reworded(line), "yellow" if line.startswith("!") else "")
        if not document["findings"]:
            echo("no problems found", "green")
    if document["findings"]:
        raise typer.Exit(int(Exit.PROBLEM))


async def _check_one(
    context: typer.Context, consumers: Sequence[AnyConsumer]
) -> dict[str, CheckReport]:
    try:
        async with opened(context) as postroom:
            checker = await _checker(postroom, consumers).run()
    except StoreUnavailable as error:  # only opening the store raises this
        settings = await chosen_settings(context)
        async with Postroom(replace(settings, store=f"{MEMORY}:"), observers=()) as postroom:
            checker = _checker(postroom, [each for each in consumers if isinstance(each, Consumer)])
            checker.store_failed(settings.store, error)
            await checker.run()
    outbox = global_options(context).outbox
    return {"": checker.report(outbox, import_paths(context), program_of(context))}


async def _check_all(
    context: typer.Context, consumers: Sequence[AnyConsumer]
) -> dict[str, CheckReport]:
    """Return each outbox's report, and what belongs to none under an empty name."""
    async with opened_all(context) as outboxes:
        unassigned = belonging_to(outboxes, None, consumers)
        names = {consumer.name for consumer in unassigned}
        shared: list[Finding] = []

        async def check(postroom: Postroom) -> CheckReport:
            # The first outbox that opens also checks the consumers that belong to none.
            own = [*belonging_to(outboxes, postroom.name, consumers), *unassigned]
            unassigned.clear()
            checker = await _checker(postroom, own).run()
            report = checker.report(None, import_paths(context), program_of(context))
            shared.extend(
                finding
                for finding in report.findings
                if finding.consumer in names or finding.about.removeprefix("store of ") in names
            )
            return replace(
                report, findings=[finding for finding in report.findings if finding not in shared]
            )

        results = await on_each(outboxes, check)
    failures = {
        name: [Finding(about="store", problem=error.reason, fix=_FIX_OUTBOX)]
        for name, error in results.failed.items()
    }
    failures[""] = shared + [
        Finding(about="discovery", problem=error.reason, fix="fix the callback")
        for error in results.others
    ]
    if not (results.done or results.failed or results.others):
        failures[""].append(Finding(about="discovery", problem=NO_OUTBOX, fix="check the callback"))
    return results.done | {
        name: CheckReport(checked=(), findings=failures[name]) for name in failures
    }


def _checker(postroom: Postroom, consumers: Sequence[AnyConsumer]) -> Checker:
    return Checker(Sources(postroom, for_outbox(postroom, consumers)), probe=True)
