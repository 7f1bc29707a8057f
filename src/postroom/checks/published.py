"""Verify that the rows of external routes are in Kafka, which alone lets them be pruned.

The slot's position does not prove it: after a restore, a connector confirms rows that it skipped.
"""

from collections.abc import Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from postroom._internal.clock import span
from postroom._internal.external import RESTORED, STALL, Replicating, Scannable, Unverified
from postroom._internal.redact import redacted
from postroom.broker import Broker, Compacting, Rewindable
from postroom.checks.finding import Finding
from postroom.desk import Desk
from postroom.errors import BrokerError, BrokerUnavailable
from postroom.events import Observer, Warned
from postroom.route import DEFAULT_BROKER, Routes
from postroom.store import Store

_CLOCK_SKEW = timedelta(minutes=5)
"""How far the clock that stamps the records may be behind the database's."""
_ABOUT = "external routes"
_OPT_OUT = "or trust the connector, with the store option verify_external=false"


@dataclass(slots=True)
class Comparison:
    """The rows that were not found in Kafka."""

    missing: list[Unverified] = field(default_factory=list)
    """Those that Kafka would still have, if they had been published."""
    warnings: list[Finding] = field(default_factory=list)
    """Why nothing is known about the others."""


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

    async def before_prune(self, actor: str) -> list[Finding]:
        """Verify rows of any age, because Kafka may delete a record before its row is old."""
        store = self._store
        if not (
            isinstance(store, Replicating)
            and store.verify_external
            and await store.has_publication()
        ):
            return []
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
        return comparison.warnings + [
            _kept(rows, "Kafka does not have them", fix) for rows in comparison.missing
        ]

    async def compare(
        self,
        *,
        last_seq: int | None = None,
        horizon: int | None = None,
        before: datetime | None = None,
    ) -> Comparison:
        """Mark the rows that Kafka has, and return the others within these limits."""
        store, comparison = self._store, Comparison()
        if not isinstance(store, Replicating) or not store.verify_external:
            return comparison
        for rows in await store.unverified(last_seq=last_seq):
            try:
                await self._mark_published(store, rows)
                for absent in await store.unverified(
                    topic=rows.topic,
                    first_seq=rows.first_seq,
                    last_seq=rows.last_seq,
                    horizon=horizon,
                    before=before,
                ):
                    if cause := await self._cause_of_deletion(absent):
                        reason = f"they were skipped, or deleted by {cause}"
                        fix = f"send them again with `postroom replay`; {_OPT_OUT}"
                        comparison.warnings.append(_kept(absent, reason, fix))
                    else:
                        comparison.missing.append(absent)
            except BrokerError as error:
                fix = f"let this process read the topic in Kafka; {_OPT_OUT}"
                comparison.warnings.append(_kept(rows, redacted(error.reason), fix))
        return comparison

    async def _mark_published(self, store: Replicating, rows: Unverified) -> None:
        if not isinstance(self._broker, Scannable):
            raise BrokerUnavailable("the configured broker is not Kafka")
        since = rows.oldest_at - _CLOCK_SKEW
        async with aclosing(self._broker.scan(rows.topic, since=since)) as batches:
            async for batch in batches:
                if records := [
                    record
                    for record in batch
                    if rows.first_seq <= record.seq <= rows.last_seq
                    and (self._outbox is None or record.outbox in {None, self._outbox})
                ]:
                    await store.mark_verified(rows.topic, records)

    async def _cause_of_deletion(self, rows: Unverified) -> str | None:
        broker, topics = self._broker, [rows.topic]
        if isinstance(broker, Compacting) and await broker.compacted(topics):
            return "the topic's compaction"
        retention = await broker.kept_for(topics) if isinstance(broker, Rewindable) else None
        age = await self._store.now() - rows.newest_at
        if retention is not None and age + _CLOCK_SKEW > retention:
            return f"the topic's retention of {span(retention)}"
        return None


def _kept(rows: Unverified, reason: str, fix: str) -> Finding:
    problem = (
        f"messages for the topic {rows.topic} are not verified, so they are kept ({rows.count:,} "
        f"since {rows.oldest_at:%Y-%m-%d %H:%M:%SZ}): {reason}"
    )
    return Finding(about=_ABOUT, problem=problem, fix=fix, severity="warning")


class VerifyingDesk(Desk):
    """The desk of an application, which can read Kafka before it prunes."""

    def __init__(
        self, store: Store, verifier: Verifier, *, actor: str, observers: Iterable[Observer]
    ) -> None:
        """Like `Desk`; the verifier's findings go to the observers as warnings."""
        super().__init__(store, actor=actor, observers=observers)
        self._verifier = verifier

    async def _before_pruning_sent(self) -> None:
        for finding in await self._verifier.before_prune(self._actor):
            warning = Warned(about=finding.about, problem=finding.problem, cure=finding.fix)
            self._observers.emit(warning)
