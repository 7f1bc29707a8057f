"""Render the groups of dead messages, and the commands to continue with."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict
from typing import Any

import typer
from rich.text import Text

from postroom.cli.output import echo, eprint, err, format_time, printable
from postroom.cli.suggestions import command_line
from postroom.operations import DeadGroup, DeadGroups
from postroom.operations.notices import counted

_CANARY = 5


def group_document(group: DeadGroup) -> dict[str, Any]:
    """Return the group as a JSON document."""
    return {"where": _where(group), **asdict(group)}


def print_groups(found: DeadGroups) -> None:
    """Write a few lines for each group; causes are too long for a table."""
    for one in found.groups:
        key = "" if one.example_key is None else f", key {one.example_key}"
        fields = {
            "cause": one.cause,
            "types": ", ".join(one.types),
            "first": format_time(one.first_at),
            "last": format_time(one.last_at),
            "example": f"{one.example_id}{key}",
            "": "" if one.example_error == one.cause else one.example_error,
        }
        echo(_line(f"{one.id}  {counted(one.count, 'dead message')} of {_where(one)}"), "bold")
        for name, value in fields.items():
            if value:
                echo(_line(f"  {name:<7} {value}"))
        echo("")
    more = f"; the largest {len(found.groups)}, more with --limit"
    echo(
        f"{counted(found.messages, 'dead message')} in {counted(found.total, 'group')}"
        + (more if len(found.groups) < found.total else "")
    )


def print_next_commands(
    context: typer.Context, group: DeadGroup, options: Iterable[tuple[str, str | None]]
) -> None:
    """Write the commands for this group, with those of the `options` that have a value."""
    given = [(name, value) for name, value in options if value is not None]
    # With the place, the command reads no other consumer's dead letters.
    if all(name != "--from" for name, _ in given):
        given.insert(
            0, ("--from", group.consumer) if group.consumer else ("--route", group.route or "")
        )
    canary = min(_CANARY, max(group.count - 1, 1))
    eprint("next, for the largest group:")
    for command, end in (("list", ""), ("replay", " --dry-run"), ("replay", f" --canary {canary}")):
        line = command_line(context, ("dead", command), (), [("--cause", group.id), *given])
        with suppress(OSError):
            err().print(Text(f"  {line}{end}"), soft_wrap=True)


def _where(group: DeadGroup) -> str:
    return f"route {group.route}" if group.consumer is None else f"consumer {group.consumer}"


def _line(text: str) -> str:
    """Escape line breaks too: one in a key could pass for another line."""
    return printable(text, kept="")
