"""The `erase` command: remove one key's data from all databases."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from postroom.app import Postroom
from postroom.cli.confirmation import actor, confirm
from postroom.cli.exit_codes import Exit, suggesting
from postroom.cli.filters import NamedConsumers
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import DryRun, Json, Yes, examples
from postroom.cli.targets import Targets, run_on_targets
from postroom.errors import InvalidOperation
from postroom.operations import EraseResult, Erasure
from postroom.operations.changes.erase import Unsent, refuse_running, require_choice
from postroom.operations.members import (
    AnyApp,
    AnyConsumer,
    consumers_of,
    members_of,
    receiving_from,
)
from postroom.operations.notices import counted, has_outage
from postroom.outboxes.member import unnamed_member

app = typer.Typer()

_CHOOSE = "replay dead ones and wait for the delivery, or pass --unsent discard or --unsent keep"
_NO_MATCH = (
    "note: no record has this key; unless it was erased or pruned before, check its spelling, "
    "and that this is the producer's application"
)
_HINTS = {
    "messages_left": "erase again after the delivery, or pass --unsent discard",
    "mentions_kept": "--mentions erases those too",
    "archive_not_searched": "--archive DIR lists the files that have it",
    "in_archive": "delete those lines or the file",
}


class _Choice(StrEnum):
    DISCARD = "discard"
    KEEP = "keep"


@app.command(
    epilog=examples(
        "postroom erase --key customer-42 --dry-run",
        "postroom erase --key customer-42 --consumer shop.billing:consumer",
        "postroom erase --key customer-42 --unsent discard --yes --json",
    )
)
def erase(
    context: typer.Context,
    *,
    key: Annotated[str, typer.Option("--key", help="The ordering key to erase.")],
    choice: Annotated[
        _Choice | None,
        typer.Option("--unsent", help="What to do with unsent, unhandled and dead messages."),
    ] = None,
    mentions: Annotated[
        bool | None,
        typer.Option(
            "--mentions/--no-mentions",
            help="Also erase the key from other texts; default: unless it is short.",
        ),
    ] = None,
    archive: Annotated[
        Path | None,
        typer.Option("--archive", metavar="DIR", help="List the archive files that have the key."),
    ] = None,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete a key's messages and failures, and remove the key from all other records.

    Exits with 1 if a message is left, and with 3 if a database is down; then run it again.
    """
    unsent: Unsent | None = None if choice is None else choice.value

    async def command(targets: Targets) -> None:
        async with _erasures(targets.application, targets.consumers) as make:
            erasure = make(key, unsent=unsent, mentions=mentions, archive=archive)
            result = preview = await erasure.preview()
            applies = not dry_run and not has_outage(preview.warnings)
            if applies:
                refuse_running(preview.warnings, unsent)
                with suggesting({InvalidOperation: _CHOOSE}):
                    require_choice(preview.unsent, unsent)
            targets.print_notices({"": preview.warnings}, _HINTS)
            if preview.complete and not preview.count:
                eprint(_NO_MATCH)
            if applies and (preview.count or preview.unsent):
                if not yes:
                    _print_counts(preview, eprint)
                confirm(f"Erase {counted(preview.count, 'record')} permanently?", yes=yes)
                with suggesting({InvalidOperation: _CHOOSE}):
                    result = await erasure.apply(actor=actor())
                new = [notice for notice in result.warnings if notice not in preview.warnings]
                targets.print_notices({"": new}, _HINTS)
            elif not dry_run:
                result = replace(preview, count=0, databases=())
        # A discovery may have failed, or listed nothing.
        complete = result.complete and not targets.exit_code and not targets.is_empty
        if not complete:
            targets.exit_code = max(targets.exit_code, Exit.PROBLEM)
        if as_json:
            print_json(
                {"action": "erase", "dry_run": dry_run, **asdict(result), "complete": complete}
            )
            return
        _print_counts(result, echo)
        echo(f"{counted(result.count, 'record')} {'would be erased' if dry_run else 'erased'}")
        echo("not reached:")
        for place in result.not_reached:
            echo(f"  - {place}")

    run_on_targets(context, paths, command, all_by_default=True)


@asynccontextmanager
async def _erasures(
    application: AnyApp, consumers: Sequence[AnyConsumer]
) -> AsyncIterator[Callable[..., Erasure]]:
    """Cover all outboxes in one erasure, because the ids in one lead to failures in another."""
    if isinstance(application, Postroom):
        yield partial(Erasure, application, consumers=receiving_from(application, consumers))
        return
    stores = {name: member.store for name, member in members_of(application).items()}
    observers = application._observers  # noqa: SLF001
    postroom = unnamed_member(application.settings, application.brokers, observers)
    shared = consumers_of(application, postroom, consumers)
    try:
        async with postroom:
            yield partial(Erasure, postroom, consumers=shared, outboxes=stores)
    finally:
        await postroom.close()


def _print_counts(result: EraseResult, write: Callable[[str], None]) -> None:
    for counts in result.databases:
        write(
            f"{counts.database}: {counted(counts.messages, 'message')}, "
            f"{counted(counts.failures, 'failure')}, {counted(counts.records, 'other record')}, "
            f"{counted(counts.mentions, 'mention')}"
        )
