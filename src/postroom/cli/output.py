"""Write command output: results to standard output, everything else to standard error."""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from postroom._clock import span
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.payloads import MAX_INDENTED, Payload
from postroom.message import Entry, Message
from postroom.store import consumer_of

_ENDLESS = 100_000
"""The width when the output is not a terminal, so that piped lines are not wrapped."""
_COPIED = ("id", "head")
"""Columns that never wrap, because users copy their values into the next command."""
_MAX_CELL = 5_000
"""The maximum length of a cell. Rows are padded to the widest, and a Kafka key can be huge."""


def out() -> Console:
    """Return standard output, for results."""
    return _console(stderr=False)


def err() -> Console:
    """Return standard error, for everything else."""
    return _console(stderr=True)


class _Heard(Console):
    """A console for standard error that does not end the command on a broken pipe."""

    def on_broken_pipe(self) -> None:
        """Discard all further output."""
        self.quiet = True


def _console(*, stderr: bool) -> Console:
    stream = sys.stderr if stderr else sys.stdout
    width = None if stream.isatty() else _ENDLESS
    kind = _Heard if stderr else Console
    return kind(stderr=stderr, width=width, highlight=False, soft_wrap=False)


def document(value: object) -> None:
    """Write the one JSON document of a command to standard output."""
    payloads: list[Payload] = []
    expanded = _expand_payloads(value, payloads)
    indent = 2 if sum(len(one.data) for one in payloads) <= MAX_INDENTED else None
    sys.stdout.write(json.dumps(expanded, indent=indent, default=_plain) + "\n")
    sys.stdout.flush()


def _expand_payloads(value: object, found: list[Payload]) -> object:
    """Replace each payload with its fields, and add it to `found`."""
    if isinstance(value, list):
        return [_expand_payloads(one, found) for one in value]
    if not isinstance(value, dict):
        return value
    expanded: dict[str, object] = {}
    for key, one in value.items():
        if isinstance(one, Payload):
            found.append(one)
            expanded |= one.fields()
        else:
            expanded[key] = _expand_payloads(one, found)
    return expanded


def say(text: str, style: str = "") -> None:
    """Write one line to standard error, ignoring I/O errors such as a full disk."""
    with suppress(OSError):
        err().print(Text(printable(text), style=style))


def show(text: str, style: str = "") -> None:
    """Write one line of a result to standard output."""
    out().print(Text(printable(text), style=style), soft_wrap=True)


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Write a table to standard output."""
    out().print(made_table(columns, rows))


def made_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> Table:
    """Return a borderless table, with numbers right-aligned."""
    lines = [tuple(row) for row in rows]
    made = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    for number, name in enumerate(columns):
        right = bool(lines) and all(isinstance(row[number], int) for row in lines)
        made.add_column(
            name,
            justify="right" if right else "left",
            overflow="fold",
            no_wrap=name in _COPIED,
        )
    for row in lines:
        made.add_row(*(Text(_cell(cell)) for cell in row))
    return made


def _cell(value: object) -> str:
    text = "" if value is None else str(value)
    # A line break in a key could pass for another row.
    return printable(text[:_MAX_CELL], kept="") + ("..." if len(text) > _MAX_CELL else "")


def show_entry(entry: Entry) -> None:
    """Write everything about one row of the outbox to standard output."""
    show_fields(entry_document(entry))


def show_fields(fields: Mapping[str, Any]) -> None:
    """Write the fields one per line, with the payload last."""
    plain = {key: value for key, value in fields.items() if not key.startswith("payload")}
    width = max(map(len, plain))
    for key, value in plain.items():
        if value not in (None, "", {}):
            shown = local(value) if isinstance(value, datetime) else value
            shown = pretty(shown) if isinstance(shown, dict) else shown
            _write(f"{key:<{width}}  {shown}".replace("\n", "\n" + " " * (width + 2)))
    _write("\n" + fields["payload"].readable())


def _write(text: str) -> None:
    """Write a line without Rich, which is slow on long texts."""
    encoding = sys.stdout.encoding or "utf-8"
    sys.stdout.write(printable(text).encode(encoding, "backslashreplace").decode(encoding) + "\n")
    sys.stdout.flush()


def printable(text: str, kept: str = "\n\t") -> str:
    """Escape control characters, so that untrusted message content cannot control the terminal."""
    escapes = {
        ord(c): f"\\x{ord(c):02x}" if c.isascii() else ascii(c)[1:-1]
        for c in set(text)
        if not c.isprintable() and c not in kept
    }
    return text.translate(escapes) if escapes else text


def confirm(question: str, *, yes: bool) -> None:
    """Ask for confirmation unless `--yes` was given; raises CommandFailed without it."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise CommandFailed(
            Exit.NOT_CONFIRMED,
            f'nothing was changed: without a terminal nobody can be asked "{question}"',
            cure="pass --yes to do it, or --dry-run to see what it would do",
        )
    try:
        agreed = typer.confirm(question, err=True)
    except typer.Abort:
        agreed = False
    if not agreed:
        raise CommandFailed(Exit.NOT_CONFIRMED, "nothing was changed")


def age(moment: datetime | None, now: datetime | None = None) -> str:
    """Return how long ago something was, in two units at most."""
    if moment is None:
        return ""
    return span((now or datetime.now(UTC)) - moment)


def first_line(text: str | None) -> str:
    """Return the first line of an error, without the traceback that a consumer appends."""
    return (text or "").partition("\n")[0]


def place_of(route: str) -> str:
    """Return `route NAME` or `consumer NAME` for a row's route."""
    consumer = consumer_of(route)
    return f"route {route}" if consumer is None else f"consumer {consumer}"


def counted(number: int, what: str) -> str:
    """Return `1 message`, or `2 messages`."""
    return f"{number} {what}{'s' if number != 1 else ''}"


def local(moment: datetime | None) -> str:
    """Format a time for display: UTC, to the second."""
    return "" if moment is None else f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"


def entry_document(entry: Entry) -> dict[str, Any]:
    """Return an outbox row as a JSON document."""
    return {
        **message_document(entry.message),
        "state": entry.state.value,
        "seq": entry.seq,
        "route": entry.route,
        "lane": entry.lane,
        "attempts": entry.attempts,
        "blocks": entry.blocks,
        "error": entry.error,
        "created_at": entry.created_at,
        "due_at": entry.due_at,
        "settled_at": entry.settled_at,
    }


def message_document(message: Message) -> dict[str, Any]:
    """Return a message as input for `document` or `show_fields`."""
    return {
        "id": message.id,
        "type": message.type,
        "key": message.key,
        "version": message.version,
        "topic": message.topic,
        "headers": dict(message.headers),
        "content_type": message.content_type,
        "deliver_at": message.deliver_at,
        "expires_at": message.expires_at,
        "payload": Payload(message.payload, message.content_type),
    }


def pretty(value: object) -> str:
    """Return a value as indented JSON."""
    return json.dumps(value, indent=2, ensure_ascii=False, default=_plain)


def _plain(value: object) -> object:
    match value:
        case Payload():
            return value.parsed()
        case datetime():
            return value.astimezone(UTC).isoformat().replace("+00:00", "Z")
        case timedelta():
            return value.total_seconds()
        case _:
            return str(value)
