"""Watch the example through the periods of a month: its alerts, its logs and its sizes.

The month takes minutes, so the times that a real one has are shortened. The payment service's
outage, the order rate, and Postroom's leases, timeouts and backoffs are not.

- Sent messages are kept for 30 seconds, also in Kafka, and inbox ids for 60.
- A prune runs every 10 seconds, in batches of 100, and autovacuum every 15 seconds.
- The check for lost messages runs every 6 seconds.
- Prometheus scrapes every 2 seconds, with a timeout of 2.
- The durations in the alert rules are a tenth, and a sixtieth for the latency objective.

A server stays down until its alert has fired; `PostroomConsumerPaused` and the latency alerts may
fire meanwhile. A process does not restart or reconnect ten times as fast, so it may fire
`PostroomProcessDown`, `PostroomNoWorker` or `PostroomNoRelay` for under a minute. As shipped, they
wait at least that long. The deploys after the upgrade follow others within 90 seconds, so they
may fire `PostroomWorkerRestarts`. Busy cores can exceed the shortened timeout of a scrape, so
`PostroomProcessDown` may be pending for that target even in the calm.
"""

import re
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field

import psutil
import yaml

from tests.deployment import compose

ORDERS_PER_SECOND = 10
"""On two busy cores, a consumer with one handler works off a backlog at about twice this rate."""
SENT_RETENTION = 30
INBOX_RETENTION = 60
PRUNE_INTERVAL = 10
SCRAPE_INTERVAL = 2
ALERT_SPEEDUP = {"postroom": 10, "postroom-latency": 60}
"""For each group of rules; the latency objective's windows are hours long."""

RETENTION_VARIABLES = {
    "POSTROOM_RETENTION__SENT": f"{SENT_RETENTION}s",
    "POSTROOM_RETENTION__INBOX": f"{INBOX_RETENTION}s",
}
SITECUSTOMIZE = f"""\
import sys

if "run" in sys.orig_argv:
    from postroom.app import runner
    from postroom.checks.published import Desk  # where the last release has it too

    assert runner._HOUR == 3600
    runner._HOUR = {PRUNE_INTERVAL}
    assert Desk.prune_old.__kwdefaults__["limit"] == 1000
    Desk.prune_old.__kwdefaults__["limit"] = 100
    if watch := sys.modules.get("postroom.app.loss_watch"):
        runner.ROUND = watch.ROUND = watch.ROUND / 10
        watch._OVERDUE /= 10
"""
"""Shortens the intervals of prunes and of the check for losses, which have no setting."""

_DURATION = re.compile(r"\b(\d+)([mh])\b")
_WARNING = re.compile(r"level=(warning|error|critical)|warning:|Warning|Traceback|^(WARNING|ERROR)")
ABOUT_EXISTING_QUEUE = re.compile(r"queue '?reports")
"""A starting worker warns that it stands by, and that it cannot see that queue's settings."""
RESTART_ALERTS = ("NoRelay", "NoWorker", "ProcessDown")
"""Restarts and reconnects are not shortened, so these may fire; as shipped, they take longer."""
_RESTART_SECONDS = 60
_TIMEOUT = 240
_TABLES = """
    select relname, pg_total_relation_size(relid) from pg_stat_user_tables
    where relname like 'postroom%'
"""
ENGINE_VARIABLES = {"PGAPPNAME": "engine"}
"""Names the connections of the example's engines: psycopg reads this, and asyncpg does not."""
_CONNECTIONS = """
    select client_port, application_name = 'engine' from pg_stat_activity
    where usename = current_database()
"""


def shortened(rules_text):
    """Return the alert rules with their durations divided by `ALERT_SPEEDUP`."""
    rules = yaml.safe_load(rules_text)
    for group in rules["groups"]:
        speedup = ALERT_SPEEDUP[group["name"]]

        def divide(match, speedup=speedup):
            seconds = int(match[1]) * {"m": 60, "h": 3600}[match[2]]
            return f"{seconds // speedup}s"

        for rule in group["rules"]:
            for name in {"expr", "for"} & rule.keys():
                rule[name] = _DURATION.sub(divide, rule[name])
    return yaml.safe_dump(rules)


@dataclass
class Sizes:
    """The sizes of both databases together, and of Postroom's processes."""

    rows: dict[str, int] = field(default_factory=dict)
    table_bytes: int = 0
    connections: int = 0
    memory: dict[str, int] = field(default_factory=dict)
    descriptors: int = 0


@dataclass
class Period:
    name: str
    end: float
    orders: int
    fired: set[str]
    warnings: list[str]
    slowest_scrape: float
    sizes: Sizes


