"""A backend for `django.tasks`."""

import asyncio
import json
import os
import socket
import traceback
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from importlib import import_module
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync
from django.apps import apps
from django.core.checks import CheckMessage, Error
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.tasks import base, signals
from django.tasks.backends.base import BaseTaskBackend
from django.utils import timezone

from postroom.connections.django.client import savepoint
from postroom.consumer.derived import failure_policy
from postroom.consumer.failures import (
    CancelledByRequest,
    FailurePolicy,
    TimeLimitError,
)
from postroom.consumer.lifespans import loop_of_lifespans
from postroom.errors import InvalidMessage, SettingsError, UnknownType
from postroom.integrations.django.conf import check_consumer_options, databases
from postroom.integrations.django.consumer import DjangoConsumer
from postroom.integrations.django.outbox import put_task
from postroom.message import Message
from postroom.message.derived_ids import follow_up_id
from postroom.policies.route import local_type
from postroom.store.outcome import Dead

_OWN_OPTIONS = ("database", "atomic", "modules")
_CANCEL_CHECK = 0.2
"""Seconds between two checks whether an async task must stop."""
_APP = "postroom.integrations.django"


class PostroomBackend(BaseTaskBackend):
    """Enqueues in the caller's atomic block; `manage.py postroom run` runs the tasks.

    OPTIONS takes `database`, `atomic`, `modules` and the options of a consumer.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = False
    supports_priority = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._database = self.options.get("database", DEFAULT_DB_ALIAS)
        self._atomic = self.options.get("atomic", False)
        self._modules = self.options.get("modules", ())
        self._setting = f'TASKS["{alias}"]["OPTIONS"]'

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Store the task in the open atomic block, or else in a transaction of its own."""
        self.validate_task(task)
        self._check_options()
        try:
            is_same = self._find(task.module_path).func is task.func
        except UnknownType as error:
            raise InvalidMessage(f"no worker could run this task: {error.reason}") from None
        if not is_same:
            raise InvalidMessage(f"{task.module_path} names another task; rename one of them")
        now = timezone.now()
        message_type = local_type(self._consumer_name(task.queue_name), "task")
        result = self._result(task, "", args, kwargs, now)
        arguments = json.dumps([result.args, result.kwargs]).encode()
        result = replace(result, id=follow_up_id((message_type, task.module_path), arguments))
        run_after = task.run_after
        stored = {
            "task": task.module_path,
            "args": result.args,
            "kwargs": result.kwargs,
            "queue": task.queue_name,
            "enqueued_at": now.isoformat(),
            "run_after": run_after and run_after.isoformat(),
        }
        if run_after is not None and timezone.is_naive(run_after):  # USE_TZ is off
            run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
        message = Message(
            type=message_type,
            id=result.id,
            payload=json.dumps(stored, allow_nan=False).encode(),
            headers={"task": task.module_path},
            deliver_at=run_after,
        )
        put_task(message, self._database, fix=f'set "database" in {self._setting}')
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def check(self, **_: Any) -> list[CheckMessage]:
        """Check the options, without connecting."""
        try:
            self.postroom_consumers()
        except SettingsError as error:
            return [Error(error.reason, id="postroom.E003")]
        return []

    def postroom_consumers(self) -> list[DjangoConsumer]:
        """Return a new consumer for each queue."""
        self._check_options()
        return [self._consumer(queue) for queue in sorted(self.queues) or ["default"]]

    def _check_options(self) -> None:
        check_consumer_options(self._setting, self.options, *_OWN_OPTIONS)
        if not apps.is_installed(_APP):
            raise SettingsError(f'PostroomBackend needs "{_APP}" in INSTALLED_APPS')
        if self._database not in list(databases()):
            raise SettingsError(
                f"{self._setting}: the database {self._database!r} has no outbox; add it to "
                'POSTROOM["databases"]'
            )
        if not isinstance(self._atomic, bool):
            raise SettingsError(f'{self._setting}: "atomic" must be True or False')
        if not isinstance(self._modules, list | tuple):
            raise SettingsError(f'{self._setting}: "modules" must be a list, such as ["jobs"]')

    def _consumer_name(self, queue: str) -> str:
        prefix = "tasks" if self.alias == "default" else f"tasks-{self.alias}"
        # An empty QUEUES allows any name, so a worker cannot know them.
        return f"{prefix}.{queue if self.queues else 'default'}".replace(":", "%3A")

    def _consumer(self, queue: str) -> DjangoConsumer:
        name = self._consumer_name(queue)
        options = {key: value for key, value in self.options.items() if key not in _OWN_OPTIONS}
        if not self._atomic and "retry" not in options:
            # Django promises no retries, and each would repeat the task's writes.
            once = {Exception: "dead", UnknownType: "retry"}
            given = options.get("errors", {})
            options["errors"] = {**once, **given} if isinstance(given, Mapping) else given
        consumer = DjangoConsumer(name, using=self._database, broker=None, **options)

        message_type = local_type(name, "task")
        consumer.handlers.name_headers[message_type] = "task"

        @consumer.on(message_type, transaction=self._atomic)
        def run_task(message: Message, context: Any) -> None:
            self._run(self._load(message), context, failure_policy(consumer))

        return consumer

    def _find(self, path: str) -> Any:
        """Return the `Task` at this path; raises UnknownType, as a newer worker may have it."""
        module, _, name = path.rpartition(".")
        if "__main__" in module.split("."):
            raise UnknownType(f"{path} is in a script; move it to a module of an installed app")
        # An import runs code, so a stored message may not choose just any module.
        project = os.environ.get("DJANGO_SETTINGS_MODULE", "").partition(".")[0]
        packages = [project, *self._modules, *(config.name for config in apps.get_app_configs())]
        if not any(package and path.startswith(f"{package}.") for package in packages):
            raise UnknownType(
                f'{path} is in no installed app; add its module to "modules" in {self._setting}'
            )
        try:
            task = vars(import_module(module)).get(name)
        except ModuleNotFoundError as error:
            if not path.startswith(f"{error.name}."):
                raise
            task = None
        if not isinstance(task, base.Task):
            raise UnknownType(f"{path} is not a module-level function with @task in this process")
        return task

    def _load(self, message: Message) -> Any:
        stored = json.loads(message.payload)
        task = self._find(stored["task"]).using(
            backend=self.alias,
            priority=0,  # its own backend may support others
            queue_name=stored["queue"],
            run_after=stored["run_after"] and datetime.fromisoformat(stored["run_after"]),
        )
        enqueued_at = datetime.fromisoformat(stored["enqueued_at"])
        return self._result(task, message.id, stored["args"], stored["kwargs"], enqueued_at)

    def _result(self, task: Any, task_id: str, args: Any, kwargs: Any, enqueued: datetime) -> Any:
        return base.TaskResult(
            task=task,
            id=task_id,
            status=base.TaskResultStatus.READY,
            enqueued_at=enqueued,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )

    def _run(self, result: Any, context: Any, failures: FailurePolicy) -> None:
        attempt = context.attempt or 1
        status, now = base.TaskResultStatus, timezone.now()
        # Django derives the attempt from this list; earlier workers are not recorded.
        workers = [*["unknown"] * (attempt - 1), f"{socket.gethostname()}-{os.getpid()}"]
        _set(result, status=status.RUNNING, worker_ids=workers)
        _set(result, started_at=now, last_attempted_at=now)
        # A receiver's error is only logged, or it would repeat a task that has succeeded.
        signals.task_started.send_robust(type(self), task_result=result)
        finished = partial(signals.task_finished.send_robust, type(self), task_result=result)
        try:
            # The savepoint lets receivers query the database after a failed statement.
            with savepoint(connections[self._database]) if self._atomic else nullcontext():
                value = _call(result, context)
        except BaseException as raised:
            error = _forced_end(context) or raised
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            trace = traceback.format_exc()
            result.errors.append(base.TaskError(exception_class_path=path, traceback=trace))
            if _is_final(error, attempt, failures):
                _set(result, status=status.FAILED, finished_at=timezone.now())
            else:
                _set(result, status=status.READY)
            finished()
            raise
        _set(result, status=status.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
        if self._atomic:
            transaction.on_commit(finished, using=self._database)
        else:
            finished()


def _call(result: Any, context: Any) -> object:
    task = result.task
    first: list[object] = [base.TaskContext(task_result=result)] if task.takes_context else []
    if not iscoroutinefunction(task.func):
        return task.call(*first, *result.args, **result.kwargs)

    # `async_to_sync` runs it in another thread's event loop, which a cancellation does not reach.
    async def until_cancelled() -> object:
        watching = asyncio.create_task(_forward_cancellation(context, asyncio.current_task()))
        try:
            return await task.func(*first, *result.args, **result.kwargs)
        except asyncio.CancelledError as error:
            raise _forced_end(context) or error from None
        finally:
            watching.cancel()

    loop = loop_of_lifespans()
    if loop is None:
        return async_to_sync(until_cancelled)()
    # As below `sync_to_async`, it then runs on that loop instead of a new one.
    SyncToAsync.threadlocal.main_event_loop = loop
    SyncToAsync.threadlocal.main_event_loop_pid = os.getpid()
    try:
        return async_to_sync(until_cancelled)()
    finally:
        SyncToAsync.threadlocal.main_event_loop = None


async def _forward_cancellation(context: Any, task: Any) -> None:
    while _forced_end(context) is None:  # noqa: ASYNC110 - another thread sets it
        await asyncio.sleep(_CANCEL_CHECK)
    task.cancel()


def _forced_end(context: Any) -> BaseException | None:
    """Return the cancellation or time limit that is ending the task; a `timeout` does not."""
    with suppress(Exception, asyncio.CancelledError):
        try:
            context.raise_if_cancelled()
        except (CancelledByRequest, TimeLimitError) as error:
            return error
    return None


def _is_final(error: BaseException, attempt: int, failures: FailurePolicy) -> bool:
    action = failures.action(error)
    if action == "retry":
        return isinstance(failures.store(error, attempt), Dead)
    return action != "pause"


def _set(result: object, **fields: object) -> None:
    """Update a `TaskResult`, which is frozen for users."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)
