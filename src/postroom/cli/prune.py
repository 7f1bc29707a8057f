"""The `prune` command: delete old sent messages and inbox ids."""

from typing import Annotated

import typer

from postroom._clock import span
from postroom.cli.confirmation import actor
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import parse_duration
from postroom.cli.output import echo, print_json, print_notices
from postroom.cli.runtime import DryRun, Json, examples, global_options, opened, run
from postroom.errors import DuplicateRisk
from postroom.operations import Operations, PruneResult
from postroom.operations.notices import counted

app = typer.Typer()


@app.command(
    epilog=examples(
        "postroom prune",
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
    force: Annotated[
        bool, typer.Option("--force", help="Delete ids of messages that can still be replayed.")
    ] = False,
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

    async def work() -> PruneResult:
        async with opened(context) as postroom:
            change = Operations(postroom).prune(
                sent_older_than=sent_age, inbox_older_than=inbox_age, allow_duplicates=force
            )
            return await (change.preview() if dry_run else change.apply(actor=actor()))

    with suggesting({DuplicateRisk: "raise --inbox-older-than, or pass --force"}):
        result = run(work())
    idle = f"if it was removed, run: postroom prune --inbox-older-than {span(retention.inbox)}"
    print_notices(result.warnings, {"consumer_idle": idle})
    if as_json:
        print_json({"sent": result.sent, "inbox": result.inbox, "dry_run": dry_run})
        return
    if sent is None and inbox is None:
        sent_age, inbox_age = retention.sent, retention.inbox
    verb = "would be deleted" if dry_run else "deleted"
    if sent_age is not None:
        echo(f"{counted(result.sent, 'sent message')} older than {span(sent_age)} {verb}")
    if inbox_age is not None:
        echo(f"{counted(result.inbox, 'handled id')} older than {span(inbox_age)} {verb}")
