"""Write, find and read the archive's files: one gzipped JSON object per line.

Files are also found if they were unpacked or renamed.
"""

import gzip
import os
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from io import BufferedIOBase
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Annotated, Literal
from urllib.parse import quote

import msgspec

from postroom.errors import InvalidOperation
from postroom.message import Entry, Message, State
from postroom.operations.notices import Notice
from postroom.store.lane import lane_of

_SUFFIX = ".jsonl.gz"
_DRAFT_SUFFIX = ".tmp"
_READ_ERRORS = (OSError, EOFError, zlib.error)
_GZIP_MAGIC = b"\x1f\x8b"
_Time = Annotated[datetime, msgspec.Meta(tz=True)]
FOLDER_FIX = "give the folder of `prune --archive`"
_SYSTEM_NAMES = ("lost+found", ".DS_Store", "._")
_DATABASE_FOLDERS = ("outbox-", "consumer-")
_SAMPLE_BYTES = 512


class _Line(msgspec.Struct, kw_only=True, omit_defaults=True):
    format: Literal[1]
    id: str
    route: str
    position: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    type: str
    topic: str
    key: str | None = None
    version: int | None = None
    created_at: _Time
    sent_at: _Time
    deliver_at: _Time | None = None
    expires_at: _Time | None = None
    content_type: str
    headers: dict[str, str]
    payload: str
    encoding: Literal["utf-8", "base64"] = "utf-8"


_MESSAGE_FIELDS = (
    "id",
    "type",
    "topic",
    "key",
    "version",
    "deliver_at",
    "expires_at",
    "content_type",
)


def folder_of(archive: Path, outbox: str | None, consumer: str | None = None) -> Path:
    """Return the folder of one database, so that no replay takes another's messages."""
    if consumer is not None:
        return archive / f"consumer-{quote(consumer, safe='')}"
    return archive if outbox is None else archive / f"outbox-{quote(outbox, safe='')}"


def encode_line(row: Entry) -> bytes:
    """Return the line of a sent row, whose `seq` is its original position or 0 if unknown."""
    message = row.message
    fields = {name: getattr(message, name) for name in _MESSAGE_FIELDS}
    fields |= {"created_at": row.created_at, "sent_at": row.settled_at or row.created_at}
    try:
        fields["payload"] = message.payload.decode()
    except UnicodeDecodeError:
        fields |= {"payload": b64encode(message.payload).decode(), "encoding": "base64"}
    line = _Line(
        format=1, route=row.route, position=row.seq, headers=dict(message.headers), **fields
    )
    return msgspec.json.encode(line) + b"\n"


def write_file(folder: Path, lines: Sequence[bytes]) -> None:
    """Return once the lines are on disk; a crash leaves no incomplete file with the suffix."""
    try:
        created = [path for path in (folder, *folder.parents) if not path.exists()]
        folder.mkdir(parents=True, exist_ok=True)
        prefix = f"{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}-"
        with NamedTemporaryFile(
            dir=folder, prefix=prefix, suffix=_DRAFT_SUFFIX, delete=False
        ) as file:
            draft = Path(file.name)
            try:
                file.write(gzip.compress(b"".join(lines), compresslevel=6))
                file.flush()
                os.fsync(file.fileno())
                file.close()
                draft.rename(draft.with_suffix(_SUFFIX))
            finally:
                draft.unlink(missing_ok=True)
        for directory in (folder, *(path.parent for path in created)):
            _sync(directory)
    except OSError as error:
        problem = f"cannot write to the archive {folder}: {error.strerror or error}"
        raise InvalidOperation(problem, fix="only archived rows were deleted") from error


def _sync(directory: Path) -> None:
    if os.name == "posix":
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _open_file(path: Path) -> BufferedIOBase:
    """Open a gzipped or plain file, whatever its name."""
    with path.open("rb") as file:
        magic = file.read(len(_GZIP_MAGIC))
    if not magic and path.suffix == ".gz":
        raise EOFError("the file is empty")
    return gzip.open(path) if magic == _GZIP_MAGIC else path.open("rb")


