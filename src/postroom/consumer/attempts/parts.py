"""What single attempts, batches and calls share."""

import asyncio
import os
import socket
from secrets import token_hex

from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.attempts.cancellations import Cancellations
from postroom.consumer.attempts.crash_loops import CrashLoopGuard
from postroom.consumer.attempts.deduplication import Deduplicator
from postroom.consumer.attempts.outages import Outages
from postroom.consumer.attempts.peer_heartbeats import PeerHeartbeats
from postroom.consumer.attempts.rule_counts import RuleCounts
from postroom.consumer.attempts.running import RunningAttempts
from postroom.consumer.attempts.skips import Skips
from postroom.consumer.attempts.stats import AttemptStats
from postroom.consumer.attempts.stopped_messages import StoppedMessages
from postroom.consumer.attempts.stopping import HandlerStopper
from postroom.consumer.concurrency import slot_count
from postroom.consumer.middleware import MiddlewareStack
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.versions import VersionTracker
from postroom.events.observers import Observers


class AttemptParts:
    """Built anew for each run of a consumer."""

    def __init__(self, options: ConsumerOptions, driver: str, *, stepping: bool) -> None:
        """`driver` is the name of the broker's driver, for spans; empty if it is unknown."""
        self.options = options
        self.driver = driver
        self.name = f"{socket.gethostname()}-{os.getpid()}-{token_hex(4)}"
        """Identifies this run in the store."""
        self.skips = Skips(options.name, lambda event: self.observers.emit(event))  # noqa: PLW0108
        self.outages = Outages()
        self.observers: Observers = Observers([*options.observers, self.skips, self.outages])
        self.rules = RuleCounts(options)
        self.slots = asyncio.Semaphore(slot_count(options))
        """Each running handler holds one."""
        self.active = ActiveTasks()
        self.versions = VersionTracker(options.store, options.name, options.versions)
        self.is_stepping = stepping
        self.database = ConsumerDatabase(
            options, self.observers, stepping=stepping, worker=self.name
        )
        self.middleware = MiddlewareStack(options.name, options.handlers)
        stats = AttemptStats(options, self.observers, self.name, self.skips)
        self.running = RunningAttempts(options, stats)
        self.stopped = StoppedMessages(options, self.running.tick, stepping=stepping)
        self.deduplicator = Deduplicator(
            options, self.database, self.versions, self.observers, self.stopped
        )
        self.stopper = HandlerStopper(options, self.running)
        self.crash_loops = CrashLoopGuard(options, self.database)
        self.cancellations = Cancellations(options, self.running, self.stopper)
        self.peers = PeerHeartbeats(options, self.running)
