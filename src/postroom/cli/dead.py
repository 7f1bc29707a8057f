"""The `dead` commands: list, show, replay and discard dead messages."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import typer

from postroom._clock import span
from postroom.app import Postroom
from postroom.cli.confirmation import ALL, Act, Change
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import (
    DeadIds,
    Key,
    Limit,
    RouteName,
    Selection,
    Since,
    Type,
    UpTo,
    selected,
)
from postroom.cli.output import (
    counted,
    document,
    first_line,
    local,
    say,
    show,
    show_fields,
    table,
)
from postroom.cli.piles import Piles, piles_of
from postroom.cli.runtime import DryRun, Json, Yes, common, examples, opened, run

app = typer.Typer(
    no_args_is_help=True,
    help="Look at messages that were given up, send them again, or delete them.",
)

_BROKER_POSITION = "postroom-broker-position"
_CHECKED_FOR_ORDER = 1000
"""How many messages of a replay are read to warn about their order."""

From = Annotated[
    str | None,
    typer.Option(
        "--from", metavar="GROUP", help="Only what this consumer gave up, also at the broker."
    ),
]


def _dead(group: str | None) -> tuple[str, str]:
    return f"dead message{_of(group)}", f"dead messages{_of(group)}"


def _of(group: str | None) -> str:
    return "" if group is None else f" of {group}"


async def _piles(postroom: Postroom, group: str | None, selection: Selection) -> Piles:
    """Return the dead letter sources; a missing group may exist in Kafka, which is not queried."""
    try:
        return await piles_of(postroom, group, selection)
    except CommandFailed as error:
        if group is None or error.code is not Exit.NOT_FOUND:
            raise
        named, _, consumer = group.rpartition(":")
        brokers = postroom.brokers
        meant = [brokers[named]] if named in brokers else brokers.values()
        if not any(broker.name == "kafka" for broker in meant):
            raise
        name = consumer if named in brokers else group
        raise CommandFailed(
            Exit.NOT_FOUND,
            f"found no consumer {name!r} outside Kafka, and `postroom dead` cannot list or change "
            "Kafka's dead letters",
            cure=f'with mode="broker" they are in the topic {name}.dead (after the group_prefix, '
            f"if one is set): read it with Kafka's tools. In other modes they are in the "
            f"consumer's inbox; {error.cure}",
        ) from error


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
    """List dead messages, the oldest first, with the reason."""
    wanted = selected(type_name=type_name, key=key, route=route, since=since)

    async def work() -> tuple[Sequence[dict[str, Any]], int, Piles]:
        async with opened(context) as postroom:
            piles = await _piles(postroom, group, wanted)
            found = await piles.find(wanted, limit=limit)
            total = len(found) if len(found) < limit else await piles.count(wanted)
            return found, total, piles

    found, total, piles = run(work())
    if as_json:
        document({"count": len(found), "total": total, "messages": found})
    elif not found:
        unread = f" (not searched: {', '.join(piles.unread)})" if piles.unread else ""
        show(f"no dead messages{_of(group)}{unread}")
        if group is None:
            say("what a broker keeps of a consumer is listed with --from GROUP")
    else:
        _show_list(found)
        if len(found) < total:
            say(f"the first {len(found)} of {total}; more with --limit")
    _end(incomplete=piles.incomplete)


def _show_list(found: Sequence[dict[str, Any]]) -> None:
    # Two dead letters can share an id; the position identifies one.
    numbered = any("position" in each for each in found)
    fields = [*(["position"] if numbered else []), "id", "type", "key", "where", "attempts"]
    found = [_with_broker_position(each) for each in found]
    if any(each["broker position"] for each in found):
        fields.insert(-1, "broker position")
    table(
        (*fields, "given up", "reason"),
        (
            (*map(each.get, fields), local(each["settled_at"]), first_line(each["error"]))
            for each in found
        ),
    )


def _with_broker_position(message: dict[str, Any]) -> dict[str, Any]:
    return {**message, "broker position": message["headers"].get(_BROKER_POSITION)}


def _end(*, incomplete: bool) -> None:
    """Exit with the same code as `status` if a broker was unreachable."""
    if incomplete:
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
    """Show one dead message with its payload, the reason, and where a handler raised it."""
    wanted = selected([message_id])

    async def work() -> Sequence[dict[str, Any]]:
        async with opened(context) as postroom:
            piles = await _piles(postroom, group, wanted.widened())
            return await piles.find(await _all_named(piles, group, wanted), limit=ALL)

    if not (found := run(work())):
        raise CommandFailed(Exit.NOT_FOUND, f"{message_id} is no longer dead")
    first, *others = found
    if as_json:
        document(first)
    else:
        show_fields(first)
    if others:
        say(f"also dead: {', '.join(each['where'] for each in others)}; --from shows one of them")


@app.command(
    "replay",
    epilog=examples(
        "postroom dead replay --dry-run",
        "postroom dead replay --type shop.order-placed --since 2h --yes",
        "postroom dead replay 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead replay --from shipping --key order-7",
        "postroom dead replay --force  # also what is older than consumers remember",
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
    limit: UpTo = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also what is older than consumers remember handling."),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Send dead messages again, under the same id: who handled a copy already drops it."""
    wanted = selected(ids, type_name=type_name, key=key, route=route, since=since)
    change = Change(
        action="replay",
        what=_dead(group),
        question="Try {what} again?" if group is None else "Have {what} handled again?",
        told="made ready to be tried again" if group is None else "given to its handlers again",
        limit=limit,
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    window = None if force or dry_run else common(context).settings().retention.inbox
    _make(context, group, wanted, change, Piles.replay, window)


@app.command(
    "discard",
    epilog=examples(
        "postroom dead discard 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead discard --type shop.test --dry-run --json",
        "postroom dead discard --from shipping --since 1d --yes",
        "postroom dead discard --from shipping 17  # one copy, by its position",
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
    limit: UpTo = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete dead messages for good."""
    wanted = selected(ids, type_name=type_name, key=key, route=route, since=since)
    change = Change(
        action="discard",
        what=_dead(group),
        question="Delete {what} for good?",
        told="deleted",
        limit=limit,
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    _make(context, group, wanted, change, Piles.discard)


def _make(
    context: typer.Context,
    group: str | None,
    wanted: Selection,
    change: Change,
    act: Callable[[Piles, Selection], Act],
    window: timedelta | None = None,
) -> None:
    """Count, confirm and apply the change in every source.

    With `window`, refuse older messages: consumers may have pruned their ids and would not detect a
    duplicate.
    """

    async def work() -> bool:
        async with opened(context) as postroom:
            piles = await _piles(postroom, group, wanted.widened())
            exact = await _all_named(piles, group, wanted)
            if window is not None:
                await _refuse_forgotten(piles, exact, window)
            if change.action == "replay":
                await _warn_if_overtaken(piles, exact, change.limit or ALL)
            await change.make(act(piles, exact))
            return piles.incomplete

    _end(incomplete=run(work()))


async def _warn_if_overtaken(piles: Piles, wanted: Selection, limit: int) -> None:
    """Warn of messages whose key did not wait; handled successors leave no row to check."""
    found = await piles.find(wanted, limit=min(limit, _CHECKED_FOR_ORDER))
    keys = [each["key"] for each in found if each["key"] is not None and not each.get("blocks")]
    if keys:
        others = " (and others)" if len(set(keys)) > 1 else ""
        say(
            f"warning: the key {keys[0][:100]!r}{others} was released or never parked: if later "
            "messages of that key were delivered meanwhile, they have overtaken the dead one, "
            "and the replay is out of order"
        )


async def _refuse_forgotten(piles: Piles, wanted: Selection, window: timedelta) -> None:
    if old := await piles.older(wanted, datetime.now(UTC) - window):
        kept = span(window)
        raise CommandFailed(
            Exit.USAGE,
            f"{counted(old, 'message')} older than {kept}: who handled a copy may have forgotten "
            "it by now, and would do so again",
            cure="`postroom dead list` shows them; --force sends them all the same",
        )


async def _all_named(piles: Piles, group: str | None, wanted: Selection) -> Selection:
    """Return the selection with the ids as they are stored; fail if one is missing."""
    if not wanted.ids:
        return wanted
    found = await piles.find(wanted.widened(), limit=ALL)
    there = {str(each[name]) for each in found for name in ("id", "position") if name in each}
    return wanted.require(
        there,
        f"not among the dead messages{_of(group)}",
        cure="`postroom dead list` shows what is there; with --from GROUP also what a broker keeps"
        if group is None
        else f"`postroom dead list --from {group}` shows what is there",
    )
