"""The shared flow of commands that change messages: preview, confirm, apply and report."""

import getpass
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field

import typer

from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.output import echo, eprint, err, out, print_json, print_notices
from postroom.cli.views.replay import print_forecast, progress_counts, progress_document
from postroom.errors import StoreError
from postroom.operations import Change, ConsumerForecast, ReplayProgress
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
    forecasts: bool = False
    """Whether a dry run and the prompt show what each consumer would do."""

    async def run(self, change: Change) -> None:
        """Report a dry run, or confirm and apply the change."""
        result = preview = await change.preview()
        print_notices(preview.warnings, self.hints)
        extra = await self._forecast(change, preview.count)
        if preview.count and not self.dry_run:
            confirm(self.question.format(what=self._counted(preview.count)), yes=self.yes)
            result = await change.apply(actor=actor())
            print_notices((w for w in result.warnings if w not in preview.warnings), self.hints)
        self.report(result.count, result.progress, extra)
        if result.incomplete:
            raise typer.Exit(int(Exit.UNREACHABLE))
        if (end := result.progress) and (end.stopped or end.succeeded < end.total):
            raise typer.Exit(int(Exit.PROBLEM))

    def report(
        self, count: int, progress: ReplayProgress | None, extra: Mapping[str, object] | None = None
    ) -> None:
        """Write the result to standard output."""
        if self.as_json:
            document = {"action": self.action, "count": count, "dry_run": self.dry_run}
            print_json({**document, **(extra or {}), **progress_document(progress)})
            return
        were = "would be" if self.dry_run else "was" if count == 1 else "were"
        line = f"{self._counted(count)} {were} {self.outcome}"
        echo(line if progress is None else f"{line}: {progress_counts(progress)}")

    async def _forecast(self, change: Change, count: int) -> Mapping[str, object]:
        """Show the forecast if somebody decides by it; return its part of the JSON document."""
        if not self.forecasts or (self.yes and not self.dry_run):
            return {}
        found: Sequence[ConsumerForecast] = ()
        try:
            found = await change.forecast()
        except StoreError as error:  # a role may be allowed to replay, but not to read inboxes
            eprint(f"warning: there is no preview by consumer: {error.reason}")
        if not (self.dry_run and self.as_json):
            print_forecast(found, count, out() if self.dry_run else err())
        return {"consumers": [asdict(one) for one in found]} if self.dry_run else {}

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
    return "cli" if (name := user_name()) is None else f"cli:{name}"


def user_name() -> str | None:
    """Return the login name of the user who runs the command, if there is one."""
    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):  # Windows has no pwd module
        return None
