"""The `prune` command: delete old sent messages and inbox ids."""

from datetime import timedelta
from pathlib import Path
from typing import Annotated

import typer

from postroom._internal.clock import span
from postroom.cli.confirmation import actor
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import NamedConsumers, parse_duration
from postroom.cli.output import echo, print_json
from postroom.cli.runtime import DryRun, Json, examples, global_options
from postroom.cli.targets import Target, Targets, run_on_targets
from postroom.errors import DuplicateRisk
from postroom.operations import PruneResult
from postroom.operations.notices import counted

app = typer.Typer()


@app.command(
    epilog=examples(
        "postroom prune",
        "postroom prune --archive /var/backups/outbox",
        "postroom prune --dry-run --json",
        "postroom prune --sent-older-than 7d --inbox-older-than 30d",
    )
)
def prune(
    context: typer.Context,
    *,
    sent: Annotated[
        str | None, typer.Option("--sent-older-than", help="Delete sent messages older than this.")
    ] = None,
    inbox: Annotated[
        str | None, typer.Option("--inbox-older-than", help="Delete inbox ids older than this.")
    ] = None,
    allow_duplicates: Annotated[
        bool,
        typer.Option(
            "--allow-duplicates", help="Delete ids of messages that can still be replayed."
        ),
    ] = False,
    archive: Annotated[
        Path | None,
        typer.Option(
            "--archive", metavar="DIR", help="First write the sent messages to this folder."
        ),
    ] = None,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Delete old sent messages and inbox ids; never unsent messages.

    Without an age, both follow the retention settings, and inbox retention pauses while a consumer
    is idle. A duplicate of a message whose id was pruned takes effect again.
    """
    retention = global_options(context).settings().retention
    sent_age = None if sent is None else parse_duration(sent, "--sent-older-than")
    inbox_age = None if inbox is None else parse_duration(inbox, "--inbox-older-than")

    idle = "if it was removed, run: postroom retire NAME"

    async def prune_one(target: Target) -> PruneResult:
        change = target.operations.prune(
            sent_older_than=sent_age,
            inbox_older_than=inbox_age,
            allow_duplicates=allow_duplicates,
            archive=archive,
            consumers=target.consumers,
        )
        return await (change.preview() if dry_run else change.apply(actor=actor()))

    async def command(targets: Targets) -> None:
        results = await targets.each(prune_one)
        targets.print_notices(
            {name: results[name].warnings for name in results}, {"consumer_idle": idle}
        )
        total = PruneResult(
            sent=sum(result.sent for result in results.values()),
            inbox=sum(result.inbox for result in results.values()),
        )
        if as_json:
            print_json({**_counts(total), "dry_run": dry_run, **targets.document(results, _counts)})
        elif sent is None and inbox is None:
            _print_counts(total, retention.sent, retention.inbox, dry_run=dry_run)
        else:
            _print_counts(total, sent_age, inbox_age, dry_run=dry_run)

    with suggesting({DuplicateRisk: "raise --inbox-older-than, or pass --allow-duplicates"}):
        run_on_targets(context, paths, command, all_by_default=True)


def _counts(result: PruneResult) -> dict[str, int]:
    return {"sent": result.sent, "inbox": result.inbox}


def _print_counts(
    result: PruneResult, sent_age: timedelta | None, inbox_age: timedelta | None, *, dry_run: bool
) -> None:
    verb = "would be deleted" if dry_run else "deleted"
    if sent_age is not None:
        echo(f"{counted(result.sent, 'sent message')} older than {span(sent_age)} {verb}")
    if inbox_age is not None:
        echo(f"{counted(result.inbox, 'handled id')} older than {span(inbox_age)} {verb}")
