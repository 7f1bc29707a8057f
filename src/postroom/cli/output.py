"""Write command output: results to standard output, everything else to standard error."""

import codecs
import errno
import io
import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from typing import Any

from rich.columns import Columns
from rich.console import Console
from rich.table import Table
from rich.text import Text

from postroom._internal.clock import span
from postroom._internal.redact import redacted
from postroom.message import Entry, Message
from postroom.operations.notices import with_outbox_option
from postroom.operations.payloads import MAX_INDENTED, Payload
from postroom.store.external import error_of

_UNLIMITED_WIDTH = 100_000
"""The width when the output is not a terminal, so that piped lines are not wrapped."""
_UNWRAPPED = ("id", "head")
"""Columns that never wrap, because users copy their values into the next command."""
_MAX_CELL = 5_000
"""The maximum length of a cell. Rows are padded to the widest, and a Kafka key can be huge."""
_OUTBOX: ContextVar[str | None] = ContextVar("outbox", default=None)
_REWORD: ContextVar[Callable[[str], str]] = ContextVar("reword", default=str)


@contextmanager
def rewording(reword: Callable[[str], str]) -> Iterator[None]:
    """During the block, adapt hints and errors to the framework that runs the command."""
    token = _REWORD.set(reword)
    try:
        yield
    finally:
        _REWORD.reset(token)


def reworded(text: str) -> str:
    """Return a hint or an error as `rewording` adapts it."""
    return _REWORD.get()(text)


@contextmanager
def suggesting_outbox(name: str | None) -> Iterator[None]:
    """During the block, add `--outbox` to the commands that hints and errors suggest."""
    token = _OUTBOX.set(name)
    try:
        yield
    finally:
        _OUTBOX.reset(token)


def out() -> Console:
    """Return standard output, for results."""
    return _console(stderr=False)


def err() -> Console:
    """Return standard error, for everything else."""
    return _console(stderr=True)


def accept_any_character() -> None:
    """Make the standard streams escape what they cannot encode; on Windows, make them UTF-8."""
    # Windows gives pipes and files a legacy code page, which lacks most letters.
    use_utf8 = sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING")
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
            stream.reconfigure(encoding="utf-8" if use_utf8 else None, errors="backslashreplace")


def is_closed_pipe(error: Exception) -> bool:
    """Return whether this is Windows' error for a write to standard output without a reader."""
    if sys.platform == "win32" and isinstance(error, OSError) and error.errno == errno.EINVAL:
        try:
            os.write(sys.stdout.fileno(), b"\n")
        except OSError as repeated:
            return repeated.errno == errno.EINVAL
    return False


class _StderrConsole(Console):
    """A console for standard error that does not end the command on a broken pipe."""

    def on_broken_pipe(self) -> None:
        """Discard all further output."""
        self.quiet = True


def _console(*, stderr: bool) -> Console:
    stream = sys.stderr if stderr else sys.stdout
    width = None if stream.isatty() else _UNLIMITED_WIDTH
    kind = _StderrConsole if stderr else Console
    return kind(stderr=stderr, width=width, highlight=False, soft_wrap=False)


def print_json(value: object) -> None:
    """Write the one JSON document of a command to standard output."""
    payloads: list[Payload] = []
    expanded = _expand_payloads(value, payloads)
    indent = 2 if sum(len(one.data) for one in payloads) <= MAX_INDENTED else None
    sys.stdout.write(json.dumps(expanded, indent=indent, default=_json_default) + "\n")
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


def eprint(text: str, style: str = "", *, wrap: bool = True) -> None:
    """Write one line to standard error, ignoring I/O errors such as a full disk.

    A command to copy must not `wrap`.
    """
    if wrap:
        text = reworded(with_outbox_option(text, _OUTBOX.get()))
    with suppress(OSError):
        err().print(Text(printable(text), style=style), soft_wrap=not wrap)


def echo(text: str, style: str = "") -> None:
    """Write one line of a result to standard output."""
    out().print(Text(printable(text), style=style), soft_wrap=True)


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Write a table to standard output."""
    out().print(build_table(columns, rows))


def print_wide_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Write a table or, if the terminal is too narrow for it, each row as labelled values."""
    console, table = out(), build_table(columns, rows)
    unlimited = console.options.update_width(_UNLIMITED_WIDTH)
    if console.measure(table, options=unlimited).maximum <= console.width:
        console.print(table)
        return
    for number, row in enumerate(rows):
        if number:
            console.print()
        cells = zip(columns, map(_cell, row), strict=True)
        labelled = [Text(f"{name}: {cell}", overflow="fold") for name, cell in cells if cell]
        console.print(Columns(labelled, padding=(0, 2)))


def build_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> Table:
    """Return a borderless table, with numbers right-aligned."""
    lines = [tuple(row) for row in rows]
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    for number, name in enumerate(columns):
        right = _are_numbers([row[number] for row in lines])
        table.add_column(
            name,
            justify="right" if right else "left",
            overflow="fold",
            no_wrap=name in _UNWRAPPED,
        )
    for row in lines:
        table.add_row(*(Text(_cell(cell)) for cell in row))
    return table


def _are_numbers(cells: Sequence[object]) -> bool:
    filled = [one for one in cells if one is not None]
    return bool(filled) and all(isinstance(one, int) for one in filled)


def _cell(value: object) -> str:
    text = "" if value is None else str(value)
    # A line break in a key could pass for another row.
    return printable(text[:_MAX_CELL], kept="") + ("..." if len(text) > _MAX_CELL else "")


def print_fields(fields: Mapping[str, Any]) -> None:
    """Write the fields one per line, with the payload last."""
    plain = {key: value for key, value in fields.items() if not key.startswith("payload")}
    width = max(map(len, plain))
    for key, value in plain.items():
        if value not in (None, "", {}):
            shown = format_time(value) if isinstance(value, datetime) else value
            if isinstance(shown, dict):
                shown = json.dumps(shown, indent=2, ensure_ascii=False, default=_json_default)
            _write(f"{key:<{width}}  {shown}".replace("\n", "\n" + " " * (width + 2)))
    if "payload" in fields:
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


def age(moment: datetime | None, now: datetime) -> str:
    """Return how long ago something was, in two units at most."""
    if moment is None:
        return ""
    return span(now - moment)


def format_time(moment: datetime | None) -> str:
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
        "error": (error := error_of(entry)) and redacted(error),
        "created_at": entry.created_at,
        "due_at": entry.due_at,
        "settled_at": entry.settled_at,
    }


def message_document(message: Message) -> dict[str, Any]:
    """Return a message as input for `print_json` or `print_fields`."""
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
        "payload": Payload.of(message),
    }


def _json_default(value: object) -> object:
    match value:
        case Payload():
            return value.parsed()
        case datetime():
            return value.astimezone(UTC).isoformat().replace("+00:00", "Z")
        case timedelta():
            return value.total_seconds()
        case _:
            return str(value)
