"""Run a one-shot command on every outbox, and report those that fail by name.

A change is previewed and guarded in every outbox, confirmed once, and applied in the order of the
names. A controlled replay that stops skips the remaining outboxes. If an outbox fails, the command
exits with 3 (`doctor` with 1), and with 2 if the discovery has failed. In JSON, `outboxes` usually
maps each name to its result, with a nullable `error`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import typer

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage, exit_code_for
from postroom.cli.output import eprint
from postroom.errors import PostroomError
from postroom.operations.members import AnyApp, Slots, members_of, outboxes_of
from postroom.operations.notices import of_outbox
from postroom.outboxes import Outboxes
from postroom.outboxes.discovery import reason_of
from postroom.outboxes.member import Member

_SLOT = 2.0
"""Seconds after which an outbox that is not done lets the next one start."""
_LISTED = 3
NO_OUTBOX = "it lists no outbox, so no database was examined"


@dataclass(slots=True)
class Results[T]:
    """What a command did on each outbox, by name."""

    done: dict[str, T] = field(default_factory=dict)
    failed: dict[str, CommandFailed] = field(default_factory=dict)
    others: list[CommandFailed] = field(default_factory=list)
    """Failures that belong to no outbox, such as an invalid entry of the discovery."""

    def document(self, convert: Callable[[T], Mapping[str, Any]]) -> dict[str, Any]:
        """Return each outbox's JSON document; one that failed has only `error`."""
        found = {name: {**convert(one), "error": None} for name, one in self.done.items()}
        found |= {name: {"error": one.reason} for name, one in self.failed.items()}
        return dict(sorted(found.items()))

    def exit_if_failed(self) -> None:
        """Print the failures, and exit with the highest of their codes."""
        for one in self.others:
            eprint(f"error: {one.reason}", "bold red")
        for name, one in self.failed.items():
            eprint(f"error: {of_outbox(name, one.reason)}", "bold red")
        if failures := [*self.others, *self.failed.values()]:
            raise typer.Exit(max(int(one.code) for one in failures))


async def on_each[T](
    outboxes: Outboxes, work: Callable[[Postroom], Awaitable[T]], names: Iterable[str] | None = None
) -> Results[T]:
    """Work on these outboxes or all, a few at a time; a store is open only during its work."""
    slots, members = Slots(_SLOT), members_of(outboxes)
    if names is not None:
        members = {name: members[name] for name in sorted(names)}

    async def attempt(member: Member) -> T | CommandFailed:
        async with slots.taken():
            return await on_member(member, work)

    results = Results[T](others=discovery_failures(outboxes))
    outcomes = await asyncio.gather(*map(attempt, members.values()))
    for name, outcome in zip(members, outcomes, strict=True):
        if isinstance(outcome, CommandFailed):
            results.failed[name] = outcome
        else:
            results.done[name] = outcome
    return results


async def on_member[T](
    member: Member, work: Callable[[Postroom], Awaitable[T]]
) -> T | CommandFailed:
    """Open the member, do the work and close it; an error is returned."""
    try:
        return await work(await member.__aenter__())
    except CommandFailed as error:
        return CommandFailed(error.code, redacted(error.reason))
    except Exception as error:  # noqa: BLE001 - it must not stop the other outboxes
        code = exit_code_for(error) if isinstance(error, PostroomError) else Exit.BUG
        return CommandFailed(code, reason_of(error))
    finally:
        await member.close()


def discovery_failures(host: AnyApp) -> list[CommandFailed]:
    """Return why the discovery left outboxes out."""
    return [InvalidUsage(why) for why in outboxes_of(host).problems.values()]


def outboxes_by_item[T](items: Mapping[str, Iterable[T]]) -> dict[T, list[str]]:
    """Return the names of the outboxes that have each item, so that it is printed only once."""
    found: dict[T, list[str]] = {}
    for name, own in items.items():
        for one in dict.fromkeys(own):
            found.setdefault(one, []).append(name)
    return found


def about(names: Sequence[str], text: str) -> str:
    """Start the text with the outboxes that it concerns."""
    if len(names) == 1:
        return of_outbox(names[0], text)
    more = f" and {len(names) - _LISTED} more" if len(names) > _LISTED else ""
    return f"outboxes {', '.join(names[:_LISTED])}{more}: {text}"
