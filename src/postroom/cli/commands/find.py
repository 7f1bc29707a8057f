"""The `find` command: list messages by key, type, state, time or correlation id."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Annotated

import typer

from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.filters import Key, Limit, Type, parse_selection
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import about, outboxes_by_item
from postroom.cli.output import (
    echo,
    entry_document,
    eprint,
    format_time,
    print_json,
    print_table,
    printable,
)
from postroom.cli.runtime import Json, examples
from postroom.cli.suggestions import command_line
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.desk.running_rows import shown_state
from postroom.message import Entry, State
from postroom.operations import Search, SearchResult, Selection
from postroom.operations.dead.sources import NEVER
from postroom.operations.notices import Notice, first_line
from postroom.policies.route import type_title
from postroom.store import route_title
from postroom.store.external import error_of

app = typer.Typer()

Complete = Annotated[
    bool,
    typer.Option("--complete", help="Search all of a large table, as --json does; may be slow."),
]

_PAGE = 50
_COLUMNS = ("id", "created", "type", "key", "where", "state", "attempts", "reason")
_NOT_FOUND = (
    "sent messages are deleted by prune, or immediately without keep_sent or if sensitive; "
    "handled tasks, webhooks and local messages are kept only with keep_handled; "
    "MODULE:CONSUMER adds a consumer's own database, and "
    "`postroom dead list --from GROUP` lists dead letters in a broker"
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
    typed = Search(
        key=key,
        type=type_name,
        states=states or (),
        route=route,
        correlation_id=correlation_id,
    )
    if (word := next((one for one in paths or () if ":" not in one), None)) is not None:
        context.params["paths"] = ()  # or building the suggestion would import the word
        fix = f"to search for a key: {command_line(context, ['find'], (), [('--key', word)])}"
        raise InvalidUsage(f"{word!r} is not MODULE:CONSUMER", fix=fix)

    async def command(targets: Targets) -> None:
        search = await _with_period(typed, period, targets)
        quick = not (complete or as_json or targets.many)
        pages = await targets.each(
            lambda target: target.operations.find(
                search, *target.consumers, limit=limit, cursor=cursor, quick=quick
            )
        )
        warnings = _warn(targets, pages, limit)
        rows = [(outbox_field(name), entry) for name in pages for entry in pages[name].entries]
        next_cursor = following = None
        if targets.many:
            rows = sorted(rows, key=lambda row: row[1].created_at or NEVER, reverse=True)[:limit]
        elif (next_cursor := pages[""].next_cursor) is not None:
            options = [*_options(search, limit), ("--cursor", next_cursor)]
            flags = ["--json"] if as_json else ["--complete"] if complete else []
            following = command_line(context, ["find", *flags], paths or (), options)
        if as_json:
            messages = [
                {**outbox, "where": route_title(entry.route), **entry_document(entry)}
                for outbox, entry in rows
            ]
            page = {"next_cursor": next_cursor, "next_command": following}
            print_json({"count": len(messages), "messages": messages, **page, "warnings": warnings})
            return
        if rows:
            cells = ((*outbox.values(), *_row(entry)) for outbox, entry in rows)
            print_table((*rows[0][0], *_COLUMNS), cells)
            outbox, stuck = min(rows, key=lambda row: row[1].state is State.SENT)
            arguments = [stuck.message.id, *(paths or ())]
            options = [("--outbox", outbox.get("outbox"))]
            line = command_line(context, ["show"], arguments, options, same_outbox=not outbox)
            eprint(f"timeline: {line}", wrap=False)
        elif following:
            echo("no messages found so far")
        else:
            echo("no messages found")
            eprint(_NOT_FOUND)
        if following is not None:
            eprint(f"next page: {following}", wrap=False)

    run_on_targets(context, paths, command, all_by_default=True, only_one=cursor is not None)


async def _with_period(search: Search, period: Selection, targets: Targets) -> Search:
    """Use one period for all outboxes, because the command for the next page names only one."""

    async def period_of(target: Target) -> Selection:
        return target.selection

    if period.since or period.until:
        periods = await targets.each(period_of, period)
        period = next(iter(periods.values()), period)
    return replace(search, since=period.since, until=period.until)


def print_search_notices(notices: Sequence[Notice]) -> None:
    """Print the notices, and how to search the rows that were left out."""
    for notice in notices:
        eprint(printable(f"{notice.level}: {notice.message}", kept=""))
    if any(notice.code in {"search_bounded", "search_paused"} for notice in notices):
        eprint("add --complete to search all rows")


def _warn(targets: Targets, pages: Mapping[str, SearchResult], limit: int) -> list[str]:
    """Print and return the warnings; only a single outbox has further pages."""
    notices = {name: page.warnings for name, page in pages.items()}
    if not targets.many:
        print_search_notices(notices[""])
        return [notice.message for notice in notices[""]]
    targets.print_notices(notices)
    warnings = [about(names, notice.message) for notice, names in outboxes_by_item(notices).items()]
    count = sum(len(page.entries) for page in pages.values())
    if count > limit or any(page.next_cursor for page in pages.values()):
        warnings.append(f"only the newest {limit}; raise --limit, or page with --outbox NAME")
        eprint(f"warning: {warnings[-1]}")
    return warnings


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
        type_title(message.type),
        message.key,
        route_title(entry.route),
        shown_state(entry),
        entry.attempts,
        first_line(error_of(entry)),
    )
