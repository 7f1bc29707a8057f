"""Parse the message filters that several commands share."""

import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Annotated, Self
from uuid import UUID

import typer

from postroom._document import ExplainedError
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.output import local
from postroom.message import State
from postroom.settings import duration
from postroom.store import Query, inbox_route

_MOST = 2**31 - 1
_UUID = re.compile(r"(?:urn:uuid:|\{)?([0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12})\}?")

Ids = Annotated[list[str] | None, typer.Argument(help="Ids of messages; all that match if none.")]
DeadIds = Annotated[
    list[str] | None,
    typer.Argument(help="Ids of messages (with --from also positions); all that match if none."),
]
Type = Annotated[str | None, typer.Option("--type", help="Only messages of this type.")]
Key = Annotated[str | None, typer.Option("--key", help="Only messages of this key.")]
RouteName = Annotated[str | None, typer.Option("--route", help="Only messages of this route.")]
Since = Annotated[
    str | None,
    typer.Option("--since", help="Only messages given up since: 2h ago, or 2026-01-31T12:00Z."),
]
Limit = Annotated[int, typer.Option("--limit", min=1, max=_MOST, help="At most so many.")]
UpTo = Annotated[
    int | None,
    typer.Option(
        "--limit", min=1, max=_MOST, help="At most so many, the oldest first; all if left out."
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The filters of one command."""

    ids: tuple[str, ...] = ()
    type: str | None = None
    key: str | None = None
    route: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    """With `since`, the range in which the messages were sent, handled or dead-lettered."""

    def query(self, *states: State, after_seq: int = 0) -> Query:
        """Return the query for the selected rows in these states."""
        return Query(
            states=states,
            ids=self.ids,
            type=self.type,
            key=self.key,
            route=self.route,
            settled_from=self.since,
            settled_before=self.until,
            after_seq=after_seq,
        )

    def widened(self) -> Self:
        """Return the selection with every spelling of its ids, to look up which ones exist."""
        return replace(self, ids=tuple(one for typed in self.ids for one in spellings(typed)))

    def require(self, there: Collection[str], problem: str, *, cure: str) -> Self:
        """Return the selection with its ids as they are stored; fail if one is missing."""
        stored = {typed: [one for one in spellings(typed) if one in there] for typed in self.ids}
        if missing := sorted(typed for typed, found in stored.items() if not found):
            raise CommandFailed(Exit.NOT_FOUND, f"{problem}: {', '.join(missing)}", cure=cure)
        return replace(self, ids=tuple(found[0] for found in stored.values()))


def spellings(typed: str) -> tuple[str, ...]:
    """Return the ids that a pasted one may stand for; the exact one comes first and wins."""
    found = [typed, typed.strip().strip("\"',")]
    if match := _UUID.fullmatch(found[-1].lower()):
        canonical = str(UUID(match[1]))
        found += [match[1], canonical, canonical.upper()]
    return tuple(dict.fromkeys(found))


def selected(
    ids: Collection[str] | None = None,
    *,
    type_name: str | None = None,
    key: str | None = None,
    route: str | None = None,
    since: str | None = None,
    until: str | None = None,
) -> Selection:
    """Return the filters that were given."""
    start = None if since is None else moment(since, "--since")
    end = None if until is None else moment(until, "--until")
    if start is not None and end is not None and start > end:
        raise CommandFailed(
            Exit.USAGE,
            f"--since ({local(start)}) is later than --until ({local(end)}), so nothing can match",
            cure="swap them; durations count back from now, as in --since 3h --until 1h",
        )
    return Selection(
        ids=tuple(ids or ()), type=type_name, key=key, route=route, since=start, until=end
    )


def route_of(route: str | None, consumer: str | None) -> str | None:
    """Return the selected route: `route`, or the consumer's inbox route."""
    if consumer is None:
        return route
    if route is not None:
        raise CommandFailed(Exit.USAGE, "--route is about the outbox and does not go with --from")
    return inbox_route(consumer)


def moment(text: str, option: str) -> datetime:
    """Parse a time: a duration before now, or a date (UTC unless it has a time zone)."""
    written = text.strip()
    if written.lower() == "now":
        return datetime.now(UTC)
    try:
        return datetime.now(UTC) - duration(re.sub(r"(?i)^(?:now)?-| ago$", "", written))
    except ExplainedError as error:
        raise CommandFailed(Exit.USAGE, f"{option}: {error}") from None
    except ValueError:
        pass
    try:
        found = datetime.fromisoformat(written.upper().removesuffix("UTC").rstrip())
    except ValueError:
        raise CommandFailed(
            Exit.USAGE,
            f"{option}: {text!r} is neither a duration nor a date",
            cure=f"for example {option} 2h, {option} 7d or {option} 2026-01-31T12:00:00Z",
        ) from None
    return found.replace(tzinfo=UTC) if found.tzinfo is None else found


def older_than(text: str, option: str) -> timedelta:
    """Parse the duration of an option such as `--sent-older-than 7d`."""
    try:
        return duration(text)
    except ValueError as error:
        raise CommandFailed(Exit.USAGE, f"{option}: {error}") from None
