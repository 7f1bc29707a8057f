"""Let concurrent calls share one transaction."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from postroom._internal.tasks import discard_error

type _Write[Request, Result] = Callable[[Sequence[Request]], Awaitable[Sequence[Result]]]

_MAX_WAIT = 0.25
"""Seconds for which a group waits for the previous one, whose connection may hang."""


@dataclass(slots=True)
class _Group[Request, Result]:
    requests: list[Request]
    task: asyncio.Task[Sequence[Result]]
    is_open: bool = True
    cancellations: int = 0


class GroupCommit[Request, Result]:
    """Groups the calls that start together, or while the previous group is being written."""

    def __init__(self) -> None:
        self._latest: dict[asyncio.AbstractEventLoop, _Group[Request, Result]] = {}

    async def submit(self, request: Request, write: _Write[Request, Result]) -> Result:
        """Return this request's result of the first caller's `write`, or raise its error.

        A cancelled caller waits until the write has ended, so that its next call comes after it.
        """
        group = self._latest.get(asyncio.get_running_loop())
        if group is None or not group.is_open or group.task.cancelling():
            group = self._start_group(write, previous=group)
        index = len(group.requests)
        group.requests.append(request)
        try:
            return (await asyncio.shield(group.task))[index]
        except asyncio.CancelledError:
            group.cancellations += 1
            if group.cancellations == len(group.requests):
                group.task.cancel()
            await asyncio.wait((group.task,))
            raise

    def _start_group(
        self, write: _Write[Request, Result], previous: _Group[Request, Result] | None
    ) -> _Group[Request, Result]:
        loop = asyncio.get_running_loop()

        async def collect_and_write() -> Sequence[Result]:
            await asyncio.sleep(0)
            if previous is not None:
                await asyncio.wait((previous.task,), timeout=_MAX_WAIT)
            group.is_open = False
            return await write(group.requests)

        def forget(_task: object) -> None:
            if self._latest.get(loop) is group:
                del self._latest[loop]

        group = _Group[Request, Result]([], loop.create_task(collect_and_write()))
        group.task.add_done_callback(forget)
        group.task.add_done_callback(discard_error)  # all callers may have been cancelled
        self._latest[loop] = group
        return group