def read_file(path: Path) -> Iterator[Entry]:
    """Yield the rows; raises InvalidOperation for a damaged file."""
    number = 0
    try:
        with _open_file(path) as file:
            for text in file:
                number += 1
                if text.strip():
                    yield decode_line(text)
    except (*_READ_ERRORS, ValueError, RecursionError, msgspec.DecodeError) as error:
        problem = f"cannot read {path} at line {max(number, 1)}: {error}"
        fix = "restore the file as plain or gzipped JSON Lines, or move it away"
        raise InvalidOperation(problem, fix=fix) from error


def decode_line(text: bytes) -> Entry:
    """Return the row that `encode_line` was given."""
    line = msgspec.json.decode(text, type=_Line)
    is_text = line.encoding == "utf-8"
    payload = line.payload.encode() if is_text else b64decode(line.payload, validate=True)
    fields = {name: getattr(line, name) for name in _MESSAGE_FIELDS}
    return Entry(
        seq=line.position,
        route=line.route,
        lane=lane_of(line.key, line.id),
        state=State.SENT,
        message=Message(payload=payload, headers=line.headers, **fields),
        created_at=line.created_at,
        settled_at=line.sent_at,
    )


@dataclass(slots=True)
class Listing:
    """The contents of some folders."""

    files: list[Path] = field(default_factory=list)
    """In the order in which they were written."""
    unread: list[Path] = field(default_factory=list)

    @property
    def may_hide_messages(self) -> bool:
        """Whether anything but plain text, such as a README or checksums, is left out."""
        return not all(map(_is_text, self.unread))

    def warnings(self) -> list[Notice]:
        """Name what is left out."""
        return [Notice(code="not_read", message=_why_unread(path)) for path in self.unread]


def require_folder(archive: Path) -> None:
    """Raise InvalidOperation unless it is a folder."""
    if not archive.is_dir():
        raise InvalidOperation(f"{archive} is not a folder", fix=FOLDER_FIX)


def list_folders(folders: Iterable[Path]) -> Listing:
    """List those that exist, without the subfolders of other databases."""
    listing = Listing()
    for folder in filter(Path.is_dir, folders):
        for path in _entries(folder):
            if _is_archive_file(path):
                listing.files.append(path)
            elif not (path.is_dir() and path.name.startswith(_DATABASE_FOLDERS)):
                listing.unread.append(path)
    return listing


def _entries(folder: Path) -> list[Path]:
    try:  # unlike `glob`, this reports a missing permission
        return sorted(path for path in folder.iterdir() if not path.name.startswith(_SYSTEM_NAMES))
    except OSError as error:
        problem = f"cannot list {folder}: {error.strerror}"
        raise InvalidOperation(problem, fix="run the command as the archive's owner") from error


def _is_archive_file(path: Path) -> bool:
    """A damaged one counts too, so that reading it fails."""
    if path.name.endswith((".jsonl", ".jsonl.gz")):
        return True
    if not path.is_file() or path.suffix == _DRAFT_SUFFIX:
        return False
    with suppress(*_READ_ERRORS), _open_file(path) as file:
        if file.read(_SAMPLE_BYTES).startswith(b'{"format":'):
            return True
    return ".jsonl" in path.suffixes and not _is_text(path)


def _is_text(path: Path) -> bool:
    if not path.is_file():
        return False
    try:
        with path.open(encoding="utf-8") as file:
            return "\0" not in file.read(_SAMPLE_BYTES)
    except OSError, UnicodeDecodeError:
        return False


def _why_unread(path: Path) -> str:
    if path.suffix == _DRAFT_SUFFIX:
        return f"{path} is unfinished, and was not read; delete it unless a prune is running"
    return f"{path} is no archive file, and was not read; put any that it contains in {path.parent}"
