"""What a store adds to its contract to support reconcile, erase, archives, failovers and tasks."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom._internal.reserved_rows import PruneRecord

if TYPE_CHECKING:
    from postroom.abilities.archiving import Archivable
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
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "Archivable": "archiving",
            "CommitsLostError": "failover",
            "DeadWithHook": "tasks",
            "Erasable": "erasing",
            "FollowsFailovers": "failover",
            "HandledOn": "failover",
            "KeyRow": "erasing",
            "OtherServerError": "failover",
            "PAUSE_ACTOR": "failover",
            "PAUSE_REASON": "failover",
            "Reconcilable": "reconciling",
            "RunsTasks": "tasks",
            "ScheduleRecord": "tasks",
            "SentRow": "reconciling",
            "ServerRecord": "failover",
            "Subject": "erasing",
            "Trace": "erasing",
        },
    )

__all__ = [
    "PAUSE_ACTOR",
    "PAUSE_REASON",
    "Archivable",
    "CommitsLostError",
    "DeadWithHook",
    "Erasable",
    "FollowsFailovers",
    "HandledOn",
    "KeyRow",
    "OtherServerError",
    "PruneRecord",
    "Reconcilable",
    "RunsTasks",
    "ScheduleRecord",
    "SentRow",
    "ServerRecord",
    "Subject",
    "Trace",
]
