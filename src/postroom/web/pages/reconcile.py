"""The page that finds and repairs missing messages; both run in the background."""

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from secrets import token_hex

from starlette.responses import Response

from postroom._internal.store_clock import store_now
from postroom.operations import Change, ChangeResult, Reconciliation, Selection
from postroom.operations.times import parse_time
from postroom.web.context import PAGE_SIZE, Context
from postroom.web.errors import PageError, page_error

_WAIT = 1.0
"""Seconds for which a request waits, so that a short run shows its result at once."""


@dataclass(slots=True)
class _ReconcileJob:
    since: str
    consumer: str
    include_in_flight: bool
    id: str = field(default_factory=token_hex)
    at: datetime = field(default_factory=store_now)
    fraction: float = 0
    report: Reconciliation | None = None
    preview: ChangeResult | None = None
    confirmed: bool = False
    repaired: ChangeResult | None = None
    error: PageError | None = None
    task: asyncio.Task[None] | None = None

    @property
    def running(self) -> bool:
        return self.task is not None and not self.task.done()

    async def start(self, work: Coroutine[None, None, None]) -> None:
        async def guarded() -> None:
            try:
                await work
            except Exception as error:  # noqa: BLE001 - a driver may raise anything
                self.error = page_error(error)

        self.task = asyncio.create_task(guarded(), name="console reconcile")
        await asyncio.wait((self.task,), timeout=_WAIT)


class ReconcilePage:
    """Keeps this process's last comparison of each outbox."""

    def __init__(self) -> None:
        self._runs: dict[str | None, _ReconcileJob] = {}

    async def __call__(self, context: Context) -> Response:
        """Show the last comparison; a POST starts one, or repairs what that has listed."""
        target = await context.target()
        run = self._runs.get(context.outbox)
        if not context.posted:
            messages = run.report.messages() if run and run.report else iter(())
            page = list(islice(messages, context.offset, context.offset + PAGE_SIZE + 1))
            return context.render(
                "reconcile.html",
                run=run,
                messages=page[:PAGE_SIZE],
                more=len(page) > PAGE_SIZE,
                consumers=[consumer.name for consumer in context.targets.receivers(target)],
            )
        if "repair" in context.form:
            if run is None or run.report is None or run.id != context.form["repair"]:
                problem = "This process no longer has that result, so nothing was changed."
                raise PageError(409, "Compare again", problem)
            if not run.confirmed:
                run.confirmed, change = True, context.operations(target).repair(run.report)
                await run.start(_repair(run, change, f"web:{context.user.name}"))
        elif run is None or not run.running:
            run = _ReconcileJob(
                since=context.form.get("since", "").strip(),
                consumer=context.form.get("consumer", ""),
                include_in_flight=bool(context.form.get("include_in_flight")),
            )
            self._runs[context.outbox] = run
            await run.start(_compare(run, context))
        return context.redirect("reconcile")

    async def close(self) -> None:
        """Cancel the comparisons, and wait for the repairs."""
        for run in self._runs.values():
            if run.task is not None and run.running:
                if not run.confirmed:
                    run.task.cancel()
                await asyncio.wait((run.task,))


async def _compare(run: _ReconcileJob, context: Context) -> None:
    def progress(_count: int, fraction: float) -> None:
        run.fraction = fraction

    target = await context.target()
    operations, consumers = context.operations(target), context.targets.receivers(target)
    since = parse_time(run.since, "since") if run.since else None
    selection = Selection(since=since, consumer=run.consumer or None)
    report = await operations.reconcile(
        selection, consumers=consumers, progress=progress, include_in_flight=run.include_in_flight
    )
    run.preview, run.report = await operations.repair(report).preview(), report


async def _repair(run: _ReconcileJob, change: Change, actor: str) -> None:
    run.repaired = await change.apply(actor=actor)
