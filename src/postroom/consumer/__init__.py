"""Consumers: receive messages, handle each in a transaction, and acknowledge it.

A message comes from a broker through `receiving`, or from the database through `stored`. Both pass
it to `attempts`, which runs its handler in one of `transactions`. The modules beside these four
packages define what users declare.
"""

from postroom.consumer.consumer import Consumer
from postroom.consumer.contexts import (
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
