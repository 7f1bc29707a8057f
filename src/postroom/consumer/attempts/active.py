"""Track the tasks in which a consumer's handlers run."""

import asyncio
from collections.abc import Coroutine, Hashable, Sequence
from dataclasses import dataclass
from typing import Any

from postroom.broker import Delivery


@dataclass(frozen=True, slots=True, eq=False)
class Job:
    """Deliveries that one task is handling."""

    task: asyncio.Task[Any]
    deliveries: Sequence[Delivery]
    slots: set[Hashable]
    """Other deliveries of these slots wait for it."""
    postponed: bool = False
    """Whether the task only waits for the next try."""


class ActiveTasks:
    """Tracks the tasks, so that a shutdown can wait for them or cancel them."""

    def __init__(self) -> None:
        self.jobs: set[Job] = set()
        self.stored: dict[str, asyncio.Task[Any]] = {}
        """By id: messages that were stored in the inbox while this task was handling them."""
        self._tasks: set[asyncio.Task[Any]] = set()

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run the work in a task."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def note_stored(self, message_id: str, task: asyncio.Task[Any]) -> None:
        """Keep the message in `stored` until the task ends."""
        if message_id not in self.stored:
            self.stored[message_id] = task
            task.add_done_callback(lambda _: self.stored.pop(message_id))

    def cancel(self) -> None:
        """Cancel all tasks, which rolls their transactions back."""
        for task in self._tasks:
            task.cancel()

    async def wait(self) -> None:
        """Wait until all tasks have ended."""
        while self._tasks:
            await asyncio.wait(self._tasks)
