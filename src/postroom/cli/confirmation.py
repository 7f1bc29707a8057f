"""The shared flow of commands that change rows: count, confirm, apply and report."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from postroom.cli.output import confirm, document, show

ALL = 1_000_000_000
"""A limit that no database reaches."""
_CHUNK = 1000
"""Rows per transaction, which keeps locks short."""


class Act(Protocol):
    """Applies a change or, in a dry run, only counts the affected messages."""

    async def __call__(self, *, limit: int, dry_run: bool) -> int:
        """Return the number of affected messages."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A change that the user requested, with its options."""

    action: str
    """The action's name in the JSON output, such as `replay`."""
    what: tuple[str, str]
    """The singular and plural noun for what is changed."""
    question: str
    """The confirmation prompt, with a `{what}` placeholder: `Send {what} again?`"""
    told: str
    """The end of the result line, such as `made ready to be sent again`."""
    limit: int | None
    """The maximum number to change; None for all that match."""
    dry_run: bool
    yes: bool
    as_json: bool
    whole: bool = False
    """Whether to apply the change in one call instead of in chunks, if the grouping matters."""

    async def make(self, act: Act) -> int:
        """Report a dry run, or confirm and apply the change; return the count."""
        count = await act(limit=self.limit or ALL, dry_run=True)
        if count and not self.dry_run:
            confirm(self.question.format(what=self._counted(count)), yes=self.yes)
            chunk = count if self.whole else _CHUNK
            count = await _in_chunks(act, count, chunk)
        if self.as_json:
            document({"action": self.action, "count": count, "dry_run": self.dry_run})
            return count
        were = "would be" if self.dry_run else "was" if count == 1 else "were"
        show(f"{self._counted(count)} {were} {self.told}")
        return count

    def _counted(self, count: int) -> str:
        return f"{count} {self.what[count != 1]}"


def in_turn(acts: Sequence[Act]) -> Act:
    """Combine several actions into one; they run in order and share the limit."""

    async def act(*, limit: int, dry_run: bool) -> int:
        done = 0
        for one in acts:
            if done < limit:
                done += await one(limit=limit - done, dry_run=dry_run)
        return done

    return act


async def _in_chunks(act: Act, count: int, chunk: int) -> int:
    """Change at most `count` rows, so that a row that matches again is not changed twice."""
    done = 0
    while done < count:
        changed = await act(limit=min(chunk, count - done), dry_run=False)
        if not changed:
            break
        done += changed
    return done
