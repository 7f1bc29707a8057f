"""Render the groups of dead messages, and the commands to continue with."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, replace
from typing import Any

import typer

from postroom.cli.output import echo, eprint, format_time, printable
from postroom.cli.suggestions import command_line
from postroom.operations import DeadGroup, DeadGroups
from postroom.operations.notices import counted
from postroom.policies.route import type_title

_CANARY = 5
_LISTED = 5


def merged(results: Mapping[str, DeadGroups], limit: int) -> DeadGroups:
    """Add up the equal groups of several outboxes."""
    groups: dict[str, DeadGroup] = {}
    for group in (group for result in results.values() for group in result.groups):
        if (known := groups.setdefault(group.id, group)) is not group:
            groups[group.id] = replace(
                known,
                count=known.count + group.count,
                first_at=min(filter(None, (known.first_at, group.first_at)), default=None),
                last_at=max(filter(None, (known.last_at, group.last_at)), default=None),
                types=tuple(sorted({*known.types, *group.types})[:_LISTED]),
            )
    return DeadGroups(
        groups=sorted(groups.values(), key=lambda group: -group.count)[:limit],
        total=max([len(groups), *(result.total for result in results.values())]),
        messages=sum(result.messages for result in results.values()),
        unsearched=sorted({driver for result in results.values() for driver in result.unsearched}),
    )


def outbox_counts(results: Mapping[str, DeadGroups]) -> dict[str, dict[str, int]]:
    """Return, by the id of each group, its count in each named outbox."""
    counts: dict[str, dict[str, int]] = {}
    for name, result in results.items():
        for group in result.groups if name else ():
            counts.setdefault(group.id, {})[name] = group.count
    return counts


def group_document(group: DeadGroup, outboxes: Mapping[str, int] | None) -> dict[str, Any]:
    """Return the group as a JSON document."""
    return {"where": _where(group), **asdict(group), **({"outboxes": outboxes} if outboxes else {})}


def print_groups(found: DeadGroups, outboxes: Mapping[str, Mapping[str, int]]) -> None:
    """Write a few lines for each group; causes are too long for a table."""
    for one in found.groups:
        key = "" if one.example_key is None else f", key {one.example_key}"
        fields = {
            "cause": one.cause,
            "outbox": ", ".join(
                f"{name} ({count})" for name, count in outboxes.get(one.id, {}).items()
            ),
            "types": ", ".join(map(type_title, one.types)),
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
        eprint(f"  {line}{end}", wrap=False)


def _where(group: DeadGroup) -> str:
    return f"route {group.route}" if group.consumer is None else f"consumer {group.consumer}"


def _line(text: str) -> str:
    """Escape line breaks too: one in a key could pass for another line."""
    return printable(text, kept="")
