"""The `dead` commands: list, show, replay and discard dead messages."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Annotated, Any

import typer

from postroom.cli.confirmation import Dialog
from postroom.cli.exit_codes import CommandFailed, Exit, suggesting
from postroom.cli.filters import (
    ChangeLimit,
    DeadIds,
    Key,
    Limit,
    RouteName,
    Since,
    Type,
    parse_selection,
)
from postroom.cli.output import (
    echo,
    entry_document,
    eprint,
    format_time,
    message_document,
    place_of,
    print_fields,
    print_json,
    print_notices,
    print_table,
)
from postroom.cli.runtime import DryRun, Json, Yes, examples, global_options, opened, run
from postroom.errors import AmbiguousPosition, DuplicateRisk, MessageNotFound, OperationError
from postroom.operations import Change, DeadMessage, DeadMessages, Operations, Selection
from postroom.operations.notices import broker_title, first_line
from postroom.operations.selection import ALL

app = typer.Typer(
    no_args_is_help=True,
    help="List, show, replay or discard dead messages.",
)

_BROKER_POSITION = "postroom-broker-position"

From = Annotated[
    str | None,
    typer.Option(
        "--from", metavar="GROUP", help="Only this consumer's, including those in a broker."
    ),
]


@app.command(
    "list",
    epilog=examples(
        "postroom dead list",
        "postroom dead list --type shop.order-placed --since 2h",
        "postroom dead list --from shipping --json",
    ),
)
def list_dead(
    context: typer.Context,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    limit: Limit = 100,
    as_json: Json = False,
) -> None:
    """List dead messages with their errors, oldest first."""
    selection = parse_selection(
        consumer=group, type_name=type_name, key=key, route=route, since=since
    )
    dead = _find(context, selection, limit)
    found = [_document(one, inbox=group is not None) for one in dead.messages]
    if as_json:
        print_json({"count": len(found), "total": dead.total, "messages": found})
    elif not found:
        unsearched = f" (not searched: {', '.join(dead.unsearched)})" if dead.unsearched else ""
        echo(f"no dead messages{_of(group)}{unsearched}")
        if group is None:
            eprint("a consumer's dead letters in a broker are listed with --from GROUP")
    else:
        _print_list(found)
        if len(found) < dead.total:
            eprint(f"the first {len(found)} of {dead.total}; more with --limit")
    if dead.incomplete:
        raise typer.Exit(int(Exit.UNREACHABLE))


@app.command(
    "show",
    epilog=examples(
        "postroom dead show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --from mail --json",
    ),
)
def show_dead(
    context: typer.Context,
    message_id: Annotated[str, typer.Argument(metavar="ID", help="The message's id.")],
    *,
    group: From = None,
    as_json: Json = False,
) -> None:
    """Show one dead message with its payload, its error and the handler's traceback."""
    dead = _find(context, parse_selection([message_id], consumer=group), ALL)
    if not dead.messages:
        raise CommandFailed(Exit.NOT_FOUND, f"{message_id} is no longer dead")
    first, *others = (_document(one, inbox=group is not None) for one in dead.messages)
    if as_json:
        print_json(first)
    else:
        print_fields(first)
    if others:
        eprint(
            f"also dead: {', '.join(each['where'] for each in others)}; --from shows one of them"
        )


