"""What the deliveries and the stored messages of one running consumer share."""

import asyncio
import os
import socket
from secrets import token_hex

from postroom._internal.observers import Observers
from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.attempts.attempt import Attempts
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.versions import VersionTracker


class SharedParts:
    """Built anew for each run of a consumer."""

    def __init__(self, options: ConsumerOptions, driver: str, *, stepping: bool) -> None:
        """`driver` is the name of the broker's driver, for spans."""
        self.options = options
        self.name = f"{socket.gethostname()}-{os.getpid()}-{token_hex(4)}"
        """Identifies this run in the store."""
        self.observers = Observers(options.observers)
        self.slots = asyncio.Semaphore(options.concurrency)
        """Each running handler holds one."""
        self.active = ActiveTasks()
        self.versions = VersionTracker(options.store, options.name, options.versions)
        self.is_stepping = stepping
        self.database = ConsumerDatabase(options, self.observers, stepping=stepping)
        self.attempts = Attempts(
            options,
            self.database,
            self.versions,
            active=self.active,
            observers=self.observers,
            driver=driver,
            worker=self.name,
        )
