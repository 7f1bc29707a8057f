"""Run confirmed actions in the background, and remember the recent ones."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from postroom.operations.changes.model import Applied, ReplayProgress
from postroom.operations.notices import has_outage
from postroom.web.errors import PageError, page_error

_KEPT = 50


@dataclass(slots=True, kw_only=True, eq=False)
class Job:
    """One submitted action."""

    token: str
    outbox: str | None
    message_id: str | None
    """The message to link to, if the action has only one."""
    result: Applied | None = None
    """What it has done so far; None until the messages were checked."""
    replay: ReplayProgress | None = None
    """The state of a replay with a canary."""
    error: PageError | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def failed(self) -> bool:
        """Whether it has ended without reaching all its messages."""
        outage = self.result is not None and has_outage(self.result.warnings)
        return self.ended.is_set() and (outage or self.error is not None)

    def report(self, result: Applied) -> None:
        """Record the progress."""
        self.result = result

    def report_replay(self, replay: ReplayProgress) -> None:
        """Record the outcomes of a replay with a canary."""
        self.replay = replay


class Jobs:
    """The actions of this process. Their effect and their audit records are in the databases."""

    def __init__(self) -> None:
        self._jobs: dict[str, Job] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def get(self, job_id: str) -> Job | None:
        """Return a job that is running or recent."""
        return self._jobs.get(job_id)

    def start(self, job_id: str, job: Job, work: Callable[[Job], Awaitable[Applied]]) -> Job:
        """Run the work, or return the job that has this id, unless that has failed."""
        if (earlier := self._jobs.get(job_id)) is not None and not earlier.failed:
            return earlier
        for old in [name for name, one in self._jobs.items() if one.ended.is_set()][:-_KEPT]:
            del self._jobs[old]
        self._jobs[job_id] = job
        task = asyncio.create_task(_run(job, work), name="console action")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return job

    async def wait(self) -> None:
        """Wait until the running jobs have ended."""
        if self._tasks:
            await asyncio.wait(self._tasks)


async def _run(job: Job, work: Callable[[Job], Awaitable[Applied]]) -> None:
    try:
        job.result = await work(job)
    except Exception as error:  # noqa: BLE001 - a driver may raise anything
        job.error = page_error(error)
    finally:
        job.ended.set()
