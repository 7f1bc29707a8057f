"""Consumers: receive messages, handle each in a transaction, and acknowledge it."""

from postroom.consumer.consumer import Consumer
from postroom.consumer.context import AsyncContext, Context
from postroom.consumer.declaration import Mode
from postroom.consumer.many import AsyncBatchContext, BatchContext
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
