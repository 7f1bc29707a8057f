"""The `retry` and `discard` commands: retry waiting messages now, or delete them."""

from typing import Annotated

import typer

from postroom.cli.dialog import Dialog
from postroom.cli.exit_codes import InvalidUsage, suggesting
from postroom.cli.filters import (
    All,
    ChangeLimit,
    Ids,
    Key,
    NamedConsumers,
    RouteName,
    Type,
    parse_selection,
    require_choice,
)
from postroom.cli.runtime import DryRun, Json, Yes, examples
from postroom.errors import MessageNotFound, OperationError

app = typer.Typer()

_FIXES: dict[type[OperationError], str] = {
    MessageNotFound: "`postroom show ID` shows the state of a message"
}

Stored = Annotated[
    str | None, typer.Option("--from", metavar="CONSUMER", help="This consumer's stored messages.")
]


@app.command(
    epilog=examples(
        "postroom retry --from billing  # a dependency has recovered",
        "postroom retry --route mail --dry-run",
    )
)
def retry(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Stored = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    paths: NamedConsumers = None,
    limit: ChangeLimit = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Retry waiting messages now, with reset attempts; each key keeps its order.

    For dead messages, use `dead replay`.
    """
    selection = parse_selection(ids, consumer=consumer, type_name=type_name, key=key, route=route)
    dialog = Dialog(
        action="retry",
        noun="waiting message",
        question="Retry {what} now?",
        outcome="made ready for a retry",
        hints={"dead_skipped": "use `postroom dead replay`"},
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )
    with suggesting(_FIXES):
        dialog.run(context, paths, lambda target: target.operations.retry_waiting, selection)


@app.command(
    epilog=examples(
        "postroom discard --from billing  # a consumer that was removed",
        "postroom discard --from billing --type shop.refunded --dry-run",
        "postroom discard 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
    )
)
def discard(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Stored = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    paths: NamedConsumers = None,
    limit: ChangeLimit = None,
    everything: All = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete messages that are scheduled, waiting for a retry, or held.

    With --from, also that consumer's ready messages. For dead messages, use `dead discard`.
    """
    selection = parse_selection(ids, consumer=consumer, type_name=type_name, key=key, route=route)
    if not (ids or type_name or key or route or consumer is not None):
        raise InvalidUsage(
            "no messages are selected", fix="give ids, --from, --type, --key or --route"
        )
    require_choice(selection, limit, everything, dry_run, not yes)
    dialog = Dialog(
        action="discard",
        noun="waiting message",
        question="Delete {what} permanently? They will never be delivered.",
        outcome="deleted",
        hints={"ready_skipped": "add --from CONSUMER"},
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )
    with suggesting(_FIXES):
        dialog.run(context, paths, lambda target: target.operations.discard_waiting, selection)
