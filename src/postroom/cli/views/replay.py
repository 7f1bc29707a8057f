"""Render the forecast and the progress of a replay."""

import math
import sys
import time
from collections.abc import Mapping, Sequence

from rich.console import Console
from rich.text import Text

from postroom.cli.output import build_table, eprint, printable
from postroom.operations import ConsumerForecast, ReplayProgress
from postroom.operations.changes.forecast import MAX_FORECAST, NO_INBOX, NO_SUBSCRIPTIONS

_TERMINAL_SECONDS, _LOG_SECONDS = 1.0, 5.0
"""The shortest time between two lines of progress."""
_NEXT_STEPS = {
    "failed": "fix the cause, then run this command again; `postroom held list` shows the "
    "messages that wait for a retry, and `postroom dead groups` those that are dead; give them "
    "the same --consumer",
    "blocked": "`postroom held list`, with the same --consumer, shows what it waits for",
    "timeout": "check `postroom status`, or run this command again with a longer --timeout",
    "not_running": "run this command again when `postroom status` shows it running",
    "cancelled": "run this command again to continue",
}


def print_forecast(found: Sequence[ConsumerForecast], count: int, console: Console) -> None:
    """Write what each consumer would do with the `count` messages."""
    if not found:
        return
    columns = {
        "would run": [one.run for one in found],
        "would drop (duplicate)": [one.duplicate for one in found],
    }
    rare = {
        "no handler": [one.no_handler for one in found],
        "expired": [one.expired for one in found],
        "unknown": [one.unknown for one in found],
    }
    columns |= {name: counts for name, counts in rare.items() if any(counts)}
    names = [one.consumer for one in found]
    console.print(build_table(("consumer", *columns), zip(names, *columns.values(), strict=True)))
    notes = [f"unknown for {one.consumer}: {why}" for one in found for why in one.reasons]
    if any({NO_INBOX, NO_SUBSCRIPTIONS} & set(one.reasons) for one in found):
        notes.append("--consumer MODULE:CONSUMER adds a consumer's own database and handlers")
    if count > MAX_FORECAST:
        notes.append(f"the table covers {MAX_FORECAST} of the {count} messages")
    for note in notes:
        console.print(Text(printable(note, kept="")))


def progress_counts(progress: ReplayProgress) -> str:
    """Return the outcomes so far, as a phrase."""
    pending = f"{progress.pending} pending, " if progress.pending else ""
    return (
        f"{progress.succeeded} succeeded, {progress.failed} failed, {pending}{progress.left} left"
    )


def progress_document(progress: ReplayProgress | None) -> Mapping[str, object]:
    """Return the JSON keys that a controlled replay adds."""
    names = ("total", "replayed", "succeeded", "failed", "pending", "left")
    names_of_stop = ("stopped", "detail", "failed_id", "error")
    return {name: getattr(progress, name) for name in names + names_of_stop} if progress else {}


def after_error(progress: ReplayProgress) -> str:
    """Return what a replay did before an outage ended it, and how to continue."""
    return (
        f"at least {progress.replayed} of {progress.total} were replayed "
        f"({progress_counts(progress)}); {_NEXT_STEPS['cancelled']}"
    )


class ProgressPrinter:
    """Writes the progress to standard error as plain lines, which also suit a log."""

    def __init__(self) -> None:
        self.last: ReplayProgress | None = None
        self._printed_at = -math.inf

    def __call__(self, progress: ReplayProgress) -> None:
        """Write each change of phase, and the counts at intervals."""
        before, self.last = self.last, progress
        if progress.phase == "done":
            _print_end(progress)
        elif before and (before.phase, progress.phase) == ("canary", "replay"):
            self._print(f"the canary succeeded; replaying the other {progress.left}")
        elif progress.detail:
            self._print(progress.detail)
        elif progress.replayed:
            interval = _TERMINAL_SECONDS if sys.stderr.isatty() else _LOG_SECONDS
            if time.monotonic() - self._printed_at >= interval:
                counts = progress_counts(progress)
                self._print(f"{progress.phase}: {progress.replayed} of {progress.total}: {counts}")

    def _print(self, line: str) -> None:
        self._printed_at = time.monotonic()
        eprint(line)


def _print_end(progress: ReplayProgress) -> None:
    if progress.detail:
        eprint(f"{'stopped' if progress.stopped else 'warning'}: {progress.detail}", "bold red")
    if progress.failed_id is not None:
        eprint(printable(f"first failure: {progress.failed_id}: {progress.error}", kept=""))
    if progress.stopped:
        eprint(f"  -> {_NEXT_STEPS[progress.stopped]}")
    elif progress.left:
        eprint("later messages of a key that failed were left dead, to keep its order")
