"""Consumers: receive messages, handle each in a transaction, and acknowledge it.

A delivery passes through `subscription`, `identity`, `ordering`, `delivery`, `attempt` and
`deduplication`, whose transaction `executor` runs, and ends in `ack`. A stored message comes from
`backlog` and joins that path at `attempt`. `calls` runs the handlers without a transaction.
"""

from postroom.consumer.consumer import Consumer
from postroom.consumer.handlers import (
    AsyncBatchContext,
    AsyncCallContext,
    AsyncContext,
    BatchContext,
    CallContext,
    Context,
)
from postroom.consumer.options import Mode
from postroom.consumer.rate_limit import RateLimit
from postroom.consumer.result import Result
from postroom.consumer.versions import IgnoreStale, ParkGaps

__all__ = [
    "AsyncBatchContext",
    "AsyncCallContext",
    "AsyncContext",
    "BatchContext",
    "CallContext",
    "Consumer",
    "Context",
    "IgnoreStale",
    "Mode",
    "ParkGaps",
    "RateLimit",
    "Result",
]
