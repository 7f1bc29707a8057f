"""The `held` commands: list and release keys that an earlier, unfinished message blocks."""

from typing import Annotated, Any

import typer

from postroom._internal.redact import redacted
from postroom.cli.dialog import Dialog
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import (
    NAME_CONSUMER,
    All,
    ChangeLimit,
    Ids,
    Key,
    Limit,
    NamedConsumers,
    RouteName,
    Type,
    parse_selection,
    require_choice,
)
from postroom.cli.output import echo, eprint, format_time, print_json, print_table
from postroom.cli.runtime import DryRun, Json, Yes, examples
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.errors import MessageNotFound
from postroom.operations import BlockedKey, Listing, Lists
from postroom.operations.dead.sources import NEVER
from postroom.operations.notices import first_line
from postroom.operations.sources import Sources
from postroom.store import route_title

app = typer.Typer(
    no_args_is_help=True,
    help="List blocked keys, and release those that a parked message blocks.",
)

From = Annotated[
    str | None,
    typer.Option("--from", metavar="CONSUMER", help="Only the keys of this consumer."),
]

_SEE_LIST = "`postroom held list` shows the blocked keys"


@app.command(
    "list",
    epilog=examples(
        "postroom held list",
        "postroom held list --from billing",
        "postroom held list --consumer shop.billing:consumer  # its database too",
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
    paths: NamedConsumers = None,
    limit: Limit = 100,
    as_json: Json = False,
) -> None:
    """List blocked keys with the blocking message (head), and the number of held messages.

    Also lists messages that wait for an earlier version of their key.
    """
    selection = parse_selection(consumer=group, type_name=type_name, key=key, route=route)

    async def read(target: Target) -> Listing[BlockedKey]:
        await Sources(target.postroom, target.consumers).require_consumer(group)
        return await Lists(target.postroom, target.consumers).held(selection, limit=limit)

    async def command(targets: Targets) -> None:
        pages = await targets.each(read, selection)
        targets.print_notices({name: page.warnings for name, page in pages.items()})
        keys = [(outbox_field(name), key) for name, page in pages.items() for key in page.items]
        keys = sorted(keys, key=lambda pair: pair[1].head.created_at or NEVER)[:limit]
        if as_json:
            print_json(
                {"count": len(keys), "keys": [outbox | _document(key) for outbox, key in keys]}
            )
        elif not keys:
            echo(
                "no key is blocked" + (" in the databases that are up" if targets.exit_code else "")
            )
            if not paths:
                eprint(NAME_CONSUMER)
        else:
            columns = (*keys[0][0], "where", "key", "held", "head", "state", "next retry", "reason")
            print_table(columns, ((*outbox.values(), *_row(key)) for outbox, key in keys))
            if len(keys) == limit:
                eprint(f"the first {limit}; more with --limit")

    run_on_targets(context, paths, command)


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
    paths: NamedConsumers = None,
    limit: ChangeLimit = None,
    everything: All = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Unblock the keys of parked messages, which stay dead and can be replayed later.

    After a release, a replayed message comes after the messages that have passed it.
    A message that waits for a retry is not parked, and its key needs no release.
    """
    selection = parse_selection(ids, consumer=group, type_name=type_name, key=key, route=route)
    require_choice(selection, limit, everything, dry_run, not yes)
    dialog = Dialog(
        action="release",
        noun="key",
        question="Release {what}? Held messages will overtake the parked message.",
        outcome="released",
        hints={"head_waiting": "`postroom retry` retries it now", "not_parked": _SEE_LIST},
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )

    with suggesting({MessageNotFound: _SEE_LIST}):
        dialog.run(context, paths, lambda target: target.operations.release, selection)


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
        route_title(head.route),
        blocked.key,
        blocked.held,
        head.message.id,
        head.state.value,
        format_time(head.due_at),
        first_line(head.error),
    )
