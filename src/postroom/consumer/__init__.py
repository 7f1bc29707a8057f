"""Consumers: receive messages, handle each in a transaction, and acknowledge it.

A delivery passes through `subscription`, `identity`, `ordering`, `delivery`, `attempt` and
`deduplication`, whose transaction `executor` runs, and ends in `ack`. A stored message comes from
`backlog` and joins that path at `attempt`.
"""

from postroom.consumer.consumer import Consumer
from postroom.consumer.handlers import AsyncBatchContext, AsyncContext, BatchContext, Context
from postroom.consumer.options import Mode
from postroom.consumer.result import Result
from postroom.consumer.versions import IgnoreStale, ParkGaps

__all__ = [
    "AsyncBatchContext",
    "AsyncContext",
    "BatchContext",
    "Consumer",
    "Context",
    "IgnoreStale",
    "Mode",
    "ParkGaps",
    "Result",
]
