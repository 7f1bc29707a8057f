"""Parse the message filters that several commands share."""

import math
from collections.abc import Collection
from dataclasses import dataclass, fields
from datetime import timedelta
from typing import Annotated

import typer

from postroom._internal.durations import duration
from postroom._internal.store_clock import StoreClock
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.output import format_time
from postroom.operations import Selection
from postroom.operations.times import parse_time
from postroom.store import Store

_MAX_LIMIT = 2**31 - 1
_SECONDS = {"s": 1, "sec": 1, "m": 60, "min": 60, "h": 3600}

Ids = Annotated[list[str] | None, typer.Argument(help="Message ids; default: all matches.")]
DeadIds = Annotated[
    list[str] | None,
    typer.Argument(help="Message ids or, with --from, positions; default: all matches."),
]
All = Annotated[bool, typer.Option("--all", help="Needed for --yes without ids or a filter.")]
Type = Annotated[str | None, typer.Option("--type", help="Only messages of this type or task.")]
Key = Annotated[str | None, typer.Option("--key", help="Only messages of this key.")]
RouteName = Annotated[str | None, typer.Option("--route", help="Only messages of this route.")]
Since = Annotated[
    str | None,
    typer.Option("--since", help="Only messages dead since this time: 2h, or 2026-01-31T12:00Z."),
]
SentSince = Annotated[str | None, typer.Option("--since", help="Sent since: 2h ago, or a date.")]
SentUntil = Annotated[str | None, typer.Option("--until", help="Sent before: 1h ago, or a date.")]
Causes = Annotated[
    list[str] | None,
    typer.Option("--cause", metavar="ID", help="Only this group of `dead groups`; repeatable."),
]
NAME_CONSUMER = "--consumer MODULE:CONSUMER adds a consumer's own database"
NamedConsumers = Annotated[
    list[str] | None,
    typer.Option(
        "--consumer",
        metavar="MODULE:CONSUMER",
        help="Also use this consumer's own database and handlers; repeatable.",
    ),
]
Limit = Annotated[
    int, typer.Option("--limit", min=1, max=_MAX_LIMIT, help="The maximum number to list.")
]
ChangeLimit = Annotated[
    int | None,
    typer.Option("--limit", min=1, max=_MAX_LIMIT, help="The maximum, oldest first; default: all."),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class _TypedSelection(Selection):
    """Keeps the times as typed, because they are first parsed before a database is open."""

    since_text: str | None
    until_text: str | None


async def by_store_clock(selection: Selection, store: Store) -> Selection:
    """Return a parsed selection with its durations counted back from the database's time."""
    if not isinstance(selection, _TypedSelection):
        return selection
    values = {field.name: getattr(selection, field.name) for field in fields(Selection)}
    if selection.since_text or selection.until_text:
        clock = StoreClock()
        await clock.synchronize(store.now)
        with clock.as_current():
            period = parse_selection(since=selection.since_text, until=selection.until_text)
        values |= {"since": period.since, "until": period.until}
    return Selection(**values)


def parse_selection(
    ids: Collection[str] | None = None,
    *,
    consumer: str | None = None,
    type_name: str | None = None,
    key: str | None = None,
    route: str | None = None,
    since: str | None = None,
    until: str | None = None,
) -> Selection:
    """Return the filters that were given."""
    if consumer is not None and route is not None:
        raise InvalidUsage("--route selects outbox rows and does not go with --from")
    start = None if since is None else parse_time(since, "--since")
    end = None if until is None else parse_time(until, "--until")
    if start is not None and end is not None and start > end:
        raise InvalidUsage(
            f"--since ({format_time(start)}) is later than --until ({format_time(end)}), "
            "so nothing can match",
            fix="swap them; durations count back from now, as in --since 3h --until 1h",
        )
    return _TypedSelection(
        ids=ids or None,
        consumer=consumer,
        type=type_name,
        key=key,
        route=route,
        since=start,
        until=end,
        since_text=since,
        until_text=until,
    )


def require_choice(selection: Selection, *options: object) -> None:
    """Refuse to change all messages unless one of the options is set.

    A script's empty list of ids would otherwise select them.
    """
    if not any((selection.ids, selection.type, selection.key, selection.since, *options)):
        raise InvalidUsage(
            "no messages are selected", fix="give ids, --type or --key, or pass --all"
        )


def parse_duration(text: str, option: str) -> timedelta:
    """Parse the duration of an option such as `--sent-older-than 7d`."""
    try:
        return duration(text)
    except ValueError as error:
        raise InvalidUsage(f"{option}: {error}") from None


def parse_rate(text: str) -> float:
    """Parse `--rate`, such as `50`, `50/s` or `600/m`, into messages per second."""
    number, slash, unit = text.lower().partition("/")
    try:
        rate = float(number) / _SECONDS[unit.strip() if slash else "s"]
    except ValueError, KeyError:
        rate = 0
    if not 0 < rate < math.inf:
        raise InvalidUsage(
            f"--rate: {text!r} is not a positive number of messages per second, minute or hour",
            fix="for example --rate 50, --rate 50/s or --rate 600/m",
        )
    return rate