class Month:
    """Records each period; a wrong alert or warning is kept in `faults`, and the month goes on."""

    def __init__(self, deployment, prometheus, customers, payments):
        self.deployment = deployment
        self.prometheus = prometheus
        self.customers = customers
        self.payments = payments
        self.periods = []
        self.faults = []
        self._start = self._period_start = time.monotonic()
        self._log_offsets = {}

    def begin(self):
        """Wait until Prometheus has scraped every process."""
        jobs = self.deployment.prometheus_config()["scrape_configs"]
        targets = sum(len(job["static_configs"][0]["targets"]) for job in jobs)
        self.until(lambda: self.prometheus.value("sum(up)") == targets, "all targets are up")
        self._await_no_alert()
        self._forbid_warnings(self._end_period("start"))

    def calm(self, seconds):
        """Let time pass, in which no alert may even be pending, and nothing may warn."""
        self.sleep(seconds)
        if alerts := self._alerts_except_slow_scrapes():
            self.faults.append(f"alerts in a calm period: {sorted(alerts)}")
        self._forbid_warnings(self._end_period("calm"))

    def replace_replicas(self, *services):
        """Restart the first replica of each service, and then the second."""
        for replicas in zip(*map(self.deployment.of, services), strict=True):
            self.deployment.stop(replicas)
            self.deployment.start(replicas)

    def deploy(self, name):
        """Deploy everything, which must cause no warning, and no alert of the shipped rules."""
        self.deployment.run_jobs()
        # In groups, because two cores cannot start all services at once.
        self.replace_replicas("billing-worker", "shop-relay")
        self.replace_replicas("billing-monitor", "shop-monitor", "shop", "console")
        self.until(self.caught_up, f"the backlog of {name} is handled")
        self._await_no_alert()
        period = self._end_period(name)
        self._forbid_warnings(period)
        self._expect_alerts(period, [], also=RESTART_ALERTS)

    @contextmanager
    def incident(self, name, alerts, *, also=()):
        """Require `alerts` to fire and end, and allow `also`; yield a wait for their firing."""
        yield lambda: self.until(lambda: self._firing() >= set(alerts), f"{alerts} fire")
        self.until(self.caught_up, f"the backlog of {name} is handled")
        self._await_no_alert()
        self._expect_alerts(self._end_period(name), alerts, also=also)

    def caught_up(self):
        return self.customers.total - self.payments.total("/charges") < ORDERS_PER_SECOND

    def connections(self, process):
        """Return how many database connections a process has, as (Postroom's, its engine's)."""
        sockets = psutil.Process(process.popen.pid).net_connections("tcp")
        addresses = {(socket.laddr.port, socket.raddr.port) for socket in sockets if socket.raddr}
        counts = Counter()
        for database, server in self.deployment.databases.items():
            with self.deployment.connect(database) as connection:
                for client_port, is_engine in connection.execute(_CONNECTIONS):
                    counts[is_engine] += (client_port, server.port) in addresses
        return counts[False], counts[True]

    def sleep(self, seconds):
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() >= end, "time passes", timeout=seconds + 10)

    def until(self, holds, what, *, timeout=_TIMEOUT):
        deadline = time.monotonic() + timeout
        while not holds():
            self.deployment.check_running()
            assert time.monotonic() < deadline, f"timed out before {what}: {self._describe()}"
            time.sleep(0.5)

    def report(self):
        header = (
            f"{'second':>6}  {'period':<22} {'orders':>6} {'outbox':>6} {'inbox':>6} {'other':>6} "
            f"{'MiB':>5} {'conns':>5} {'RSS MiB':>7} {'files':>5} {'warnings':>8} "
            f"{'scrape s':>8}  alerts"
        )
        lines = [header]
        for period in self.periods:
            sizes = period.sizes
            outbox, inbox = sizes.rows["postroom_outbox"], sizes.rows["postroom_inbox"]
            other = sum(sizes.rows.values()) - outbox - inbox
            lines.append(
                f"{period.end:6.0f}  {period.name:<22} {period.orders:6} {outbox:6} {inbox:6} "
                f"{other:6} {sizes.table_bytes / 2**20:5.1f} {sizes.connections:5} "
                f"{sum(sizes.memory.values()) / 2**20:7.0f} {sizes.descriptors:5} "
                f"{len(period.warnings):8} {period.slowest_scrape:8.2f}  "
                f"{' '.join(sorted(period.fired))}"
            )
        return "\n".join(lines)

    def _describe(self):
        effects = {path: self.payments.total(path) for path in ("/charges", "/reports")}
        return f"{self.customers.total} orders, effects {effects}, alerts {sorted(self._firing())}"

    def _firing(self):
        return _names(self.prometheus.query('ALERTS{alertstate="firing"}'))

    def _await_no_alert(self):
        """Wait until two evaluations in a row have no alert."""
        recent = f"max_over_time(ALERTS[{2 * SCRAPE_INTERVAL}s])"
        self.until(lambda: not self.prometheus.query(recent), "all alerts end")

    def _alerts_of_period(self, labels):
        seconds = int(time.monotonic() - self._period_start)
        return _names(self.prometheus.query(f"max_over_time(ALERTS{labels}[{seconds}s])"))

    def _alerts_except_slow_scrapes(self):
        """Leave out a pending `ProcessDown` of a target whose scrape has timed out.

        The shortened interval is also the timeout, and busy cores can exceed it.
        """
        seconds = int(time.monotonic() - self._period_start)
        pending = 'ALERTS{alertname="PostroomProcessDown", alertstate="pending"}'
        slowest = f"max_over_time(scrape_duration_seconds[{seconds + 2 * SCRAPE_INTERVAL}s])"
        timed_out = f"{slowest} >= {SCRAPE_INTERVAL}"
        excused = f"max_over_time({pending}[{seconds}s]) and on (job, instance) {timed_out}"
        query = f"max_over_time(ALERTS[{seconds}s]) unless ({excused})"
        return _names(self.prometheus.query(query))

    def _slowest_scrape(self):
        seconds = int(time.monotonic() - self._period_start)
        return self.prometheus.value(f"max(max_over_time(scrape_duration_seconds[{seconds}s]))")

    def _end_period(self, name):
        self._check_restart_alerts()
        period = Period(
            name,
            end=time.monotonic() - self._start,
            orders=self.customers.total,
            fired=self._alerts_of_period('{alertstate="firing"}'),
            warnings=self._new_warnings(),
            slowest_scrape=self._slowest_scrape(),
            sizes=self._sizes(),
        )
        self.periods.append(period)
        self._period_start = time.monotonic()
        (self.deployment.logs / "report.txt").write_text(self.report() + "\n")
        return period

    def _expect_alerts(self, period, alerts, *, also):
        others = {alert.partition(":")[2] for alert in period.fired - set(alerts)}
        if not period.fired >= set(alerts) or not others <= set(also):
            self.faults.append(f"{period.name} fired {sorted(period.fired)}")

    def _check_restart_alerts(self):
        """Require that this period's restart alerts were too short for the shipped rules."""
        names = "|".join(f"Postroom{name}" for name in RESTART_ALERTS)
        seconds = int(time.monotonic() - self._period_start)
        # A rule's `for` counts from this time, which starts again after each interruption.
        active_since = f'ALERTS_FOR_STATE{{alertname=~"{names}"}}'
        longest = f"max_over_time((time() - {active_since})[{seconds}s:{SCRAPE_INTERVAL}s])"
        too_long = f"{longest} > {_RESTART_SECONDS}"
        if alerts := _names(self.prometheus.query(too_long)):
            self.faults.append(f"active for over {_RESTART_SECONDS} s: {sorted(alerts)}")

    def _forbid_warnings(self, period):
        warnings = period.warnings
        if period.name != "calm":
            warnings = [line for line in warnings if not ABOUT_EXISTING_QUEUE.search(line)]
        for line in warnings[:5]:
            self.faults.append(f"a warning before second {period.end:.0f} ({period.name}): {line}")

    def _new_warnings(self):
        warnings = []
        for path in sorted(self.deployment.logs.glob("*.log")):
            with path.open(errors="replace") as log:
                log.seek(self._log_offsets.get(path, 0))
                lines = log.read().splitlines()
                self._log_offsets[path] = log.tell()
            warnings += [f"{path.stem}: {line}" for line in lines if _WARNING.search(line)]
        return warnings

    def _sizes(self):
        sizes = Sizes()
        for database in compose.DATABASES:
            with self.deployment.connect(database) as connection:
                sizes.connections += connection.execute(_CONNECTIONS).rowcount
                for table, size in connection.execute(_TABLES).fetchall():
                    (rows,) = connection.execute(f"select count(*) from {table}").fetchone()  # noqa: S608
                    sizes.rows[table] = sizes.rows.get(table, 0) + rows
                    sizes.table_bytes += size
        for process in self.deployment.processes:
            running = psutil.Process(process.popen.pid)
            sizes.memory[process.log.stem] = running.memory_info().rss
            sizes.descriptors += running.num_fds()
        return sizes


def _names(series):
    """Return alerts as `OUTBOX:NAME`, without the prefix that all names have."""
    return {
        f"{labels.get('outbox', '')}:{labels['alertname'].removeprefix('Postroom')}"
        for labels, _ in series
    }
