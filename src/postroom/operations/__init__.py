"""Operator queries and guarded changes, for the command line, consoles and scripts.

Start with `Operations(postroom)`.
"""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.checks.finding import Finding

# A worker needs only a few of the modules.
if TYPE_CHECKING:
    from postroom.operations.api import Operations
    from postroom.operations.changes.cancel import CancelResult
    from postroom.operations.changes.change import Change
    from postroom.operations.changes.consumer_change import ConsumerChange, ConsumerChangeResult
    from postroom.operations.changes.erase import ErasedCounts, EraseResult, Erasure
    from postroom.operations.changes.forecast import ConsumerForecast
    from postroom.operations.changes.model import (
        Applied,
        ChangeResult,
        Outcome,
        Preview,
        PreviewedMessage,
        ReplayProgress,
    )
    from postroom.operations.changes.pacing import ReplayControl
    from postroom.operations.changes.pause import PauseResult
    from postroom.operations.changes.prune import Prune, PruneResult
    from postroom.operations.dead.groups import DeadGroup, DeadGroups, DeadMessages
    from postroom.operations.dead.sources import DeadMessage
    from postroom.operations.lists import BlockedKey, DeadListing, Listing, Lists
    from postroom.operations.notices import Notice
    from postroom.operations.reconcile.candidates import MissingMessage
    from postroom.operations.reconcile.model import ConsumerBalance, Reconciliation
    from postroom.operations.rehearsal import Rehearsal, RehearsedMessage, RehearsedType
    from postroom.operations.running import RunningMessage
    from postroom.operations.search import Search, SearchResult
    from postroom.operations.selection import Selection
    from postroom.operations.status.doctor import CheckReport
    from postroom.operations.status.model import BrokerStatus, ConsumerStatus, RouteStatus, Status
    from postroom.operations.status.monitor import HealthReport, Monitor
    from postroom.operations.timeline.build import Timeline
    from postroom.operations.timeline.outcomes import ConsumerOutcome
    from postroom.operations.timeline.steps import TimelineStep
    from postroom.operations.timeline.waits import Repair, Wait
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "Operations": "api",
            "CancelResult": "changes.cancel",
            "Change": "changes.change",
            "ConsumerChange": "changes.consumer_change",
            "ConsumerChangeResult": "changes.consumer_change",
            "ErasedCounts": "changes.erase",
            "EraseResult": "changes.erase",
            "Erasure": "changes.erase",
            "ConsumerForecast": "changes.forecast",
            "Applied": "changes.model",
            "ChangeResult": "changes.model",
            "Outcome": "changes.model",
            "Preview": "changes.model",
            "PreviewedMessage": "changes.model",
            "ReplayProgress": "changes.model",
            "ReplayControl": "changes.pacing",
            "PauseResult": "changes.pause",
            "Prune": "changes.prune",
            "PruneResult": "changes.prune",
            "DeadGroup": "dead.groups",
            "DeadGroups": "dead.groups",
            "DeadMessages": "dead.groups",
            "DeadMessage": "dead.sources",
            "BlockedKey": "lists",
            "DeadListing": "lists",
            "Listing": "lists",
            "Lists": "lists",
            "Notice": "notices",
            "MissingMessage": "reconcile.candidates",
            "ConsumerBalance": "reconcile.model",
            "Reconciliation": "reconcile.model",
            "Rehearsal": "rehearsal",
            "RehearsedMessage": "rehearsal",
            "RehearsedType": "rehearsal",
            "RunningMessage": "running",
            "Search": "search",
            "SearchResult": "search",
            "Selection": "selection",
            "CheckReport": "status.doctor",
            "BrokerStatus": "status.model",
            "ConsumerStatus": "status.model",
            "RouteStatus": "status.model",
            "Status": "status.model",
            "HealthReport": "status.monitor",
            "Monitor": "status.monitor",
            "Timeline": "timeline.build",
            "ConsumerOutcome": "timeline.outcomes",
            "TimelineStep": "timeline.steps",
            "Repair": "timeline.waits",
            "Wait": "timeline.waits",
        },
    )

__all__ = [
    "Applied",
    "BlockedKey",
    "BrokerStatus",
    "CancelResult",
    "Change",
    "ChangeResult",
    "CheckReport",
    "ConsumerBalance",
    "ConsumerChange",
    "ConsumerChangeResult",
    "ConsumerForecast",
    "ConsumerOutcome",
    "ConsumerStatus",
    "DeadGroup",
    "DeadGroups",
    "DeadListing",
    "DeadMessage",
    "DeadMessages",
    "EraseResult",
    "ErasedCounts",
    "Erasure",
    "Finding",
    "HealthReport",
    "Listing",
    "Lists",
    "MissingMessage",
    "Monitor",
    "Notice",
    "Operations",
    "Outcome",
    "PauseResult",
    "Preview",
    "PreviewedMessage",
    "Prune",
    "PruneResult",
    "Reconciliation",
    "Rehearsal",
    "RehearsedMessage",
    "RehearsedType",
    "Repair",
    "ReplayControl",
    "ReplayProgress",
    "RouteStatus",
    "RunningMessage",
    "Search",
    "SearchResult",
    "Selection",
    "Status",
    "Timeline",
    "TimelineStep",
    "Wait",
]
