"""Check a message's version against its key: apply it, skip it as stale, or make it wait.

Versions are not pruned under `ParkGaps`, where a quiet aggregate's next version would look early.
Reprocessing resets a key's version only if it includes the newest message.
"""

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from postroom._internal.arguments import check_fields
from postroom._internal.cache import BoundedCache
from postroom._internal.clock import check_span, from_micros, span_micros, to_micros
from postroom._internal.durations import convert_durations
from postroom._internal.printable import printable
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.registration import DEFAULT_VERSION, Registration
from postroom.errors import SettingsError
from postroom.message import Entry, Message
from postroom.store import Writer
from postroom.store.outcome import Retry

FIRST_GAP_RETRY = timedelta(milliseconds=250)
"""The delay before the first retry of a message that waits for the previous version."""


_LOWEST, _HIGHEST = -(2**63), 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class IgnoreStale:
    """Skip a message if its key has already applied the same or a higher version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ParkGaps:
    """Make a message wait, for a limited time, until the previous version has taken effect.

    A stale message is skipped, as with `IgnoreStale`.

    Only the time in which the consumer is subscribed and has caught up with the broker counts
    towards `patience`, and a restart does not reset that time. If the consumer may not query the
    broker's backlog, it counts as caught up when it has no unfinished deliveries.
    """

    first: int | None = 1
    """The first version of every key; None to start at whichever version arrives first."""
    patience: timedelta = timedelta(minutes=5)
    """How long a message waits before its key continues without the missing versions. Only time
    in which the consumer is receiving and has caught up with its broker counts."""
    most: int = 1000
    """The largest gap to wait for, in versions; if more are missing, the key continues."""

    def __post_init__(self) -> None:
        """Reject values with which a message would never wait."""
        convert_durations(self, "patience")
        check_fields(self)
        check_span("patience", self.patience, least=timedelta(milliseconds=1))
        if self.most < 1:
            raise ValueError("most must be at least 1")


def require_one_key_field(consumer: str, handlers: Iterable[Registration]) -> None:
    """Refuse classes with different key fields: order 7 and customer 7 would share one version."""
    classes = {
        entry.declared.key: entry.declared.name
        for entry in handlers
        if entry.declared is not None and entry.declared.key is not None
    }
    if len(classes) > 1:
        fields = " and ".join(f"{key!r} in {name}" for key, name in classes.items())
        raise SettingsError(
            f"consumer {consumer}: `versions` keeps one version for each key, but its classes have "
            f"the key fields {fields}, whose equal values would make each other stale; give each "
            "kind of key its own consumer, or, if equal values mean the same thing, set "
            "key_from=lambda delivery: delivery.message.key"
        )


class GapWait(NamedTuple):
    """How long a message has waited; kept in its row, so that it outlasts the process."""

    since: datetime
    used: timedelta
    counted_until: datetime

    def __str__(self) -> str:
        """Return the end of the error."""
        since, until = (
            at.isoformat(timespec="milliseconds") for at in (self.since, self.counted_until)
        )
        return f", since {since} ({self.used.total_seconds():.3f} s of patience used by {until})"

    def as_detail(self) -> str:
        """Return the row's `wait_detail`."""
        return json.dumps(
            [to_micros(self.since), span_micros(self.used), to_micros(self.counted_until)]
        )

    @classmethod
    def of(cls, row: Entry) -> GapWait | None:
        """Return the row's wait so far, if it has recorded one."""
        if row.wait_reason != "version" or row.wait_detail is None:
            return None
        since, used, until = json.loads(row.wait_detail)
        return cls(from_micros(since), timedelta(microseconds=used), from_micros(until))


class VersionGapError(Exception):
    """The previous version has not taken effect; the transaction was rolled back."""

    def __init__(self, key: str, version: int, *, too_large: bool) -> None:
        """Describe the missing version; `too_large` is true if the gap is too large to wait for."""
        self.reason = printable(f"waits for version {version - 1} of {key}")
        super().__init__(self.reason)
        self.too_large = too_large

    def waiting(self, delay: timedelta = FIRST_GAP_RETRY, wait: GapWait | None = None) -> Retry:
        """Return the outcome that makes the message wait; its error names the missing version."""
        when = "" if wait is None else str(wait)
        detail = wait and wait.as_detail()
        return Retry(
            delay,
            self.reason + when,
            blocks=False,
            attempted=False,
            wait_reason="version",
            wait_detail=detail,
        )


