"""The `replay` command: send or handle finished messages again."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from postroom.cli.dialog import Dialog
from postroom.cli.exit_codes import CommandFailed, Exit, suggesting
from postroom.cli.filters import (
    ChangeLimit,
    Ids,
    Key,
    NamedConsumers,
    RouteName,
    Type,
    parse_selection,
)
from postroom.cli.runtime import DryRun, Json, Yes, examples
from postroom.errors import DuplicateRisk, MessageNotFound, OperationError
from postroom.operations import Change, Operations
from postroom.operations.changes.sent import KEEP_HANDLED

app = typer.Typer()

_REPEATED = "all their effects happen a second time"


@app.command(
    epilog=examples(
        "postroom replay --since 2h  # the broker has lost a queue",
        "postroom replay --since 2h --consumer shop.billing:consumer --dry-run",
        "postroom replay --from billing --since 3h --until 2h --dry-run",
        "postroom replay --from billing --since 2h --type shop.order-placed",
    )
)
def replay(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Annotated[
        str | None,
        typer.Option("--from", metavar="GROUP", help="Reprocess this consumer's messages."),
    ] = None,
    since: Annotated[
        str | None, typer.Option("--since", help="Sent or handled since: 2h ago, or a date.")
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Sent or handled before: 1h ago, or a date.")
    ] = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: ChangeLimit = None,
    archive: Annotated[
        Path | None,
        typer.Option(
            "--archive", metavar="DIR", help="Take them from a folder of `prune --archive`."
        ),
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="With --archive: include those whose ids may be pruned.")
    ] = False,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Publish sent messages again, or let a consumer reprocess handled ones.

    Consumers drop the published messages that they have already handled. With --from, the
    consumer's inbox ids are deleted instead, and every effect happens a second time.
    """
    if not ids and since is None:
        raise CommandFailed(
            Exit.USAGE, "no messages are selected", fix="give ids or --since, as in --since 2h"
        )
    selection = parse_selection(
        ids, consumer=consumer, type_name=type_name, key=key, route=route, since=since, until=until
    )
    dialog = Dialog(
        action="replay",
        noun="message",
        question="Send {what} again?"
        if consumer is None
        else f"Reprocess {{what}}, so that {_REPEATED}?",
        outcome="made ready to be sent again"
        if consumer is None
        else f"queued for {consumer} again: {_REPEATED}",
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
        forecasts=consumer is None,
    )
    recent = "a later --since leaves them out, unless they were sent again since"
    recent += "; then select by id, type or key"
    method: Callable[..., Change] = (
        Operations.replay_sent if consumer is None else Operations.reprocess
    )
    fixes: dict[type[OperationError], str] = {MessageNotFound: KEEP_HANDLED, DuplicateRisk: recent}
    if archive is not None:
        method = partial(Operations.replay_sent, archive=archive, allow_duplicates=force)
        fixes = {DuplicateRisk: "narrow the selection, or pass --force to accept that"}
    elif force:
        raise CommandFailed(Exit.USAGE, "--force applies only with --archive")
    with suggesting(fixes):
        dialog.run(context, paths, lambda target: partial(method, target.operations), selection)
