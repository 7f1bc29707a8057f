"""The shared flow of commands that change messages: preview, confirm, apply and report."""

import getpass
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field

import typer

from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.output import echo, print_json, print_notices
from postroom.operations import Change
from postroom.operations.notices import counted


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialog:
    """The wording and the options of a command that changes messages."""

    action: str
    """The action's name in the JSON output, such as `replay`."""
    noun: str
    """What is changed, in the singular."""
    suffix: str = ""
    """Follows the noun, such as ` of billing`."""
    question: str
    """The confirmation prompt, with a `{what}` placeholder: `Send {what} again?`"""
    outcome: str
    """The end of the result line, such as `deleted`."""
    hints: Mapping[str, str] = field(default_factory=dict)
    """The commands to suggest, by the code of a notice."""
    dry_run: bool
    yes: bool
    as_json: bool

    async def run(self, change: Change) -> None:
        """Report a dry run, or confirm and apply the change."""
        result = preview = await change.preview()
        print_notices(preview.warnings, self.hints)
        if preview.count and not self.dry_run:
            confirm(self.question.format(what=self._counted(preview.count)), yes=self.yes)
            result = await change.apply(actor=actor())
            print_notices((w for w in result.warnings if w not in preview.warnings), self.hints)
        if self.as_json:
            print_json({"action": self.action, "count": result.count, "dry_run": self.dry_run})
        else:
            were = "would be" if self.dry_run else "was" if result.count == 1 else "were"
            echo(f"{self._counted(result.count)} {were} {self.outcome}")
        if result.incomplete:
            raise typer.Exit(int(Exit.UNREACHABLE))

    def _counted(self, count: int) -> str:
        return counted(count, self.noun) + self.suffix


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
        agreed = typer.confirm(question, err=True)
    except typer.Abort:
        agreed = False
    if not agreed:
        raise CommandFailed(Exit.NOT_CONFIRMED, "nothing was changed")


def actor() -> str:
    """Return the current user's name for the audit log."""
    try:
        return f"cli:{getpass.getuser()}"
    except (KeyError, OSError, ImportError):  # Windows has no pwd module
        return "cli"
