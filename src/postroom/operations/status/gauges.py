"""Convert a status to the values of the gauges.

A process with many outboxes reports what they share once, without the label `outbox`. The
`consumer` of a tenant's group `billing@acme` is `billing`, and a route in a consumer's own database
is labelled `CONSUMER/ROUTE`. Configured routes and consumers always get their own series.

A message's age counts from its put, or from its `deliver_at` if that is later; a replay does not
reset it. The age of an inbox is also the running time of a slow handler that no worker lists. On
PostgreSQL and MySQL, a route's count of 10,000 or more scheduled messages is reused for one second
per thousand messages, and for five minutes at most; `postroom status` always counts them.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from postroom.message import State
from postroom.observe import metrics
from postroom.observe.metrics import Gauges, Labels, Metric, of_outbox
from postroom.operations.groups import consumer_of_group, queue_size
from postroom.operations.selection import live_relays
from postroom.operations.status.attempts import queue_waiting_since
from postroom.operations.status.model import (
    PENDING,
    BrokerStatus,
    ConsumerStatus,
    Overview,
    RouteStatus,
    Status,
)
from postroom.operations.status.problems import ProblemCode, StatusNotice
from postroom.store import RelayStatus, consumer_of

MAX_NAMES = 100
"""How many routes, and how many consumers, get series of their own without being configured."""
OTHER = "_other"

_NO_ROWS: Mapping[State, int] = dict.fromkeys(State, 0)


def database_down(outbox: str | None) -> Gauges:
    """Return the only known gauge: a zero backlog would resolve alerts falsely."""
    return {metrics.DATABASE_UP: {of_outbox(("",), outbox): 0}}


def gauges_of(
    status: Status | Overview,
    *,
    routes: Collection[str],
    consumers: Collection[str],
    outbox: str | None = None,
) -> Gauges:
    """Return the gauges; the named routes and consumers are never merged into `OTHER`."""
    root = status if isinstance(status, Status) else status.shared
    values = _Values(root, routes, consumers, outbox)
    _add_consumers(values, root)
    for broker in root.brokers:
        values.add(metrics.BROKER_UP, (broker.name,), broker.error is None)
    if isinstance(status, Status):
        _add_outbox(values, status, routes)
        _add_problems(values, status)
        return dict(values.gauges)
    _add_problems(values, root)
    for _ in status.discovery:
        values.add_problem(ProblemCode.DISCOVERY_FAILED)
    for name, tenant in status.outboxes.items():
        own = database_down(name)
        if isinstance(tenant, Status):
            own = gauges_of(tenant, routes=routes, consumers=consumers, outbox=name)
        for metric in own.keys() - {metrics.BROKER_UP}:  # the brokers are shared
            values.gauges[metric].update(own[metric])
    return dict(values.gauges)


def _add_outbox(values: _Values, status: Status, routes: Collection[str]) -> None:
    values.add(metrics.DATABASE_UP, ("",), 1)
    with_rows = {one.name: one for one in status.routes}
    served = (route for relay in status.relays if relay.alive for route in relay.routes)
    for name in sorted({*routes, *with_rows, *served}):
        empty = RouteStatus(name=name, counts=_NO_ROWS, oldest_at=None, errors=())
        values.add_route(with_rows.get(name, empty), status.relays)
    if (connector := status.replication) is not None:
        values.add(metrics.CONNECTOR_UP, (), connector.problem is None)
        if connector.lag_bytes is not None:
            values.add(metrics.CONNECTOR_LAG, (), connector.lag_bytes)


def _add_consumers(values: _Values, status: Status) -> None:
    for consumer in status.consumers:
        values.add_consumer(consumer)
    for name, outbox in status.consumer_outboxes.items():
        for route in outbox.routes:
            values.add_route(route, outbox.relays, f"{name}/")
    for name, error in status.consumer_databases.items():
        values.add(metrics.DATABASE_UP, (name,), error is None)
    for broker in status.brokers:
        values.add_queues(broker)


def _add_problems(values: _Values, status: Status) -> None:
    for finding in status.findings:
        route, consumer = finding.route, finding.consumer
        if route and (inbox := consumer_of(route)) is not None:
            route, consumer = None, inbox
        elif route and consumer:  # a route in the consumer's own database
            route, consumer = f"{consumer}/{route}", None
        values.add_problem(finding.code, route, consumer, finding.task)
    for notice in status.warnings:
        if isinstance(notice, StatusNotice):
            values.add_problem(notice.code, consumer=notice.consumer)


class _Names:
    """Bounds the label values that come from the database or a broker."""

    def __init__(self, configured: Collection[str]) -> None:
        self._known = set(configured)
        self._limit = len(self._known) + MAX_NAMES

    def __call__(self, name: str) -> str:
        if len(self._known) < self._limit:
            self._known.add(name)
        return name if name in self._known else OTHER


class _Values:
    """Collects the values; under the same labels, counts add up and the longest wait is kept."""

    def __init__(
        self,
        status: Status,
        routes: Collection[str],
        consumers: Collection[str],
        outbox: str | None,
    ) -> None:
        self._outbox = outbox
        self.gauges: dict[Metric, dict[Labels, float]] = defaultdict(dict)
        self._status = status
        self._route, self._consumer = _Names(routes), _Names(consumers)
        self._task = _Names(())

    def add(self, metric: Metric, labels: Labels, value: float) -> None:
        labels = of_outbox(labels, self._outbox)
        self.gauges[metric][labels] = self.gauges[metric].get(labels, 0) + value

    def add_problem(
        self,
        code: ProblemCode,
        route: str | None = None,
        consumer: str | None = None,
        task: str = "",
    ) -> None:
        route = self._route(route) if route else ""
        consumer = self._consumer(consumer) if consumer else ""
        task = self._task(task) if task else ""
        self.add(metrics.PROBLEMS, (code.value, route, consumer, task), 1)

    def add_route(
        self, route: RouteStatus, relays: Sequence[RelayStatus], prefix: str = ""
    ) -> None:
        name = self._route(prefix + route.name)
        relays = live_relays(relays, route.name)
        paused = any(route.name in one.paused_routes for one in relays)
        for state in PENDING:
            self.add(metrics.OUTBOX_MESSAGES, (name, state.value), route.counts[state])
        self._age(metrics.OUTBOX_AGE, (name,), route.oldest_at)
        self._dead((name, "", ""), route.counts[State.DEAD], route.dead_since)
        self.add(metrics.HELD_KEYS, (name, ""), route.blocked_keys)
        for parked in route.parked[:1]:
            self.add(metrics.BLOCKING_DEAD_LETTER, (name, "", parked.message_id), 1)
        self.add(metrics.RELAYS, (name,), len(relays))
        self.add(metrics.ROUTE_PAUSED, (name,), paused)
        self.add(metrics.OPERATOR_PAUSED, (name, ""), route.operator_pause is not None)

    def add_consumer(self, consumer: ConsumerStatus) -> None:
        name = self._consumer(consumer.name)
        for state in PENDING:
            self.add(metrics.INBOX_MESSAGES, (name, state.value), consumer.counts[state])
        self._age(metrics.INBOX_AGE, (name,), consumer.oldest_at)
        self._dead(("", name, ""), consumer.counts[State.DEAD], consumer.dead_since)
        self.add(metrics.HELD_KEYS, ("", name), consumer.blocked_keys)
        for parked in consumer.parked[:1]:
            self.add(metrics.BLOCKING_DEAD_LETTER, ("", name, parked.message_id), 1)
        self.add(metrics.CONSUMER_PAUSED, (name,), consumer.paused)
        self.add(metrics.OPERATOR_PAUSED, ("", name), consumer.operator_pause is not None)

    def add_queues(self, broker: BrokerStatus) -> None:
        with_dead = {queue.group for queue in broker.queues or () if queue.dead}
        with_lag = {queue.group for queue in broker.queues or () if queue_size(queue)}
        for queue in broker.queues or ():
            if not queue.group:
                continue
            labels = self._group(queue.group), broker.name
            self.add(metrics.CONSUMER_LAG, labels, queue_size(queue))
            since = queue_waiting_since(queue, self._status, self._outbox)
            if since is not None or queue.group not in with_lag:
                self._age(metrics.CONSUMER_LAG_AGE, labels, since)
            if queue.dead or queue.group not in with_dead:  # or an unknown age would read as 0
                self._dead(("", *labels), queue.dead, broker.dead_since.get(queue.group))

    def _group(self, group: str) -> str:
        return self._consumer(consumer_of_group(self._outbox, group))

    def _dead(self, labels: Labels, count: int, since: datetime | None) -> None:
        self.add(metrics.DEAD_LETTERS, labels, count)
        if since is not None or not count:
            self._age(metrics.DEAD_LETTERS_AGE, labels, since)

    def _age(self, metric: Metric, labels: Labels, since: datetime | None) -> None:
        labels = of_outbox(labels, self._outbox)
        age = 0.0 if since is None else (self._status.at - since).total_seconds()
        self.gauges[metric][labels] = max(self.gauges[metric].get(labels, 0.0), age)
