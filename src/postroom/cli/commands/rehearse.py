"""The `rehearse` command: check that this code can read the messages that are stored."""

import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import redirect_stdout
from dataclasses import asdict, fields
from pathlib import Path
from typing import Annotated, Any

import typer

from postroom.cli.exit_codes import Exit, InvalidUsage
from postroom.cli.loader import Consumers, add_working_directory
from postroom.cli.output import echo, eprint, print_json, print_table, printable
from postroom.cli.runtime import Json, chosen_consumers, examples, global_options
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.errors import SettingsError
from postroom.operations import Rehearsal, RehearsedType
from postroom.operations.members import receiving_from
from postroom.operations.notices import counted
from postroom.outboxes.outboxes import sample_of
from postroom.policies.route import type_title

app = typer.Typer()

_HINTS = {
    "nothing_compared": "--sample 0 checks only unfinished messages, and accepts none",
    "not_sampled": "--yes accepts that",
}
_SHOWN_PER_TYPE = 5


@app.command(
    epilog=examples(
        "postroom rehearse shop.billing:consumer",
        "postroom rehearse --sample 10000 --ignore 'analytics.*' --json",
        "postroom rehearse --against shop/asyncapi.json",
    )
)
def rehearse(
    context: typer.Context,
    paths: Consumers = None,
    *,
    sample: Annotated[
        int, typer.Option("--sample", min=0, help="How many sent messages, or a broker's, to add.")
    ] = 1000,
    ignore: Annotated[
        list[str] | None,
        typer.Option("--ignore", metavar="TYPE", help="Leave out a type or pattern; repeatable."),
    ] = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Sample a queue although that requeues messages.")
    ] = False,
    against: Annotated[
        list[Path] | None,
        typer.Option(
            "--against",
            metavar="FILE",
            help="Check against a producer's AsyncAPI document instead; repeatable.",
        ),
    ] = None,
    strict: Annotated[
        bool, typer.Option("--strict", help="Exit with 1 for a warning too.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Decode the waiting, scheduled, dead and recent messages with this code, before a deploy.

    It also shows the id, type, key and handler for a sample of other producers' messages. It
    consumes nothing and runs no handler. Exits with 1 if a message would fail or has no handler,
    and if it finds no message, except with --sample 0. With --against, it needs no server.
    """
    if against:
        result = _rehearse_documents(context, paths, against, ignore or ())
        raise typer.Exit(Exit.PROBLEM if _print_documents(result, as_json=as_json) else 0)
    consumers = chosen_consumers(context, paths)

    def confirm(risk: str) -> bool:
        return yes or (sys.stdin.isatty() and typer.confirm(f"{risk}. Sample it?", err=True))

    async def check(target: Target) -> Rehearsal:
        return await target.operations.rehearse(
            consumers=target.consumers,
            receivers=receiving_from(target.postroom, consumers),
            sample=sample,
            ignore=ignore or (),
            confirm=confirm,
        )

    async def command(targets: Targets) -> None:
        results = await targets.each(check)
        targets.print_notices({name: results[name].warnings for name in results}, _HINTS)
        rows = [outbox_field(name) | _row(row) for name in results for row in results[name].types]
        messages = [
            outbox_field(name) | asdict(row) for name in results for row in results[name].messages
        ]
        failures = sum(result.failures for result in results.values())
        is_empty = sample and all(map(_is_empty, results.values()))
        fails_strict = strict and _report_strict_failure(results.values())
        if failures or is_empty or fails_strict:
            targets.exit_code = max(targets.exit_code, Exit.PROBLEM)
        if as_json:
            outboxes = targets.document(results, lambda result: {"failures": result.failures})
            print_json({"failures": failures, "types": rows, "messages": messages, **outboxes})
        else:
            _print_messages(messages)
            _print(rows, failures)

    run_on_targets(context, paths, command, all_by_default=True)


def _rehearse_documents(
    context: typer.Context, paths: list[str] | None, files: list[Path], ignore: Sequence[str]
) -> Rehearsal:
    from postroom.operations.contracts.check import rehearse_contracts  # noqa: PLC0415
    from postroom.operations.contracts.reading import read_contracts  # noqa: PLC0415

    try:
        contracts = [contract for file in dict.fromkeys(files) for contract in read_contracts(file)]
    except SettingsError as error:
        raise InvalidUsage(error.reason) from error
    add_working_directory()
    with redirect_stdout(sys.stderr):  # the application's modules and validators may print
        consumers = [sample_of(consumer) for consumer in chosen_consumers(context, paths)]
        if not consumers:
            raise InvalidUsage("there is no consumer to check", fix="pass --app MODULE:NAME")
        return rehearse_contracts(global_options(context).settings(), consumers, contracts, ignore)


def _print_documents(result: Rehearsal, *, as_json: bool) -> int:
    """Return the number of failures, of which each warning is one."""
    problems = sum(notice.level == "warning" for notice in result.warnings)
    for notice in result.warnings:
        level = "error" if notice.level == "warning" else notice.level
        eprint(printable(f"{level}: {notice.message}", kept=""))
    rows = [_row(row) for row in result.types]
    failures = result.failures + problems
    if as_json:
        warnings = [asdict(notice) for notice in result.warnings]
        print_json({"failures": failures, "types": rows, "warnings": warnings})
        return failures
    if rows:
        _print(rows, result.failures)
    if problems:
        echo(f"the check fails for {counted(problems, 'error')} above")
    return failures


def _report_strict_failure(results: Iterable[Rehearsal]) -> bool:
    """Return whether a result has a warning, and if so say why the command fails."""
    has_warning = any(notice.level == "warning" for each in results for notice in each.warnings)
    if has_warning:
        eprint("--strict fails for the warnings above")
    return has_warning


def _is_empty(result: Rehearsal) -> bool:
    return any(notice.code == "nothing_compared" for notice in result.warnings)


def _row(row: RehearsedType) -> dict[str, Any]:
    return {field.name: getattr(row, field.name) for field in fields(row)}


def _print_messages(messages: list[dict[str, Any]]) -> None:
    counts = Counter[tuple[str, ...]]()
    shown = []
    for message in messages:
        group = message["consumer"], message["type"], message["result"]
        counts[group] += 1
        if counts[group] <= _SHOWN_PER_TYPE:
            shown.append(message)
    if shown:
        columns = [name for name in shown[0] if name != "error"]
        print_table(columns, ([message[name] for name in columns] for message in shown))
        if len(shown) < len(messages):
            echo(f"and {len(messages) - len(shown)} more, which --json lists")
        echo("")


def _print(rows: list[dict[str, Any]], failures: int) -> None:
    if not rows:
        echo("there are no messages to decode")
        return
    columns = [name for name in rows[0] if name not in {"example_id", "error"}]
    total = sum(row["states"].total() for row in rows)
    for row in rows:
        row["type"] = type_title(row["type"])
        row["states"] = ", ".join(f"{count} {state}" for state, count in row["states"].items())
    print_table(columns, ([row[name] for name in columns] for row in rows))
    echo("")
    for row in (row for row in rows if row["error"]):
        echo(printable(f"{row['type']}, as in {row['example_id']}: {row['error']}", kept=""))
    echo(f"{failures or 'none'} of {total} would fail")
    if any(row["consumer"] is None for row in rows):
        eprint("leave out the types that only other services handle with --ignore TYPE")
    elif any(row["result"] == "no_handler" for row in rows):
        eprint("leave out the types that a consumer skips on purpose with --ignore TYPE")