class VersionTracker:
    """Tracks the version of each key, in the handlers' transactions."""

    def __init__(
        self, store: Writer, consumer: str, rule: IgnoreStale | ParkGaps | None = None
    ) -> None:
        """Apply `rule`; without one, every message may take effect."""
        self._store = store
        self._consumer = consumer
        self._rule = rule
        self._has_successor = BoundedCache[str, bool]()
        """By message id. After an eviction, the successor waits for the next poll."""
        self._unmarked = BoundedCache[str, None]()
        """See `unmarked`. The retry of an evicted message is skipped as stale."""
        self.wake: Callable[[], None] = lambda: None
        """Called after a commit that a stored message was waiting for."""
        self.on_stored: Callable[[Message], None] = lambda _: None
        """To be called when a message is stored to wait for the previous version."""

    @property
    def max_wait(self) -> timedelta:
        """How long a message waits for the previous version."""
        return self._rule.patience if isinstance(self._rule, ParkGaps) else timedelta(0)

    def applies_to(self, message: Message) -> bool:
        """Return whether this message's version is checked."""
        return None not in (self._rule, message.key, message.version)

    async def check(self, transaction: JoinedTransaction, message: Message) -> bool:
        """Record the version and return True if the message may take effect; False if stale.

        Raises VersionGapError if it must wait for an earlier version.
        """
        key = message.key
        version = message.version
        rule = self._rule
        if rule is None or key is None or version is None:
            return True
        if message.id in self._unmarked:
            is_checked = isinstance(rule, IgnoreStale)
            return not (is_checked and await self._has_newer(transaction, key, version))
        if await self._advance(transaction, rule, key, version):
            return True
        # All messages that omit the version get the same default, so an equal one is not stale.
        is_default = message.headers.get(DEFAULT_VERSION) == str(version)
        return is_default and not await self._has_newer(transaction, key, version)

    async def _has_newer(self, transaction: JoinedTransaction, key: str, version: int) -> bool:
        if version == _HIGHEST:
            return False
        return bool(await transaction.run(self._store.passed(self._consumer, key, version + 1)))

    async def _advance(
        self, transaction: JoinedTransaction, rule: IgnoreStale | ParkGaps, key: str, version: int
    ) -> bool:
        run = transaction.run
        advance = self._store.advance
        passed = self._store.passed
        if isinstance(rule, IgnoreStale):
            return await run(advance(self._consumer, key, version)) == 1
        # Accept a lower first version, as from a producer that counts from 0, unless it is late.
        first = version if rule.first is None else min(version, rule.first)
        if await run(advance(self._consumer, key, version, gapless_from=first)):
            return True
        if await run(passed(self._consumer, key, version)):
            return False
        nearest = version - rule.most
        too_large = nearest >= (_LOWEST if rule.first is None else rule.first) and not (
            await run(passed(self._consumer, key, nearest))
        )
        raise VersionGapError(key, version, too_large=too_large)

    async def wake_successor(self, transaction: JoinedTransaction, message: Message) -> None:
        """Make the next version due if it is waiting; call this after the effect is written."""
        key = message.key
        version = message.version
        if not isinstance(self._rule, ParkGaps) or key is None or version is None:
            return
        up_to = min(version + 1, _HIGHEST)
        if await transaction.run(self._store.hurry(self._consumer, key, up_to=up_to)):
            self._has_successor[message.id] = True

    def unmarked(self, message: Message) -> None:
        """Record that the handler committed the version and then failed: the retry is not stale."""
        if self.applies_to(message):
            self._unmarked[message.id] = None

    def committed(self, message: Message) -> None:
        """Record that the transaction committed, and wake the next version if it was waiting."""
        self._unmarked.pop(message.id, None)
        if self._has_successor.pop(message.id, False):
            self.wake()
