"""Ask for confirmation, and name who gave it."""

import getpass
import sys
import threading

import typer

from postroom.cli.exit_codes import CommandFailed, Exit

asking = threading.Event()
"""Set while the prompt waits for an answer, and so blocks the event loop."""


def confirm(question: str, *, yes: bool) -> None:
    """Ask for confirmation unless `--yes` was given; raises CommandFailed without it."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise CommandFailed(
            Exit.NOT_CONFIRMED,
            f'nothing was changed: there is no terminal to ask "{question}"',
            fix="pass --yes to confirm, or --dry-run to preview",
        )
    try:
        asking.set()
        agreed = typer.confirm(question, err=True)
    except typer.Abort:
        agreed = False
    finally:
        asking.clear()
    if not agreed:
        raise CommandFailed(Exit.NOT_CONFIRMED, "nothing was changed")


def actor() -> str:
    """Return the current user's name for the audit log."""
    return "cli" if (name := user_name()) is None else f"cli:{name}"


def user_name() -> str | None:
    """Return the login name of the user who runs the command, if there is one."""
    try:
        return getpass.getuser()
    except KeyError, OSError, ImportError:  # Windows has no pwd module
        return None
