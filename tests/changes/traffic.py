"""A producer that keeps running, and the ledger of what it has committed."""

import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count

from tests.changes.application import Application

KINDS = ("placed", "paid")
ENTITIES = ("1", "2", "3", "waiting-paid", "dead-paid", "dead-placed")
"""The last three fail for the kind in their name, and their later messages are held."""


class Producer:
    """Puts a message for each entity twice a second, with alternating kinds."""

    def __init__(self, service, first_number):
        self.ledger = []
        """The committed messages as (kind, entity, number), in order."""
        self.interval = 0.5
        self.replacement = None
        """If a list, it gets the messages in place of Postroom."""
        self._application = Application(service)
        self._numbers = count(first_number)
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = ThreadPoolExecutor(1)
        self._running = None

    def start(self):
        self._put("paid", ["scheduled"], deliver_at=datetime.now(UTC) + timedelta(days=1))
        self._running = self._thread.submit(self._keep_putting)

    def deploy(self, service):
        """Switch between two transactions, so that old and new code never alternate."""
        with self._lock:
            self._application.engine.dispose()
            self._application = Application(service)

    def stop(self):
        self._stopping.set()
        self._thread.shutdown()
        self._application.engine.dispose()
        if self._running:
            self._running.result()

    def _keep_putting(self):
        while not self._stopping.wait(self.interval):
            self._put(None, ENTITIES)

    def _put(self, kind, entities, **options):
        number = next(self._numbers)
        kind = kind or KINDS[number % 2]
        messages = [(kind, entity, number) for entity in entities]
        with self._lock:
            if self.replacement is None:
                with self._application.app.begin() as session:
                    for entity in entities:
                        body = {"kind": kind, "entity": entity, "number": number}
                        self._application.put(session, body, **options)
            else:
                self.replacement += messages
            self.ledger += messages


def faults(ledger, effects, *, order):
    """Compare effects with the ledger; `order` is `key`, `kind` (of a key), or None."""
    counts = Counter(effects)
    sequences = defaultdict(list)
    for kind, entity, number in counts if order else ():
        sequences[entity, kind if order == "kind" else None].append(number)
    found = {
        "lost": [message for message in ledger if message not in counts],
        "repeated": [message for message, times in counts.items() if times > 1],
        "out of order": {key: each for key, each in sequences.items() if each != sorted(each)},
    }
    return {fault: cases for fault, cases in found.items() if cases}
