"""The `held` commands: list and release keys that are blocked by an unsent head."""

from collections.abc import Sequence
from typing import Annotated, Any

import typer

from postroom._internal.redact import redacted
from postroom.cli.confirmation import Dialog
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import ChangeLimit, Ids, Key, Limit, RouteName, Type, parse_selection
from postroom.cli.output import echo, eprint, format_time, place_of, print_json, print_table
from postroom.cli.runtime import DryRun, Json, Yes, examples, opened, run
from postroom.errors import MessageNotFound
from postroom.operations import BlockedKey, Operations
from postroom.operations.notices import first_line

app = typer.Typer(
    no_args_is_help=True,
    help="List and release keys that are blocked by an unsent message.",
)

From = Annotated[
    str | None,
    typer.Option("--from", metavar="GROUP", help="Only the keys of this consumer."),
]

_SEE_LIST = "`postroom held list` shows the blocked keys"


@app.command(
    "list",
    epilog=examples(
        "postroom held list",
        "postroom held list --from billing",
        "postroom held list --key order-7 --json",
    ),
)
def list_held(
    context: typer.Context,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: Limit = 100,
    as_json: Json = False,
) -> None:
    """List blocked keys with their head, its error, and the number of held messages.

    Also lists messages that wait for an earlier version of their key.
    """
    selection = parse_selection(consumer=group, type_name=type_name, key=key, route=route)

    async def work() -> Sequence[BlockedKey]:
        async with opened(context) as postroom:
            return await Operations(postroom).blocked_keys(selection, limit=limit)

    found = run(work())
    if as_json:
        print_json({"count": len(found), "keys": [_document(one) for one in found]})
    elif not found:
        echo("no key is blocked")
    else:
        columns = ("where", "key", "held", "head", "state", "next retry", "reason")
        print_table(columns, map(_row, found))
        if len(found) == limit:
            eprint(f"the first {limit}; more with --limit")


@app.command(
    "release",
    epilog=examples(
        "postroom held release --key order-7",
        "postroom held release --from billing --key order-7",
        "postroom held release --type shop.order-placed --dry-run",
        "postroom held release 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --yes",
    ),
)
def release(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: ChangeLimit = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Unblock parked keys; their heads stay dead and can be replayed later.

    A replayed head comes after the messages that have passed it.
    A head that waits for a retry is not dead, and needs no release.
    """
    selection = parse_selection(ids, consumer=group, type_name=type_name, key=key, route=route)
    dialog = Dialog(
        action="release",
        noun="key",
        question="Release {what}? Held messages will overtake the dead head.",
        outcome="released",
        hints={"head_waiting": "`postroom retry` retries it now", "not_parked": _SEE_LIST},
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )

    async def work() -> None:
        async with opened(context) as postroom:
            await dialog.run(Operations(postroom).release(selection, limit=limit))

    with suggesting({MessageNotFound: _SEE_LIST}):
        run(work())


def _document(blocked: BlockedKey) -> dict[str, Any]:
    head = blocked.head
    return {
        "route": head.route,
        "key": blocked.key,
        "held": blocked.held,
        "head": head.message.id,
        "type": head.message.type,
        "state": head.state.value,
        "due_at": head.due_at,
        "attempts": head.attempts,
        "error": head.error and redacted(head.error),
    }


def _row(blocked: BlockedKey) -> tuple[object, ...]:
    head = blocked.head
    return (
        place_of(head.route),
        blocked.key,
        blocked.held,
        head.message.id,
        head.state.value,
        format_time(head.due_at),
        first_line(head.error),
    )
