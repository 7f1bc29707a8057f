"""What a store adds to its contract to support reconcile, erase, archives and failovers."""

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

__all__ = [
    "PAUSE_ACTOR",
    "PAUSE_REASON",
    "Archivable",
    "CommitsLostError",
    "Erasable",
    "FollowsFailovers",
    "HandledOn",
    "KeyRow",
    "OtherServerError",
    "PruneRecord",
    "Reconcilable",
    "SentRow",
    "ServerRecord",
    "Subject",
    "Trace",
]
