"""The `prune` command: delete old sent messages and inbox ids."""

from collections.abc import Awaitable, Callable, Mapping
from datetime import timedelta
from typing import Annotated

import typer

from postroom._internal.clock import span
from postroom.app import Postroom
from postroom.cli.confirmation import actor
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import parse_duration
from postroom.cli.outboxes import Results, about, on_each, outboxes_by_item
from postroom.cli.output import echo, eprint, print_json, print_notices
from postroom.cli.runtime import (
    DryRun,
    Json,
    covers_all,
    examples,
    global_options,
    opened,
    opened_all,
    run,
)
from postroom.errors import DuplicateRisk
from postroom.operations import Operations, PruneResult
from postroom.operations.notices import counted
from postroom.outboxes.member import unnamed_member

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

    idle = f"if it was removed, run: postroom prune --inbox-older-than {span(retention.inbox)}"

    async def prune_one(postroom: Postroom) -> PruneResult:
        change = Operations(postroom).prune(
            sent_older_than=sent_age, inbox_older_than=inbox_age, allow_duplicates=force
        )
        return await (change.preview() if dry_run else change.apply(actor=actor()))

    def report(total: PruneResult, extra: Mapping[str, object]) -> None:
        if as_json:
            print_json({**_counts(total), "dry_run": dry_run, **extra})
        elif sent is None and inbox is None:
            _print_counts(total, retention.sent, retention.inbox, dry_run=dry_run)
        else:
            _print_counts(total, sent_age, inbox_age, dry_run=dry_run)

    async def work() -> None:
        if covers_all(context):
            results = await _prune_all(context, prune_one, idle)
            total = PruneResult(
                sent=sum(one.sent for one in results.done.values()),
                inbox=sum(one.inbox for one in results.done.values()),
            )
            report(total, {"outboxes": results.document(_counts)})
            results.exit_if_failed()
            return
        async with opened(context) as postroom:
            result = await prune_one(postroom)
        print_notices(result.warnings, {"consumer_idle": idle})
        report(result, {})

    with suggesting({DuplicateRisk: "raise --inbox-older-than, or pass --force"}):
        run(work())


async def _prune_all(
    context: typer.Context, prune_one: Callable[[Postroom], Awaitable[PruneResult]], idle: str
) -> Results[PruneResult]:
    async with opened_all(context) as outboxes:
        # The guard depends only on the options, so an empty store raises its error once for all.
        empty = unnamed_member(outboxes.settings, outboxes.brokers)
        try:
            await prune_one(await empty.__aenter__())
        finally:
            await empty.close()
        results = await on_each(outboxes, prune_one)
    notices = outboxes_by_item({name: one.warnings for name, one in results.done.items()})
    for one, names in notices.items():
        hint = f"; {idle}" if one.code == "consumer_idle" else ""
        eprint(f"{one.level}: {about(names, one.message + hint)}")
    return results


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
