"""What a store adds to its contract to support reconcile, erase, archives, failovers and tasks."""

from postroom._internal.reserved_rows import PruneRecord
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
