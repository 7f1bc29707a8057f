"""What a store adds to its contract for reconcile, erase, archives, failovers, tasks, workers."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.abilities.reserved_rows import PruneRecord

if TYPE_CHECKING:
    from postroom.abilities.archiving import Archivable
    from postroom.abilities.debouncing import Debounces, QueuedRow
    from postroom.abilities.erasing import Erasable, KeyRow, Subject, Trace
    from postroom.abilities.failover import (
        PAUSE_ACTOR,
        PAUSE_REASON,
        CommitsLostError,
        FollowsFailovers,
        HandledOn,
        OtherServerError,
        ServerRecord,
    )
    from postroom.abilities.reconciling import Reconcilable, SentRow
    from postroom.abilities.tasks import DeadWithHook, RunsTasks, ScheduleRecord
    from postroom.abilities.workers import (
        FinishedAttempt,
        HandlerStats,
        HandOver,
        RecordsWorkers,
        RunningAttempt,
        Worker,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "Archivable": "archiving",
            "CommitsLostError": "failover",
            "DeadWithHook": "tasks",
            "Debounces": "debouncing",
            "Erasable": "erasing",
            "FollowsFailovers": "failover",
            "HandledOn": "failover",
            "KeyRow": "erasing",
            "OtherServerError": "failover",
            "PAUSE_ACTOR": "failover",
            "PAUSE_REASON": "failover",
            "QueuedRow": "debouncing",
            "Reconcilable": "reconciling",
            "RunsTasks": "tasks",
            "ScheduleRecord": "tasks",
            "SentRow": "reconciling",
            "ServerRecord": "failover",
            "Subject": "erasing",
            "Trace": "erasing",
            "FinishedAttempt": "workers",
            "HandlerStats": "workers",
            "HandOver": "workers",
            "RecordsWorkers": "workers",
            "RunningAttempt": "workers",
            "Worker": "workers",
        },
    )

__all__ = [
    "PAUSE_ACTOR",
    "PAUSE_REASON",
    "Archivable",
    "CommitsLostError",
    "DeadWithHook",
    "Debounces",
    "Erasable",
    "FinishedAttempt",
    "FollowsFailovers",
    "HandOver",
    "HandledOn",
    "HandlerStats",
    "KeyRow",
    "OtherServerError",
    "PruneRecord",
    "QueuedRow",
    "Reconcilable",
    "RecordsWorkers",
    "RunningAttempt",
    "RunsTasks",
    "ScheduleRecord",
    "SentRow",
    "ServerRecord",
    "Subject",
    "Trace",
    "Worker",
]
