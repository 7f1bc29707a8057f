"""Run `reconcile` periodically, for the gauge of missing messages.

Each comparison covers the last day, and any older messages that an earlier comparison found
missing.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from postroom._internal.durations import Duration, to_timedelta
from postroom._internal.logs import get_logger
from postroom.checks.finding import CONSUMER_PATH
from postroom.errors import InvalidOperation
from postroom.observe.metrics import MISSING, Gauges, of_outbox
from postroom.operations.members import AnyApp, AnyConsumer, outboxes_of, receiving_from
from postroom.operations.notices import counted, with_outbox_option
from postroom.operations.reconcile.compare import compare
from postroom.operations.reconcile.model import ConsumerBalance
from postroom.operations.selection import Selection
from postroom.operations.sources import Sources, require_consumers
from postroom.outboxes.discovery import reason_of

_log = get_logger(__name__)
_WINDOW = timedelta(days=1)
_RETRY_SECONDS = 30.0


class MissingMessages:
    """Has no value for an outbox whose comparison failed or was empty: a 0 would be false."""

    def __init__(
        self,
        host: AnyApp,
        consumers: Sequence[AnyConsumer],
        every: Duration,
        paths: Mapping[str, str],
    ) -> None:
        require_consumers(consumers, "reconcile")
        self._outboxes = outboxes_of(host)
        self._consumers = consumers
        self._paths = paths
        self._interval = to_timedelta("reconcile", every, InvalidOperation)
        if self._interval <= timedelta(0):
            raise InvalidOperation("the interval of reconcile must be positive, such as 15m")
        self._since: dict[str, datetime] = {}
        """By outbox: the window keeps its start while messages are missing or unchecked."""
        self.gauges: Gauges = {}

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each consumer that missed messages in the last comparison."""
        for (consumer, *named), count in self.gauges.get(MISSING, {}).items():
            if not count:
                continue
            outbox = named[0] if named else None
            path = self._paths.get(consumer, CONSUMER_PATH)
            command = with_outbox_option(f"postroom reconcile {path}", outbox)
            messages = counted(int(count), "sent message")
            prefix = f"outbox {outbox}: " if outbox else ""
            yield f"{prefix}consumer {consumer}: {messages} never took effect ({command})"

    async def run(self) -> None:
        """Compare until cancelled."""
        task = asyncio.current_task()
        while task and not task.cancelling():  # a driver may swallow a cancellation
            if not self._outboxes.is_open:
                await asyncio.sleep(0.1)
                continue
            results = {name: await self._compare(name) for name in self._outboxes}
            counts = {
                of_outbox((balance.consumer,), name or None): balance.missing
                for name, balances in results.items()
                for balance in balances or ()
            }
            self.gauges, seconds = {MISSING: counts}, self._interval.total_seconds()
            has_result = any(balances is not None for balances in results.values())
            await asyncio.sleep(seconds if has_result else min(seconds, _RETRY_SECONDS))

    async def _compare(self, name: str) -> Sequence[ConsumerBalance] | None:
        """Return the balances that prove something, or None if a failure left none."""
        try:
            outbox = await self._outboxes.open(name)
            start = await outbox.store.now() - _WINDOW
            selection = Selection(since=self._since.setdefault(name, start))
            sources = Sources(outbox, receiving_from(outbox, self._consumers), passive=True)
            report = await compare(await sources.open(), selection, None)
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            _log.warning("reconcile failed for %s: %s", name or "the outbox", reason_of(error))
            return None
        checked = [
            balance for balance in report.consumers if balance.consumer not in report.unchecked
        ]
        if report.incomplete:
            return [balance for balance in checked if not balance.unknown] or None
        if not checked:
            reasons = "; ".join(notice.message for notice in report.warnings)
            _log.warning("reconcile has no result for %s: %s", name or "the outbox", reasons)
        if not report.missing:
            self._since[name] = start
        return checked
