"""The `prune` command: delete old sent messages and inbox ids."""

from datetime import UTC, datetime, timedelta
from typing import Annotated

import typer

from postroom._clock import span
from postroom.app import Postroom
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import older_than
from postroom.cli.output import age, document, say, show
from postroom.cli.runtime import DryRun, Json, common, examples, opened, run
from postroom.settings import Retention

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
        str | None, typer.Option("--inbox-older-than", help="Forget handled ids older than this.")
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="Forget ids of messages that can still be replayed.")
    ] = False,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Delete sent messages, and ids of handled ones, that are old enough.

    Without an age both go by the retention of the settings, and time in which a consumer handled
    nothing makes no id older. What was not sent is never touched. A copy of a message whose id is
    forgotten takes effect again.
    """
    retention = common(context).settings().retention
    ages = _ages(sent, inbox, retention, force=force)

    async def work() -> tuple[int, int]:
        async with opened(context) as postroom:
            if ages is None:
                return await _by_settings(postroom, retention, dry_run=dry_run)
            now = datetime.now(UTC)
            sent_before, inbox_before = (None if one is None else now - one for one in ages)
            return await postroom.desk.prune(
                sent_before=sent_before, inbox_before=inbox_before, dry_run=dry_run
            )

    counts = run(work())
    if as_json:
        document({"sent": counts[0], "inbox": counts[1], "dry_run": dry_run})
        return
    whats, verb = ("sent messages", "handled ids"), "would be deleted" if dry_run else "deleted"
    limits = (retention.sent, retention.inbox) if ages is None else ages
    for what, count, limit in zip(whats, counts, limits, strict=True):
        if limit is not None:
            show(f"{count} {what} older than {span(limit)} {verb}")


async def _by_settings(
    postroom: Postroom, retention: Retention, *, dry_run: bool
) -> tuple[int, int]:
    """Prune by the settings, and name the idle consumers whose old ids are kept."""
    done = await postroom.desk.prune_old(
        sent=retention.sent, inbox=retention.inbox, dry_run=dry_run
    )
    for one in await postroom.desk.inboxes(window=retention.inbox):
        if one.last_at < datetime.now(UTC) - retention.inbox:
            say(
                f"{one.consumer} has handled nothing for {age(one.last_at)}, so its ids are kept; "
                f"if it is gone for good: postroom prune --inbox-older-than {span(retention.inbox)}"
            )
    return done


def _ages(
    sent: str | None, inbox: str | None, retention: Retention, *, force: bool
) -> tuple[timedelta | None, timedelta | None] | None:
    """Return the given ages; refuse to prune the ids of messages that can still be replayed."""
    if sent is None and inbox is None:
        return None
    sent_age = None if sent is None else older_than(sent, "--sent-older-than")
    inbox_age = None if inbox is None else older_than(inbox, "--inbox-older-than")
    kept = sent_age or retention.sent
    if inbox_age is not None and inbox_age < kept and not force:
        raise CommandFailed(
            Exit.USAGE,
            f"--inbox-older-than {span(inbox_age)} forgets ids of sent messages that are kept for "
            f"{span(kept)}: replayed, they would take effect twice",
            cure="give a longer time, or --force",
        )
    return sent_age, inbox_age
