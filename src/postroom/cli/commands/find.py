"""The `find` command: list messages by key, type, state, time or correlation id."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated

import typer

from postroom._internal.external import error_of
from postroom.app import Postroom
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import Key, Limit, Type, parse_selection
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import about, on_each, outboxes_by_item
from postroom.cli.output import (
    echo,
    entry_document,
    eprint,
    format_time,
    place_of,
    print_json,
    print_notices,
    print_table,
)
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    covers_all,
    examples,
    opened,
    opened_all,
    run,
)
from postroom.cli.suggestions import command_line
from postroom.message import Entry, State
from postroom.operations import Operations, Search, SearchResult
from postroom.operations.dead.sources import NEVER
from postroom.operations.members import AnyConsumer, belonging_to, for_outbox
from postroom.operations.notices import Notice, first_line

app = typer.Typer()

Complete = Annotated[
    bool,
    typer.Option("--complete", help="Search all of a large table, as --json does; may be slow."),
]

_PAGE = 50
_COLUMNS = ("id", "created", "type", "key", "where", "state", "attempts", "reason")
_NOT_FOUND = (
    "sent messages are deleted by prune, or immediately without keep_sent; MODULE:CONSUMER adds a "
    "consumer's own database, and `postroom dead list --from GROUP` lists dead letters in a broker"
)


@app.command(
    epilog=examples(
        "postroom find --key order-42",
        "postroom find --key order-42 shop.billing:consumer  # its database too",
        "postroom find --state dead --state waiting --since 2h",
        "postroom find --correlation-id 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --json",
    )
)
def find(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    paths: Consumers = None,
    *,
    key: Key = None,
    type_name: Type = None,
    states: Annotated[
        list[State] | None,
        typer.Option("--state", case_sensitive=False, help="Only this state; repeatable."),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", help="Only messages put since: 2h, or 2026-01-31T12:00Z."),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Only messages put before this time.")
    ] = None,
    correlation_id: Annotated[
        str | None,
        typer.Option("--correlation-id", help="Only this chain, including its first message."),
    ] = None,
    route: Annotated[
        str | None, typer.Option("--route", help="Only this route, or inbox:NAME for a consumer.")
    ] = None,
    limit: Limit = _PAGE,
    cursor: Annotated[
        str | None, typer.Option("--cursor", help="Continue where the previous page ended.")
    ] = None,
    complete: Complete = False,
    as_json: Json = False,
) -> None:
    """List messages in every state, in the outbox and in the inboxes, newest first."""
    period = parse_selection(since=since, until=until)
    search = Search(
        key=key,
        type=type_name,
        states=states or (),
        route=route,
        correlation_id=correlation_id,
        since=period.since,
        until=period.until,
    )
    if (word := next((one for one in paths or () if ":" not in one), None)) is not None:
        fix = f"to search for a key: {command_line(context, ['find'], (), [('--key', word)])}"
        raise CommandFailed(Exit.USAGE, f"{word!r} is not MODULE:CONSUMER", fix=fix)
    consumers = chosen_consumers(context, paths)
    if cursor is None and covers_all(context):
        run(_find_in_all(context, search, consumers, limit=limit, as_json=as_json))
        return

    async def work() -> SearchResult:
        async with opened(context) as postroom:
            return await Operations(postroom).find(
                search,
                *for_outbox(postroom, consumers),
                limit=limit,
                cursor=cursor,
                quick=not (complete or as_json),
            )

    found = run(work())
    print_search_notices(found.warnings)
    following = None
    if found.next_cursor is not None:
        options = [*_options(search, limit), ("--cursor", found.next_cursor)]
        command = (
            ["find", "--json"] if as_json else ["find", "--complete"] if complete else ["find"]
        )
        following = command_line(context, command, paths or (), options)
    if as_json:
        messages = [{"where": place_of(one.route), **entry_document(one)} for one in found.entries]
        page = {"next_cursor": found.next_cursor, "next_command": following}
        warnings = [one.message for one in found.warnings]
        print_json({"count": len(messages), "messages": messages, **page, "warnings": warnings})
        return
    if not found.entries and following:
        echo("no messages found so far")
    elif not found.entries:
        echo("no messages found")
        eprint(_NOT_FOUND)
    else:
        print_table(_COLUMNS, map(_row, found.entries))
        stuck = min(found.entries, key=lambda one: one.state is State.SENT)
        first = [stuck.message.id, *(paths or ())]
        eprint(f"timeline: {command_line(context, ['show'], first)}", wrap=False)
    if following is not None:
        eprint(f"next page: {following}", wrap=False)


def print_search_notices(notices: Sequence[Notice]) -> None:
    """Print the notices, and how to search the rows that were left out."""
    print_notices(notices)
    if any(notice.code in {"search_bounded", "search_paused"} for notice in notices):
        eprint("add --complete to search all rows")


async def _find_in_all(
    context: typer.Context,
    search: Search,
    consumers: Sequence[AnyConsumer],
    *,
    limit: int,
    as_json: bool,
) -> None:
    """Print the newest matches of all outboxes; only one outbox has further pages."""
    async with opened_all(context) as outboxes:
        if loose := belonging_to(outboxes, None, consumers):
            reason = f"the database of consumer {loose[0].name!r} is none of the outboxes"
            raise CommandFailed(Exit.USAGE, reason, fix="pass --outbox NAME to search it too")

        async def search_one(postroom: Postroom) -> SearchResult:
            return await Operations(postroom).find(search, limit=limit)

        results = await on_each(outboxes, search_one)
    notices = outboxes_by_item({name: one.warnings for name, one in results.done.items()})
    warnings = [about(names, one.message) for one, names in notices.items()]
    found = [(name, entry) for name, one in results.done.items() for entry in one.entries]
    found.sort(key=lambda one: one[1].created_at or NEVER, reverse=True)
    if len(found) > limit or any(one.next_cursor for one in results.done.values()):
        warnings.append(f"only the newest {limit}; raise --limit, or page with --outbox NAME")
    for text in warnings:
        eprint(f"warning: {text}")
    if as_json:
        messages = [
            {"outbox": name, "where": place_of(one.route), **entry_document(one)}
            for name, one in found[:limit]
        ]
        page = {"next_cursor": None, "next_command": None}
        print_json({"count": len(messages), "messages": messages, **page, "warnings": warnings})
    elif found:
        print_table(("outbox", *_COLUMNS), ((name, *_row(one)) for name, one in found[:limit]))
    else:
        echo("no messages found")
    results.exit_if_failed()


def _options(search: Search, limit: int) -> list[tuple[str, str | None]]:
    """Return the search as options, with absolute times so that every page has the same range."""
    return [
        ("--key", search.key),
        ("--type", search.type),
        *(("--state", str(one)) for one in search.states),
        ("--route", search.route),
        ("--correlation-id", search.correlation_id),
        ("--since", _absolute(search.since)),
        ("--until", _absolute(search.until)),
        ("--limit", None if limit == _PAGE else str(limit)),
    ]


def _absolute(moment: datetime | None) -> str | None:
    return None if moment is None else moment.isoformat()


def _row(entry: Entry) -> tuple[object, ...]:
    message = entry.message
    return (
        message.id,
        format_time(entry.created_at),
        message.type,
        message.key,
        place_of(entry.route),
        entry.state.value,
        entry.attempts,
        first_line(error_of(entry)),
    )
