"""The shared flow of commands that change messages: preview, confirm, apply and report."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import NamedTuple

import typer

from postroom.app import Postroom
from postroom.cli.confirmation import actor, confirm
from postroom.cli.exit_codes import Exit
from postroom.cli.output import echo, eprint, err, out, print_json
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.cli.views.replay import (
    ProgressPrinter,
    print_forecast,
    progress_counts,
    progress_document,
)
from postroom.errors import StoreError
from postroom.operations import Change, ChangeResult, ConsumerForecast, ReplayProgress, Selection
from postroom.operations.notices import counted
from postroom.operations.selection import ALL

_ChangeFactory = Callable[[Target], Callable[..., Change]]
_UNCOUNTED = "outbox {} may be partly changed, which the count leaves out"


class _Previewed(NamedTuple):
    target: Target
    change: Change
    result: ChangeResult
    forecast: Sequence[ConsumerForecast] | None

    async def apply(self, _postroom: Postroom) -> ChangeResult:
        return await self.change.apply(actor=actor())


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
    limit: int | None
    printer: ProgressPrinter = field(default_factory=ProgressPrinter)
    """Receives the progress of a controlled replay."""

    def run(
        self,
        context: typer.Context,
        paths: Sequence[str] | None,
        make: _ChangeFactory,
        selection: Selection,
        causes: Sequence[str] | None = None,
    ) -> None:
        """Report a dry run, or confirm and apply; `make` returns a method of `Operations`."""
        run_on_targets(context, paths, lambda targets: self._run(targets, make, selection, causes))

    async def _run(
        self,
        targets: Targets,
        make: _ChangeFactory,
        selection: Selection,
        causes: Sequence[str] | None,
    ) -> None:
        async def preview(target: Target, limit: int | None = self.limit) -> _Previewed:
            change = make(target)(target.selection, limit=limit, consumers=target.consumers)
            result = await change.preview()
            return _Previewed(target, change, result, await self._forecast(change))

        async def lower_limit(name: str, limit: int) -> None:
            target = previews.pop(name).target
            previews.update(
                await targets.on([name] if limit else [], lambda _: preview(target, limit))
            )

        previews = await targets.each(preview, selection, causes)
        left = ALL if self.limit is None else self.limit
        for name, previewed in list(previews.items()):
            if previewed.result.count > left:
                await lower_limit(name, left)
            left = max(left - previewed.result.count, 0)
        results = {name: previewed.result for name, previewed in previews.items()}
        count = sum(result.count for result in results.values())
        # Why one outbox has no match is of no interest if another has.
        notices = {
            name: [
                notice
                for notice in result.warnings
                if result.count or not count or notice.level != "note"
            ]
            for name, result in results.items()
        }
        targets.print_notices(notices, self.hints)
        extra = self._show(previews)
        if not count or self.dry_run:
            self._report(targets, results, None, extra)
            return
        confirm(self.question.format(what=self._counted(count)), yes=self.yes)
        results = {}
        try:
            await self._apply(targets, previews, results)
        except asyncio.CancelledError:
            if results:
                progress = _total_progress(results, previews)
                progress = progress and replace(progress, stopped="cancelled")
                self._report(targets, results, progress, extra)
            raise
        self._report(targets, results, _total_progress(results, previews), extra)

    def _report(
        self,
        targets: Targets,
        results: Mapping[str, ChangeResult],
        progress: ReplayProgress | None,
        extra: Mapping[str, object],
    ) -> None:
        """Write the result to standard output, and set the exit code."""
        count = sum(result.count for result in results.values())
        if progress and (progress.stopped or progress.succeeded < progress.total):
            targets.exit_code = max(targets.exit_code, Exit.PROBLEM)
        if self.as_json:
            document = {"action": self.action, "count": count, "dry_run": self.dry_run}
            outboxes = targets.document(results, lambda result: {"count": result.count})
            print_json({**document, **extra, **outboxes, **progress_document(progress)})
            return
        were = "would be" if self.dry_run else "was" if count == 1 else "were"
        line = f"{self._counted(count)} {were} {self.outcome}"
        echo(line if progress is None else f"{line}: {progress_counts(progress)}")

    async def _apply(
        self, targets: Targets, previews: Mapping[str, _Previewed], results: dict[str, ChangeResult]
    ) -> None:
        """Change one outbox after another and add to `results`, until a controlled replay stops."""
        for name, previewed in previews.items():
            if not previewed.result.count:
                continue
            self.printer.last = None  # that of the previous outbox
            try:
                results |= await targets.on([name], previewed.apply)
            except asyncio.CancelledError:
                if (last := self.printer.last) is not None:
                    results[name] = replace(previewed.result, count=last.replayed, progress=last)
                elif targets.many:
                    eprint(_UNCOUNTED.format(name))
                raise
            if name in targets.failed:
                eprint(_UNCOUNTED.format(name))
            if (result := results.get(name)) is not None:
                new = [
                    notice for notice in result.warnings if notice not in previewed.result.warnings
                ]
                targets.print_notices({name: new}, self.hints)
                if targets.many:
                    eprint(f"outbox {name}: {self._counted(result.count)} {self.outcome}")
                if result.progress and result.progress.stopped:
                    break

    async def _forecast(self, change: Change) -> Sequence[ConsumerForecast] | None:
        """Return the forecast if somebody decides by it."""
        if not self.forecasts or (self.yes and not self.dry_run):
            return None
        try:
            return await change.forecast()
        except StoreError as error:  # a role may be allowed to replay, but not to read inboxes
            eprint(f"warning: there is no preview by consumer: {error.reason}")
            return ()

    def _show(self, previews: Mapping[str, _Previewed]) -> dict[str, object]:
        """Show what the change would do in each outbox; return that part of the JSON document."""
        quiet = self.as_json if self.dry_run else self.yes
        for name, (_, _, result, forecast) in previews.items():
            if quiet or (name and not result.count):
                continue
            if name:
                (echo if self.dry_run else eprint)(f"outbox {name}: {self._counted(result.count)}")
            if forecast is not None:
                print_forecast(forecast, result.count, out() if self.dry_run else err())
        rows = [
            {**outbox_field(name), **asdict(row)}
            for name, previewed in previews.items()
            for row in previewed.forecast or ()
        ]
        return {"consumers": rows} if self.dry_run and self.forecasts else {}

    def _counted(self, count: int) -> str:
        return counted(count, self.noun) + self.suffix


def _total_progress(
    results: Mapping[str, ChangeResult], previews: Mapping[str, _Previewed]
) -> ReplayProgress | None:
    """Add up the controlled replays; the outboxes that were not reached count as left."""
    if not (parts := [result.progress for result in results.values() if result.progress]):
        return None
    unreached = sum(previews[name].result.count for name in previews.keys() - results.keys())
    first_failure = next((part for part in parts if part.failed_id), parts[0])
    return replace(
        parts[-1],
        total=sum(part.total for part in parts) + unreached,
        replayed=sum(part.replayed for part in parts),
        succeeded=sum(part.succeeded for part in parts),
        failed=sum(part.failed for part in parts),
        failed_id=first_failure.failed_id,
        error=first_failure.error,
    )
