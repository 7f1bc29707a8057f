"""Verify that the rows of external routes are in Kafka before they are deleted.

The slot's position does not prove it: after a restore, a connector confirms rows that it skipped.

A verified row has its `deliver_at` negated, or 0 if it had no position. That needs no migration
and, unlike a watermark, is correct for late commits and single missing rows.

The topic is read once, and rows are looked up by the header `postroom-seq`, which bounds memory.
The id must match too, because a restored database reuses seqs. While a row stays unverified, each
prune reads its topic again from that row's time.
"""

from collections.abc import Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, cast

from postroom._internal.redact import redacted
from postroom._internal.store_clock import StoreClock
from postroom.broker import APPLY, Broker
from postroom.checks.backlog import DrainCheck
from postroom.checks.finding import Finding
from postroom.desk.desk import Desk
from postroom.errors import BrokerError, RefusedForNow
from postroom.events import Observer, Warned
from postroom.policies.route import DEFAULT_BROKER, Routes
from postroom.store import Store
from postroom.store.external import (
    OPT_OUT,
    RESTORED,
    STALL,
    VERIFIED_ONLY,
    Unverified,
)

if TYPE_CHECKING:
    from postroom.brokers.kafka import KafkaBroker

_CLOCK_SKEW = timedelta(minutes=5)
"""How far the clock that stamps the records may be behind the database's."""
_ABOUT = "external routes"
_REPLAY = "send them again with `postroom replay`, and prune more often than Kafka deletes records"


@dataclass(slots=True)
class Comparison:
    """The rows that were not found in Kafka."""

    missing: list[Unverified] = field(default_factory=list)
    """Those that Kafka would still have, if they had been published."""
    warnings: list[Finding] = field(default_factory=list)
    """Why nothing is known about the others."""

    def add_unknown(self, rows: Unverified, reason: str, fix: str) -> None:
        """Warn of rows that may or may not have been published."""
        self.warnings.append(_warning(rows, reason, f"{fix}; {OPT_OUT}"))


class Verifier:
    """Compares one outbox with the broker of its external routes."""

    def __init__(
        self, store: Store, routes: Routes, brokers: Mapping[str, Broker], outbox: str | None
    ) -> None:
        """Use the default broker if these routes include no external one."""
        self._store = store
        name = routes.external[0].broker if routes.external else DEFAULT_BROKER
        self._broker = brokers.get(name)
        self._outbox = outbox

    async def before_prune(self, actor: str) -> tuple[Store, list[Finding]]:
        """Return the store to delete from, which keeps the rows that were not seen in Kafka.

        Verifies rows of any age, because Kafka may delete a record before its row is old.
        """
        store = self._store
        if store.verify_external is False or not await store.has_publication():
            return store, []
        # Read first, so that Kafka already has every row before it.
        horizon = await store.confirmed_horizon(actor=actor, dry_run=False)
        before = await self._store.now() - STALL if horizon is None else None
        comparison = await self.compare(horizon=horizon, before=before)
        if comparison.missing and horizon is not None:
            await store.record_skip(actor=actor)
        status = await store.replication_status()
        if status.problem == RESTORED:
            comparison.warnings.append(Finding(about=_ABOUT, problem=RESTORED, fix=status.fix))
        fix = "" if status.problem == RESTORED else "run `postroom debezium --wait 5m`"
        if horizon is not None:
            horizon = VERIFIED_ONLY
        return store.limited_to(horizon), comparison.warnings + [
            _warning(rows, "Kafka does not have them", fix) for rows in comparison.missing
        ]

    async def compare(
        self,
        *,
        last_seq: int | None = None,
        horizon: int | None = None,
        before: datetime | None = None,
        read_only: bool = False,
    ) -> Comparison:
        """Return the rows within these limits that Kafka lacks; mark the rest unless read-only."""
        store, comparison = self._store, Comparison()
        if store.verify_external is False:
            return comparison
        for rows in await store.unverified(last_seq=last_seq):
            try:
                broker = self._kafka()
                unmarked = await self._scan(store, broker, rows, read_only=read_only)
                for absent in await store.unverified(
                    topic=rows.topic,
                    first_seq=rows.first_seq,
                    last_seq=rows.last_seq,
                    horizon=horizon,
                    before=before,
                    exclude=unmarked,
                ):
                    written_at = absent.newest_at - _CLOCK_SKEW
                    clock = StoreClock()
                    await clock.synchronize(self._store.now)
                    with clock.as_current():
                        cause = await broker.cause_of_deletion(rows.topic, written_at=written_at)
                    if cause:
                        reason = f"they were skipped, or deleted by {cause}"
                        comparison.add_unknown(absent, reason, _REPLAY)
                    else:
                        comparison.missing.append(absent)
            except BrokerError as error:
                # Creating a topic that the connector does not write to would look like a skip.
                reason = redacted(error.reason).removesuffix(f"; {APPLY}")
                fix = "let this process read the topic in Kafka"
                comparison.add_unknown(rows, reason, fix)
        return comparison

    def _kafka(self) -> KafkaBroker:
        if self._broker is None or self._broker.name != "kafka":
            raise RefusedForNow("the broker configured for this database is not Kafka")
        return cast("KafkaBroker", self._broker)

    async def _scan(
        self, store: Store, broker: KafkaBroker, rows: Unverified, *, read_only: bool
    ) -> list[int]:
        """Mark the rows that Kafka has, or if read-only, return their seqs."""
        unmarked: list[int] = []
        since = rows.oldest_at - _CLOCK_SKEW
        async with aclosing(broker.scan(rows.topic, since=since)) as batches:
            async for batch in batches:
                if records := [
                    record
                    for record in batch
                    if rows.first_seq <= record.seq <= rows.last_seq
                    and (self._outbox is None or record.outbox in {None, self._outbox})
                ]:
                    if read_only:
                        unmarked += await store.published_seqs(rows.topic, records)
                    else:
                        await store.mark_verified(rows.topic, records)
        return unmarked


def _warning(rows: Unverified, reason: str, fix: str) -> Finding:
    problem = (
        f"messages for the topic {rows.topic} are not verified, so they are kept ({rows.count:,} "
        f"since {rows.oldest_at:%Y-%m-%d %H:%M:%SZ}): {reason}"
    )
    return Finding(about=_ABOUT, problem=problem, fix=fix, severity="warning")


class VerifyingDesk(Desk):
    """The desk of an application, which can read its brokers before it prunes."""

    def __init__(
        self,
        store: Store,
        verifier: Verifier | None,
        drain_check: DrainCheck,
        *,
        actor: str,
        observers: Iterable[Observer],
    ) -> None:
        """Like `Desk`; the verifier's findings go to the observers as warnings."""
        super().__init__(store, actor=actor, observers=observers)
        self._verifier = verifier
        self._drain_check = drain_check

    async def _is_drained(self, consumer: str, before: datetime) -> bool:
        return await self._drain_check.is_drained(consumer, self._store, before)

    async def _store_to_prune(self) -> Store:
        if self._verifier is None:  # the caller has verified the store
            return self._store
        store, findings = await self._verifier.before_prune(self._actor)
        for finding in findings:
            warning = Warned(about=finding.about, problem=finding.problem, cure=finding.fix)
            self._observers.emit(warning)
        return store
