"""Postroom: a transactional outbox and inbox. Committed messages are sent and take effect once."""

from importlib.metadata import version as _version
from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.app import Postroom
from postroom.broker import Source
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
from postroom.errors import PostroomError
from postroom.message import Codec, Entry, Limits, Message, State, message, upcast
from postroom.message.chain import chain_headers
from postroom.outbox import (
    BoundOutbox,
    Outbox,
    OutboxPort,
    SyncBoundOutbox,
    SyncOutbox,
    SyncOutboxPort,
)
from postroom.policies.retry import Backoff, RetryAfter, RetryPolicy
from postroom.policies.route import Route, Routes
from postroom.relay import RelayOptions
from postroom.settings import Settings
from postroom.store import Query
from postroom.tasks import Task

if TYPE_CHECKING:
    from postroom.consumer.lifespans import worker_lifespan
    from postroom.inbox import Inbox
    from postroom.outboxes import Outboxes, TenantConsumer
    from postroom.relay import Relay
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "Inbox": "inbox",
            "Outboxes": "outboxes",
            "Relay": "relay",
            "TenantConsumer": "outboxes",
            "worker_lifespan": "consumer.lifespans",
        },
    )

__version__ = _version("postroom")

__all__ = [
    "AsyncBatchContext",
    "AsyncCallContext",
    "AsyncContext",
    "Backoff",
    "BatchContext",
    "BoundOutbox",
    "CallContext",
    "Codec",
    "Consumer",
    "Context",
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
    "Source",
    "State",
    "SyncBoundOutbox",
    "SyncOutbox",
    "SyncOutboxPort",
    "Task",
    "TenantConsumer",
    "chain_headers",
    "message",
    "upcast",
    "worker_lifespan",
]
