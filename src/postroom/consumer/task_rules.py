"""What a consumer does for a task beyond calling its handler."""

from dataclasses import dataclass
from datetime import datetime
from types import MappingProxyType
from uuid import UUID, uuid5

from postroom._internal.clock import to_micros
from postroom.abilities.tasks import ScheduleRecord
from postroom.message import SENSITIVE, Message
from postroom.retry import RetryPolicy
from postroom.schedule import Missed, Schedule

ERROR = "task-error"
"""The header with the last error, on the message for a failed task's hook."""
TICK = "task-tick"
"""The header with the time of a periodic task's tick."""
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

    def tick_message(self, record: ScheduleRecord, tick: datetime) -> Message:
        """Return the message of a tick.

        A tick that is put again after a failover has the same id, and so the same idempotency keys.
        `created_at` keeps the ids of different databases apart.
        """
        identity = f"{self.message_type}/{to_micros(record.created_at)}/{to_micros(tick)}"
        headers = {TICK: tick.isoformat()}
        if self.sensitive:
            headers[SENSITIVE] = "true"
        return Message(
            id=str(uuid5(_TICK_IDS, identity)),
            type=self.message_type,
            topic=self.message_type,
            key=self.name,
            payload=b"{}",
            headers=MappingProxyType(headers),
        )
