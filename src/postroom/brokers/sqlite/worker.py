"""The thread that owns the file: runs jobs in order, batches their commits, sends heartbeats."""

import sqlite3
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

from postroom.brokers.sqlite.file import BrokerFile, LockTimeout
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.process.daemon_threads import thread_queue

type Work[T] = Callable[[sqlite3.Connection], T]

_MAX_BATCH = 256


@dataclass(slots=True, eq=False)
class _Job:
    work: Work[Any]
    deadline: float
    peek: Work[Any] | None = None
    writes: bool = True
    durable: bool = False
    future: Future[Any] = field(default_factory=Future)

    def begin(self) -> bool:
        """Mark the job as running and no longer cancellable; False if it was cancelled."""
        return self.future.set_running_or_notify_cancel()

    def settle(self, answer: object, failure: Exception | None) -> None:
        """Complete the job's future with the result or the exception."""
        if not self.future.running() and not self.begin():
            return
        if failure is None:
            self.future.set_result(answer)
        else:
            self.future.set_exception(failure)


class Worker:
    """Runs jobs on one thread and one connection.

    Jobs that are queued together share a transaction, so the acknowledgements and publishes of many
    tasks cost one commit. Every `interval` seconds, between jobs, it runs the work that `heartbeat`
    returns. `committed` is called after each commit, except one of only `write_unless` jobs. Both
    callbacks run on the worker thread.
    """

    def __init__(
        self,
        path: Path,
        *,
        heartbeat: Callable[[], Work[None] | None],
        interval: float,
        committed: Callable[[], None],
    ) -> None:
        """Start the thread; the file is opened by the first job."""
        self._file = BrokerFile(path)
        self._heartbeat = heartbeat
        self._interval = interval
        self._committed = committed
        self._jobs: SimpleQueue[_Job | None] = thread_queue()
        self._lock = threading.Lock()
        self._stopped = False
        self._thread = threading.Thread(target=self._run, name="postroom-broker", daemon=True)
        self._thread.start()

    def write[T](self, work: Work[T], *, lock_timeout: float, durable: bool = False) -> Future[T]:
        """Run the work in a write transaction, waiting up to `lock_timeout` seconds for the lock.

        The future can be cancelled until the lock is acquired. It fails with BrokerUnavailable or
        OutcomeUnknown, as in `BrokerFile.transaction`, or with a DeliveryLost from the work, which
        must not have written anything before raising it.
        """
        return self._submit(_Job(work, time.monotonic() + lock_timeout, durable=durable))

    def write_unless[T](
        self, peek: Work[T | None], work: Work[T], *, lock_timeout: float
    ) -> Future[T]:
        """Run the work in a write transaction, unless the read-only `peek` returns a result."""
        return self._submit(_Job(work, time.monotonic() + lock_timeout, peek=peek))

    def read[T](self, work: Work[T], *, lock_timeout: float) -> Future[T]:
        """Run the work without a transaction."""
        return self._submit(_Job(work, time.monotonic() + lock_timeout, writes=False))

    def stop(self) -> None:
        """Finish the queued jobs, then stop the thread and wait for it."""
        with self._lock:
            if not self._stopped:
                self._stopped = True
                self._jobs.put(None)
        self._thread.join()

    def _submit(self, job: _Job) -> Future[Any]:
        with self._lock:
            if self._stopped:
                job.settle(None, BrokerUnavailable("the embedded broker is closed"))
            else:
                self._jobs.put(job)
        return job.future

    def _run(self) -> None:
        heartbeat_at = time.monotonic() + self._interval
        try:
            while True:
                jobs = self._gather(heartbeat_at)
                stop = None in jobs
                self._perform([job for job in jobs if job is not None])
                if stop:
                    return
                if time.monotonic() >= heartbeat_at:
                    heartbeat_at = time.monotonic() + self._interval * (
                        1 if self._run_heartbeat() else 0.1
                    )
        finally:
            self._file.close()

    def _gather(self, until: float) -> list[_Job | None]:
        jobs: list[_Job | None] = []
        with suppress(Empty):
            jobs.append(self._jobs.get(timeout=max(until - time.monotonic(), 0.0)))
            while len(jobs) < _MAX_BATCH and jobs[-1] is not None:
                jobs.append(self._jobs.get_nowait())
        return jobs

    def _run_heartbeat(self) -> bool:
        if (work := self._heartbeat()) is None:
            return True
        try:
            deadline = time.monotonic() + self._interval / 2
            with self._file.transaction(durable=False, deadline=deadline) as connection:
                work(connection)
        except Exception:  # noqa: BLE001
            return False  # retried soon; callers see the error through their own jobs
        return True

    def _perform(self, jobs: Sequence[_Job]) -> None:
        for writes, group in groupby(jobs, lambda job: job.writes):
            if writes:
                self._write([job for job in group if job.peek is None or self._needs_write(job)])
            else:
                for job in group:
                    job.settle(*self._read(job, job.work))

    def _needs_write(self, job: _Job) -> bool:
        answer, failure = self._read(job, job.peek or job.work)
        if answer is None and failure is None:
            return True
        job.settle(answer, failure)
        return False

    def _read(self, job: _Job, work: Work[Any]) -> tuple[Any, Exception | None]:
        try:
            with self._file.reading(deadline=job.deadline) as connection:
                return work(connection), None
        except Exception as failure:  # noqa: BLE001
            return None, failure  # raised through the job's future

    def _write(self, jobs: Sequence[_Job]) -> None:
        begun: list[_Job] = []
        answers: list[tuple[Any, Exception | None]] = []
        while jobs:
            durable = any(job.durable for job in jobs)
            deadline = min(job.deadline for job in jobs)
            try:
                with self._file.transaction(durable=durable, deadline=deadline) as connection:
                    begun = [job for job in jobs if job.begin()]
                    answers = [_attempt(job, connection) for job in begun]
            except Exception as failure:  # noqa: BLE001
                if isinstance(failure, LockTimeout) and not begun:
                    jobs = _fail_late(jobs, failure)
                    continue
                for job in begun or jobs:
                    job.settle(None, failure)
                return
            for job, outcome in zip(begun, answers, strict=True):
                job.settle(*outcome)
            if any(job.peek is None for job in begun):
                self._committed()  # jobs that only take messages create no work for others
            return


def _attempt(job: _Job, connection: sqlite3.Connection) -> tuple[Any, Exception | None]:
    try:
        return job.work(connection), None
    except DeliveryLost as lost:
        return None, lost


def _fail_late(jobs: Sequence[_Job], failure: Exception) -> list[_Job]:
    now = time.monotonic()
    for job in jobs:
        if job.deadline <= now:
            job.settle(None, failure)
    return [job for job in jobs if job.deadline > now]
