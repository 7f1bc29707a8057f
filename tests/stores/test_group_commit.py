"""Calls that start together share one write."""

import asyncio

from postroom.stores.sql.group_commit import GroupCommit


class Writes:
    def __init__(self):
        self.groups = []
        self.started = asyncio.Event()
        self.may_end = asyncio.Event()
        self._commit = GroupCommit()

    def start(self, number):
        return asyncio.create_task(self._commit.submit(number, self._write))

    async def submit(self, *numbers):
        self.started.clear()
        tasks = [self.start(number) for number in numbers]
        await self.started.wait()
        return tasks

    async def _write(self, numbers):
        self.groups.append(numbers)
        self.started.set()
        await self.may_end.wait()
        return [12 // number for number in numbers]


async def test_a_group_neither_hangs_nor_fails_with_an_earlier_one():
    writes = Writes()
    failing = await writes.submit(0, 1)
    later = await writes.submit(2, 3)

    writes.may_end.set()

    errors = await asyncio.gather(*failing, return_exceptions=True)
    assert [type(error) for error in errors] == [ZeroDivisionError] * 2
    assert await asyncio.gather(*later) == [6, 4]
    assert writes.groups == [[0, 1], [2, 3]]


async def test_calls_during_a_write_form_the_next_group(monkeypatch):
    monkeypatch.setattr("postroom.stores.sql.group_commit._MAX_WAIT", 3600)
    writes = Writes()
    tasks = await writes.submit(1)

    for number in (2, 3):
        tasks.append(writes.start(number))
        await asyncio.wait(tasks, timeout=0.001)
    writes.may_end.set()

    assert await asyncio.gather(*tasks) == [12, 6, 4]
    assert writes.groups == [[1], [2, 3]]


async def test_a_cancelled_caller_waits_for_the_write_that_another_needs():
    writes = Writes()
    cancelled, other = await writes.submit(1, 2)

    cancelled.cancel()
    done, _ = await asyncio.wait([cancelled], timeout=0.01)
    writes.may_end.set()

    assert not done
    assert await other == 6
    await asyncio.wait([cancelled])
    assert cancelled.cancelled()


async def test_the_write_is_cancelled_with_its_last_caller():
    tasks = await Writes().submit(1, 2)

    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)

    assert all(task.cancelled() for task in tasks)
