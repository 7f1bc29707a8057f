"""`doctor` for many outboxes: check each, and print a finding that several share only once."""

from collections.abc import Sequence
from dataclasses import fields

import typer

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.checks.finding import Finding
from postroom.cli.exit_codes import CommandFailed
from postroom.cli.outboxes import about, on_each, outboxes_by_item
from postroom.cli.output import echo, print_json, reworded
from postroom.cli.runtime import fail_if, opened_all
from postroom.operations import CheckReport, Operations
from postroom.operations.members import AnyConsumer, belonging_to, for_outbox
from postroom.operations.notices import with_outbox_option

_KINDS = [one.name for one in fields(CheckReport) if one.name != "checked"]


async def check_all(
    context: typer.Context, consumers: Sequence[AnyConsumer], *, as_json: bool
) -> None:
    """Check every outbox with its consumers, and print the result."""
    async with opened_all(context) as outboxes:
        loose = belonging_to(outboxes, None, consumers)

        async def check(postroom: Postroom) -> CheckReport:
            # The first outbox that opens also checks the consumers that belong to none.
            own = [*belonging_to(outboxes, postroom.name, consumers), *loose]
            loose.clear()
            return await Operations(postroom).checks(*for_outbox(postroom, own), probe=True)

        results = await on_each(outboxes, check)
    reports = results.done | {name: _failed(one) for name, one in results.failed.items()}
    found = {
        kind: outboxes_by_item({name: getattr(reports[name], kind) for name in sorted(reports)})
        for kind in _KINDS
    }
    for one in results.others:
        found["findings"][
            Finding(about="discovery", problem=one.reason, fix="fix the callback")
        ] = []
    if as_json:
        asked = dict.fromkeys(name for one in reports.values() for name in one.checked)
        lists = {kind: [_document(*one) for one in found[kind].items()] for kind in _KINDS}
        print_json({"outboxes": sorted(reports), "asked": list(asked), **lists})
    else:
        echo(f"checked {len(reports)} outbox{'' if len(reports) == 1 else 'es'}")
        for kind in _KINDS:
            for finding, names in found[kind].items():
                _print(kind, finding, names)
        if not found["findings"]:
            echo("no problems found", "green")
    fail_if(found["findings"])


def _failed(error: CommandFailed) -> CheckReport:
    fix = "fix that, or correct the outbox's URL"
    return CheckReport(checked=(), findings=[Finding(about="store", problem=error.reason, fix=fix)])


def _fix(finding: Finding, names: Sequence[str]) -> str:
    return with_outbox_option(redacted(finding.fix), names[0] if len(names) == 1 else None)


def _document(finding: Finding, names: Sequence[str]) -> dict[str, object]:
    problem, cure = redacted(finding.problem), _fix(finding, names)
    return {"outboxes": names, "about": finding.about, "problem": problem, "cure": cure}


def _print(kind: str, finding: Finding, names: Sequence[str]) -> None:
    text = f"{finding.about}: {redacted(finding.problem)}"
    text = reworded(about(names, text) if names else text)
    if kind == "findings":
        echo(f"! {text}", "yellow")
    else:
        echo(f"{kind.removesuffix('s')}: {text}")
    if finding.fix:
        echo(f"  -> {reworded(_fix(finding, names))}")
