"""Find the archive files in a folder, also if they were unpacked or renamed, and name the rest."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from postroom.errors import InvalidOperation
from postroom.operations.archive.files import DRAFT_SUFFIX, READ_ERRORS, open_file
from postroom.operations.notices import Notice

FOLDER_FIX = "give the folder of `prune --archive`"
_SYSTEM_NAMES = ("lost+found", ".DS_Store", "._")
_DATABASE_FOLDERS = ("outbox-", "consumer-")
_SAMPLE_BYTES = 512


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
    if not path.is_file() or path.suffix == DRAFT_SUFFIX:
        return False
    with suppress(*READ_ERRORS), open_file(path) as file:
        if file.read(_SAMPLE_BYTES).startswith(b'{"format":'):
            return True
    return ".jsonl" in path.suffixes and not _is_text(path)


def _is_text(path: Path) -> bool:
    if not path.is_file():
        return False
    try:
        with path.open(encoding="utf-8") as file:
            return "\0" not in file.read(_SAMPLE_BYTES)
    except (OSError, UnicodeDecodeError):
        return False


def _why_unread(path: Path) -> str:
    if path.suffix == DRAFT_SUFFIX:
        return f"{path} is unfinished, and was not read; delete it unless a prune is running"
    return f"{path} is no archive file, and was not read; put any that it contains in {path.parent}"
