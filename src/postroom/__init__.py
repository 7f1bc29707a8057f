"""Postroom: a transactional outbox and inbox. Committed messages are sent and take effect once."""

from importlib.metadata import version as _version

from postroom import _compat
from postroom.app import Postroom
from postroom.consumer import (
    AsyncBatchContext,
    AsyncCallContext,
    AsyncContext,
    BatchContext,
    CallContext,
    Consumer,
    Context,
    IgnoreStale,
    ParkGaps,
    RateLimit,
)
from postroom.desk import Desk
from postroom.errors import PostroomError
from postroom.inbox import Inbox
from postroom.message import Entry, Limits, Message, State, message, upcast
from postroom.outbox import (
    BoundOutbox,
    Outbox,
    OutboxPort,
    SyncBoundOutbox,
    SyncOutbox,
    SyncOutboxPort,
)
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.relay import Relay, RelayOptions
from postroom.retry import Backoff, RetryAfter, RetryPolicy
from postroom.route import Route, Routes
from postroom.settings import Settings
from postroom.store import Query
from postroom.tasks import Task

_compat.register()

__version__ = _version("postroom")

__all__ = [
    "AsyncBatchContext",
    "AsyncCallContext",
    "AsyncContext",
    "Backoff",
    "BatchContext",
    "BoundOutbox",
    "CallContext",
    "Consumer",
    "Context",
    "Desk",
    "Entry",
    "IgnoreStale",
    "Inbox",
    "Limits",
    "Message",
    "Outbox",
    "OutboxPort",
    "Outboxes",
    "ParkGaps",
    "Postroom",
    "PostroomError",
    "Query",
    "RateLimit",
    "Relay",
    "RelayOptions",
    "RetryAfter",
    "RetryPolicy",
    "Route",
    "Routes",
    "Settings",
    "State",
    "SyncBoundOutbox",
    "SyncOutbox",
    "SyncOutboxPort",
    "Task",
    "TenantConsumer",
    "message",
    "upcast",
]