@app.command(
    "replay",
    epilog=examples(
        "postroom dead replay --dry-run",
        "postroom dead replay --type shop.order-placed --since 2h --yes",
        "postroom dead replay 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead replay --from shipping --key order-7",
        "postroom dead replay --force  # also those older than retention.inbox",
    ),
)
def replay(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: DeadIds = None,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    limit: ChangeLimit = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also replay messages older than retention.inbox."),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Queue dead messages again with the same ids, so that consumers drop duplicates."""
    selection = parse_selection(
        ids, consumer=group, type_name=type_name, key=key, route=route, since=since
    )
    dialog = Dialog(
        action="replay",
        noun="dead message",
        suffix=_of(group),
        question="Replay {what}?",
        outcome="replayed",
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    change = partial(Operations.replay_dead, limit=limit, allow_duplicates=force or dry_run)
    _change(context, selection, dialog, change)


@app.command(
    "discard",
    epilog=examples(
        "postroom dead discard 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead discard --type shop.test --dry-run --json",
        "postroom dead discard --from shipping --since 1d --yes",
        "postroom dead discard --from shipping 17  # one dead letter, by its position",
    ),
)
def discard(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: DeadIds = None,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    limit: ChangeLimit = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete dead messages permanently."""
    selection = parse_selection(
        ids, consumer=group, type_name=type_name, key=key, route=route, since=since
    )
    dialog = Dialog(
        action="discard",
        noun="dead message",
        suffix=_of(group),
        question="Delete {what} permanently?",
        outcome="deleted",
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    _change(context, selection, dialog, partial(Operations.discard_dead, limit=limit))


def _find(context: typer.Context, selection: Selection, limit: int) -> DeadMessages:
    async def work() -> DeadMessages:
        async with opened(context) as postroom:
            with _from_option(context, selection) as (selected, broker):
                return await Operations(postroom).dead_letters(selected, broker=broker, limit=limit)

    dead = run(work())
    print_notices(dead.warnings)
    return dead


def _change(
    context: typer.Context, selection: Selection, dialog: Dialog, change: Callable[..., Change]
) -> None:
    async def work() -> None:
        async with opened(context) as postroom:
            with _from_option(context, selection) as (selected, broker):
                await dialog.run(change(Operations(postroom), selected, broker=broker))

    run(work())


@contextmanager
def _from_option(
    context: typer.Context, selection: Selection
) -> Iterator[tuple[Selection, str | None]]:
    """Split `--from BROKER:GROUP` into a selection and a broker, and word errors with flags."""
    group = selection.consumer
    broker, _, consumer = (group or "").rpartition(":")
    named = broker in global_options(context).settings().by_broker
    fixes: dict[type[OperationError], str] = {
        MessageNotFound: "`postroom dead list` lists them; --from GROUP adds those in a broker"
        if group is None
        else f"`postroom dead list --from {group}` lists them",
        DuplicateRisk: "`postroom dead list` shows them; --force replays them anyway",
    }
    try:
        with suggesting(fixes):
            yield (replace(selection, consumer=consumer), broker) if named else (selection, None)
    except AmbiguousPosition as error:
        options = " or ".join(f"--from {name}:{group}" for name in error.brokers)
        raise CommandFailed(
            Exit.USAGE, error.problem, fix=f"name one of them: {options}"
        ) from error


def _of(group: str | None) -> str:
    return "" if group is None else f" of {group}"


def _document(dead: DeadMessage, *, inbox: bool) -> dict[str, Any]:
    if dead.entry is not None:
        where = "inbox" if inbox else place_of(dead.entry.route)
        return {"where": where, **entry_document(dead.entry)}
    return {
        "where": broker_title(dead.broker or ""),
        **message_document(dead.message),
        "group": dead.consumer,
        "position": dead.position,
        "attempts": dead.attempts,
        "error": dead.error,
        "settled_at": dead.dead_at,
    }


def _print_list(found: Sequence[dict[str, Any]]) -> None:
    # Two dead letters can share an id; the position identifies one.
    numbered = any("position" in each for each in found)
    fields = [*(["position"] if numbered else []), "id", "type", "key", "where", "attempts"]
    found = [{**each, "broker position": each["headers"].get(_BROKER_POSITION)} for each in found]
    if any(each["broker position"] for each in found):
        fields.insert(-1, "broker position")
    print_table(
        (*fields, "dead since", "reason"),
        (
            (*map(each.get, fields), format_time(each["settled_at"]), first_line(each["error"]))
            for each in found
        ),
    )
