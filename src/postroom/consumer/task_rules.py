"""What a consumer does for a task beyond calling its handler."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from types import MappingProxyType
from typing import Any
from uuid import UUID, uuid5

from postroom._internal.clock import to_micros
from postroom.consumer.result import Action
from postroom.message import SENSITIVE, Message
from postroom.policies.retry import RetryPolicy
from postroom.policies.route import local_type
from postroom.policies.schedule import Missed, Schedule
from postroom.store.tasks import TICK, ScheduleRecord

ERROR = "task-error"
"""The header with the last error, on the message for a failed task's hook."""
MODULE = "task-module"
"""The header with the module of a task that is named after its function."""
POSITIONAL = "task-positional"
"""The header with the number of arguments that a decorated function was given by position."""
UNSET = "task-unset"
"""The header with the fields of pydantic arguments that the caller has not set."""
HOOK_SUFFIX = ":failed"
"""Follows a task's name and type in those of its hook."""
_TICK_IDS = UUID("5b0f1c0e-7a57-4c1b-9d53-0c6a1f4e8b21")
"""The namespace of the ids of ticks. No release may change how they are computed."""


@dataclass(slots=True, kw_only=True)
class TaskRules:
    """The retry policy, the failure hook and the schedule of one task."""

    name: str
    message_type: str
    sensitive: bool
    retry: RetryPolicy | None
    schedule: Schedule | None = None
    missed: Missed = "latest"
    hook_type: str | None = None
    """The message type of its `on_failure` hook."""
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    module: str | None = None
    """None for a task with `name=`, which takes the calls of any module."""
    source_file: str | None = None
    decode: Callable[[Message], dict[str, Any]] = field(default=lambda _: {})
    """Returns a call's arguments; raises UnknownType or Undecodable as an attempt would."""
    check: Callable[[], object] = field(default=lambda: None)
    """Raises SettingsError if this process cannot run it."""

    @property
    def short_name(self) -> str:
        """Its name without the module, which precedes it if another task has the same."""
        return self.name if self.module is None else self.name.removeprefix(f"{self.module}.")

    def call_headers(self) -> dict[str, str]:
        """Return the headers that each call has."""
        return {} if self.module is None else {MODULE: self.module}

    def tick_message(self, record: ScheduleRecord, tick: datetime) -> Message:
        """Return the message of a tick."""
        headers = {TICK: tick.isoformat(), **self.call_headers()}
        if self.sensitive:
            headers[SENSITIVE] = "true"
        return Message(
            id=tick_id(record, tick),
            type=self.message_type,
            topic=self.message_type,
            key=self.name,
            payload=b"{}",
            headers=MappingProxyType(headers),
        )


def tick_id(record: ScheduleRecord, tick: datetime) -> str:
    """Return the id of a tick.

    A tick that is put again after a failover has the same id, and so the same idempotency keys.
    `created_at` keeps the ids of different databases apart.
    """
    message_type = local_type(record.consumer, record.name)
    return str(uuid5(_TICK_IDS, f"{message_type}/{to_micros(record.created_at)}/{to_micros(tick)}"))
