"""Operator queries and guarded changes, for the command line, consoles and scripts.

Start with `Operations(postroom)`.
"""

from postroom.doctor import Finding
from postroom.operations.api import Operations
from postroom.operations.changes import Change, ChangeResult
from postroom.operations.checks import CheckReport
from postroom.operations.controlled_replay import ReplayControl
from postroom.operations.dead_groups import DeadGroup, DeadGroups
from postroom.operations.dead_letters import DeadMessages
from postroom.operations.dead_sources import DeadMessage
from postroom.operations.forecast import ConsumerForecast
from postroom.operations.held import BlockedKey
from postroom.operations.monitor import HealthReport, Monitor
from postroom.operations.notices import Notice
from postroom.operations.outcomes import ConsumerOutcome
from postroom.operations.previews import Applied, Outcome, Preview, PreviewedMessage
from postroom.operations.replay_progress import ReplayProgress
from postroom.operations.retention import Prune, PruneResult
from postroom.operations.search import Search, SearchResult
from postroom.operations.selection import Selection
from postroom.operations.status import BrokerStatus, ConsumerStatus, RouteStatus, Status
from postroom.operations.steps import TimelineStep
from postroom.operations.timeline import Timeline
from postroom.operations.waits import Repair, Wait

__all__ = [
    "Applied",
    "BlockedKey",
    "BrokerStatus",
    "Change",
    "ChangeResult",
    "CheckReport",
    "ConsumerForecast",
    "ConsumerOutcome",
    "ConsumerStatus",
    "DeadGroup",
    "DeadGroups",
    "DeadMessage",
    "DeadMessages",
    "Finding",
    "HealthReport",
    "Monitor",
    "Notice",
    "Operations",
    "Outcome",
    "Preview",
    "PreviewedMessage",
    "Prune",
    "PruneResult",
    "Repair",
    "ReplayControl",
    "ReplayProgress",
    "RouteStatus",
    "Search",
    "SearchResult",
    "Selection",
    "Status",
    "Timeline",
    "TimelineStep",
    "Wait",
]
