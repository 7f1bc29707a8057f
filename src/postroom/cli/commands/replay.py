"""The `replay` and `reprocess` commands: send or handle finished messages again."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from postroom.cli.dialog import Dialog
from postroom.cli.exit_codes import InvalidUsage, suggesting
from postroom.cli.filters import (
    ChangeLimit,
    Ids,
    Key,
    NamedConsumers,
    RouteName,
    SentSince,
    SentUntil,
    Type,
    parse_selection,
)
from postroom.cli.runtime import DryRun, Json, Yes, examples
from postroom.errors import DuplicateRisk, MessageNotFound, OperationError
from postroom.operations import Change, Operations, Selection
from postroom.operations.changes.sent import KEEP_HANDLED

app = typer.Typer()

_FIXES: dict[type[OperationError], str] = {
    MessageNotFound: KEEP_HANDLED,
    DuplicateRisk: "a later --since leaves them out, unless they were sent again since; "
    "then select by id, type or key",
}


@app.command(
    epilog=examples(
        "postroom replay --since 2h  # the broker has lost a queue",
        "postroom replay --since 2h --consumer shop.billing:consumer --dry-run",
    )
)
def replay(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    since: SentSince = None,
    until: SentUntil = None,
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
    allow_duplicates: Annotated[
        bool, typer.Option("--allow-duplicates", help="With --archive: also if ids may be pruned.")
    ] = False,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Publish sent messages again; consumers with an inbox drop those that they have handled."""
    selection = parse_selection(
        ids, type_name=type_name, key=key, route=route, since=since, until=until
    )
    _require_start(selection)
    if allow_duplicates and archive is None:
        raise InvalidUsage("--allow-duplicates applies only with --archive")
    dialog = Dialog(
        action="replay",
        noun="message",
        question="Send {what} again?",
        outcome="made ready to be sent again",
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
        forecasts=True,
    )
    method: Callable[..., Change] = Operations.replay_sent
    fixes = _FIXES
    if archive is not None:
        method = partial(method, archive=archive, allow_duplicates=allow_duplicates)
        fixes = {DuplicateRisk: "narrow the selection, or pass --allow-duplicates"}
    with suggesting(fixes):
        dialog.run(context, paths, lambda target: partial(method, target.operations), selection)


@app.command(
    epilog=examples(
        "postroom reprocess --from billing --since 3h --until 2h --dry-run",
        "postroom reprocess --from billing --since 2h --type shop.order-placed",
    )
)
def reprocess(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Annotated[
        str, typer.Option("--from", metavar="CONSUMER", help="The consumer that handled them.")
    ],
    since: Annotated[
        str | None, typer.Option("--since", help="Handled since: 2h ago, or a date.")
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Handled before: 1h ago, or a date.")
    ] = None,
    type_name: Type = None,
    key: Key = None,
    limit: ChangeLimit = None,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Let a consumer handle messages again, so that every effect happens a second time.

    For messages that failed, use `dead replay` or `retry`.
    """
    selection = parse_selection(
        ids, consumer=consumer, type_name=type_name, key=key, since=since, until=until
    )
    _require_start(selection)
    dialog = Dialog(
        action="reprocess",
        noun="message",
        question="Reprocess {what}, so that all their effects happen a second time?",
        outcome=f"queued for {consumer} again: all their effects happen a second time",
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )
    with suggesting(_FIXES):
        dialog.run(context, paths, lambda target: target.operations.reprocess, selection)


def _require_start(selection: Selection) -> None:
    if not selection.ids and selection.since is None:
        fix = "give ids or --since, as in --since 2h"
        raise InvalidUsage("no messages are selected", fix=fix)
