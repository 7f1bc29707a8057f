"""Recognize two services whose periodic tasks share a schedule, because they share its name."""

from collections.abc import Iterable, Mapping

from postroom.store.workers import Worker

Modules = Mapping[str, str | None]
"""The message types that one process handles, each with the module of its task."""
FIX = "unless a deploy is under way, give each service's tasks a consumer of their own"


def modules_of(worker: Worker) -> Modules:
    """Return what a worker has reported."""
    return {stats.type: stats.module for stats in worker.handlers}


def other_service(
    task_type: str, own: Modules, consumer: str, workers: Iterable[Worker]
) -> Worker | None:
    """Return a live worker that has the task too, but seems to run another application."""
    for worker in workers:
        other = modules_of(worker)
        if worker.consumer != consumer or not worker.is_alive or task_type not in other:
            continue
        # Most deploys only add tasks, or only remove some.
        has_other_tasks = own.keys() - other.keys() and other.keys() - own.keys()
        if has_other_tasks or own[task_type] != other[task_type]:
            return worker
    return None


def describe(task: str, worker: Worker) -> str:
    """Return the problem, as the log and the status state it."""
    return (
        f"{worker.name} seems to be another service, which also has a task {task}; they share its "
        "schedule, so only one of them runs each tick"
    )
