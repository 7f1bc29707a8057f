"""A drill for each incident of the runbook, in its order; `-rP` prints the seconds to each finding.

A drill provokes the incident on real processes, and checks that `status`, the console and the alert
report it. It then follows the advice, and checks that the reports end and the ledger is right.
"""

import re
import signal
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import pytest

from postroom.operations.status.problems import ProblemCode
from tests.drills import actions as do
from tests.drills.advice import by_hand, from_output, printed, printed_sql, runbook, section
from tests.drills.system import Setup, System
from tests.observe.prometheus import ALERTS


@dataclass(frozen=True, slots=True)
class Drill:
    alert: str
    name: str
    incident: Sequence[Callable]
    remedy: Sequence[Callable]
    codes: Sequence[str] = ()
    finding: str | None = None
    """A pattern for what `status` and the console say; None if only the alert can know."""
    setup: Setup = field(default_factory=Setup)
    before: Sequence[Callable] = ()
    """Steps that precede the incident, and do not count towards the seconds to the finding."""
    outlasts: str = ""
    """The runbook's words, if it says that the alert stays after the remedy."""
    simulated: str = ""
    """What differs from the real incident."""
    is_quick: bool = False
    """Whether it runs in `make check`; each takes over ten seconds, because of Prometheus."""


APART = ("relay", "consume")
DEBEZIUM = Setup(
    database="own postgresql", broker="kafka", route={"external": True}, processes=("connector",)
)
NO_DEBEZIUM = "pg_recvlogical reads the real slot and publication, and the ledger is what it reads"
TENANTS = Setup(tenants=("shop", "other"), scraped=("monitor", "run"))
SCRAPED_WORKER = Setup(scraped=("monitor", "run"))
MESSAGE_ID = from_output(r"\b[0-9a-f]{8}-[0-9a-f-]{27}\b")
REPLAYING = "failures.md#replaying-dead-letters"
AFTER_FAILOVER = "failover.md#what-to-run-afterwards"
SENT_WITHOUT_CONSUMER = [do.stop("consume"), do.put(), do.all_sent]
PAUSE_FOR_REPAIR = runbook("pause", via="#lost-messages")
REPAIR_LOST_MESSAGES = [
    by_hand(
        "log `operator-paused`", do.log_shows("consume", "operator-paused"), via="#lost-messages"
    ),
    do.put(),
    runbook("reconcile .* --repair", via="#lost-messages"),
    runbook("resume", via="#lost-messages"),
    by_hand("When billing has caught up", do.caught_up, via="#lost-messages"),
    runbook(r"reconcile \S+$", via="#lost-messages", shows="none missing"),
]
REPAIR_GAP = [printed("reconcile .*--repair"), printed("reconcile .*--clear-gaps")]
SENT_COUNTED = do.metric("postroom_commit_to_sent_seconds_count > 0")
TIMELY_TRAFFIC = do.put(rounds=60)

DRILLS = [
    Drill(
        "PostroomDeadLetters",
        "handler fails permanently",
        incident=[do.fault("declined", "a"), do.put()],
        codes=["dead_letters"],
        finding="consumer billing: 1 dead",
        remedy=[
            printed("dead list", shows="Declined"),
            runbook("dead groups", shows="the card was declined"),
            by_hand("fix it", do.fix),
            runbook(
                "dead replay .*--canary", via=REPLAYING, **{"9b8ffb14": from_output(r"\b\w{8}\b")}
            ),
        ],
        is_quick=True,
    ),
    Drill(
        "PostroomDeadLetters",
        "task fails permanently",
        setup=Setup(tasks=("ship",)),
        incident=[do.fault("declined", "a"), do.put()],
        codes=["dead_letters"],
        finding="consumer tasks: 1 dead",
        remedy=[by_hand("fix it", do.fix), runbook("dead replay --type ship$")],
    ),
    Drill(
        "PostroomMessageTooOld",
        "held behind an oversized message",
        setup=Setup(
            settings={"health.max_age": "3s"},
            broker_options="?max_message_bytes=2000",
            route={"on_dead": "park"},
        ),
        incident=[do.put("a", rounds=1, note="x" * 3000), do.put()],
        codes=["message_too_old"],
        finding="route default: the oldest unsent message has waited",
        remedy=[
            runbook("held list", shows="dead"),
            runbook("held release", KEY="a"),
            do.give_up("a", 2),
            do.command("dead discard --route default --all"),
        ],
    ),
    Drill(
        "PostroomNoRelay",
        "relay is killed",
        setup=Setup(processes=APART),
        incident=[do.kill("relay"), do.put()],
        codes=["no_relay"],
        finding="6 unsent and no relay alive",
        remedy=[printed("relay")],
    ),
    Drill(
        "PostroomBrokerDown",
        "broker stops",
        setup=Setup(broker="own redis", scraped=("monitor", "run")),
        incident=[do.stop_broker, do.put()],
        codes=["broker_down", "route_paused"],
        finding="route default: paused by an outage, because its broker cannot be reached",
        remedy=[
            by_hand("a relay's `/ready` shows", do.page_shows("run", "/ready", "route default")),
            by_hand("Restore the broker", do.start_broker),
            runbook("status --watch", shows="no problems found"),
        ],
    ),
    Drill(
        "PostroomConnectorDown",
        "connector is killed",
        setup=DEBEZIUM,
        incident=[do.kill("connector"), do.put()],
        codes=["connector_down"],
        finding="no connector reads the replication slot",
        remedy=[
            runbook("doctor", exit_code=1, shows="start the connector"),
            by_hand("restart the connector", do.start("connector")),
            runbook("debezium --wait"),
        ],
        simulated=NO_DEBEZIUM,
    ),
    Drill(
        "PostroomConsumerBehind",
        "on-demand consumer does not start",
        setup=Setup(
            processes=APART, settings={"health.max_queue_age": "3s", "health.on_demand": "true"}
        ),
        incident=[do.stop("consume"), do.put()],
        codes=["consumer_behind"],
        finding="group billing: the oldest message .*has waited",
        remedy=[by_hand("If the consumer is not running, start it", do.start("consume"))],
    ),
    Drill(
        "PostroomNoWorker",
        "consumer is stopped",
        setup=Setup(processes=APART),
        incident=[do.stop("consume"), do.put()],
        codes=["no_worker"],
        finding="group billing: 6 messages and no consumer is alive",
        remedy=[by_hand("Start `postroom run`", do.start("consume"))],
    ),
    Drill(
        "PostroomNoWorker",
        "worker is killed",
        incident=[do.kill("run"), do.put()],
        codes=["no_worker"],
        finding="consumer billing has no worker, and one did not stop cleanly",
        remedy=[runbook("run")],
    ),
    Drill(
        "PostroomTickLate",
        "worker is stopped",
        setup=Setup(tasks=("close_day",)),
        before=[do.ticks],
        incident=[do.stop("run")],
        codes=["tick_late"],
        finding="periodic task close_day: its tick is .* late",
        remedy=[
            printed("run"),
            do.ticks,
            runbook("audit", shows="close_day"),
            runbook("trigger", TASK="close_day"),
            do.ticks,
        ],
    ),
    Drill(
        "PostroomScheduleUnrecorded",
        "workers have older code",
        setup=Setup(tasks=("ship",)),
        incident=[do.deploy("monitor", "console", tasks=("ship", "close_day"))],
        codes=["schedule_unrecorded"],
        finding="no worker has recorded the schedule of close_day",
        remedy=[by_hand("finish the deploy", do.deploy("run")), do.ticks],
    ),
    Drill(
        "PostroomHandlerFailing",
        "handler keeps failing",
        incident=[do.fault("failing", "a"), do.put()],
        codes=["handler_failing"],
        finding="consumer billing: messages wait, because .*no tax rate",
        remedy=[
            runbook("find --state waiting", shows="no tax rate"),
            by_hand("Fix the cause", do.fix),
            printed("retry --from"),
        ],
    ),
    Drill(
        "PostroomHandlerSlow",
        "handler hangs",
        setup=Setup(database="postgresql", settings={"health.max_queue_age": "5s"}),
        incident=[do.fault("hang", "a"), do.put(rounds=1)],
        codes=["handler_slow"],
        finding="consumer billing: a handler has been running for",
        remedy=[
            printed("cancel"),
            by_hand("whole process exits", do.exits("run", 75)),
            by_hand("something restarts the process", do.fix, do.start("run")),
            by_hand("makes the message a dead letter", do.status_shows("1 dead")),
            runbook("dead list --key", via=REPLAYING, **{"order-42": "a"}),
            runbook("dead replay ID", via=REPLAYING, ID=MESSAGE_ID),
        ],
    ),
    Drill(
        "PostroomConsumerStalled",
        "every handler hangs",
        setup=Setup(database="postgresql"),
        incident=[do.fault("hang"), do.put()],
        codes=["consumer_stalled"],
        finding="billing is stalled: nothing has been handled for .* restart the worker",
        remedy=[by_hand("restart the worker", do.stop("run"), do.fix, do.start("run"))],
    ),
    Drill(
        "PostroomConsumerStalled",
        "migration holds a lock",
        setup=Setup(database="postgresql"),
        incident=[do.begin_migration, do.put()],
        codes=["consumer_stalled"],
        finding=r"billing is stalled: .* held by session \d+ \(application alembic",
        remedy=[by_hand("end it with the printed SQL", printed_sql)],
    ),
    Drill(
        "PostroomConsumerStalled",
        "prepared transaction holds a lock",
        setup=Setup(database="own postgresql"),
        incident=[do.prepare_transaction, do.put()],
        codes=["consumer_stalled"],
        finding="billing is stalled: .* held by the prepared transaction 'payment'",
        remedy=[by_hand("to its transaction manager", do.sql("commit prepared 'payment'"))],
    ),
    Drill(
        "PostroomConsumerStalled",
        "one message keeps pausing",
        incident=[
            do.fault("unavailable", "a"),
            do.put("a", rounds=1),
            do.status_shows("is stalled"),
            do.put("bc"),
        ],
        codes=["consumer_stalled"],
        finding=r"billing is stalled: message \S+ has paused it \d+ times.* cancel --from",
        remedy=[
            printed("cancel"),
            do.status_shows("1 dead"),
            by_hand("Restore what its error names", do.fix),
            runbook("dead list --key", via=REPLAYING, **{"order-42": "a"}),
            runbook("dead replay ID", via=REPLAYING, ID=MESSAGE_ID),
        ],
    ),
    Drill(
        "PostroomConsumerPaused",
        "service of the handler is down",
        incident=[do.fault("unavailable"), do.put()],
        codes=["consumer_paused"],
        finding="consumer billing: paused by an outage, because .*the payment service is down",
        remedy=[by_hand("Restore what the error names", do.fix)],
    ),
    Drill(
        "PostroomConsumerPaused",
        "disk under one table is full",
        setup=Setup(database="postgresql"),
        incident=[do.fill_disk_of_ledger, do.put()],
        codes=["consumer_paused"],
        finding="consumer billing: paused by an outage, because the disk of the database is full",
        remedy=[by_hand("Restore what the error names", do.sql("drop trigger no_space on ledger"))],
        simulated="a trigger raises the error of a full disk",
    ),
    Drill(
        "PostroomMessagesRefused",
        "stream is full",
        setup=Setup(broker="own nats"),
        incident=[do.limit_stream(6), do.put()],
        codes=["messages_refused"],
        finding="route default: messages wait.*, because .*maximum messages",
        remedy=[
            runbook("pause --route", NAME="default"),
            by_hand("Fix it", do.limit_stream(-1)),
            runbook("retry --route", NAME="default"),
            runbook("resume --route", NAME="default"),
        ],
    ),
    Drill(
        "PostroomMessagesRefused",
        "relay has another prefix",
        setup=Setup(broker="own redis", processes=APART),
        incident=[do.restart_relay_with("?prefix=other"), do.put()],
        codes=["messages_refused"],
        finding="route default: messages wait.*create nothing yet.* the relay's broker URL",
        remedy=[
            runbook("topology$", via="#postroomnosubscription", shows="all resources exist"),
            by_hand(
                "correct the relay's URL", do.restart_relay_with(""), via="#postroomnosubscription"
            ),
            printed("retry --route"),
        ],
    ),
    Drill(
        "PostroomNoSubscription",
        "queue is deleted",
        setup=Setup(broker="rabbitmq", processes=APART),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.delete_queue, do.start("consume")],
        codes=["no_subscription"],
        finding="group billing: .*queue",
        remedy=[
            do.log_shows("consume", "if it was deleted.* pause the consumer"),
            do.refused("topology --apply", "6 sent messages did not take effect"),
            by_hand("pause the consumer before you create the queue", PAUSE_FOR_REPAIR),
            REPAIR_LOST_MESSAGES[0],
            runbook("topology --apply"),
            do.refused("resume billing", "has lost at least 6 messages"),
            *REPAIR_LOST_MESSAGES[1:],
        ],
    ),
    Drill(
        "PostroomNoSubscription",
        "empty queue is deleted",
        setup=Setup(broker="rabbitmq", processes=APART),
        before=[do.put(), do.caught_up, do.stop("consume")],
        incident=[do.delete_queue, do.start("consume")],
        codes=["no_subscription"],
        finding="group billing: .*queue",
        remedy=[runbook("topology --apply")],
    ),
    Drill(
        "PostroomMissingMessages",
        "queue is purged",
        setup=Setup(broker="rabbitmq", processes=APART, arguments={"monitor": "--reconcile 2s"}),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.purge_queue, do.start("consume")],
        remedy=[
            do.page_shows("monitor", "/health", "6 .*messages"),
            PAUSE_FOR_REPAIR,
            *REPAIR_LOST_MESSAGES,
        ],
    ),
    Drill(
        "PostroomFailover",
        "standby lacks the last effects",
        setup=Setup(database="own postgresql", processes=APART, consumer={"on_failover": "pause"}),
        before=[*SENT_WITHOUT_CONSUMER, do.detach_standby, do.start("consume"), do.caught_up],
        incident=[do.fail_over, do.put()],
        codes=["server_changed"],
        finding="server has changed",
        remedy=[
            do.status_shows("paused by on_failover"),
            by_hand("until the outbox has no backlog", do.all_sent, via=AFTER_FAILOVER),
            runbook("reconcile .* --repair", via=AFTER_FAILOVER),
            runbook("resume", via=AFTER_FAILOVER),
            by_hand("when the queues are empty", do.caught_up, via=AFTER_FAILOVER),
            runbook(r"reconcile \S+$", via=AFTER_FAILOVER, shows="none missing"),
        ],
        outlasts="the alert fires for a day",
    ),
    Drill(
        "PostroomMessagesLost",
        "unread stream is trimmed",
        setup=Setup(broker="own redis", processes=APART),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.trim_stream],
        codes=["messages_lost"],
        finding="group billing: the broker deleted 6 unread messages of order-placed",
        remedy=[by_hand("start or speed up the consumer", do.start("consume")), *REPAIR_GAP],
    ),
    Drill(
        "PostroomPossibleGap",
        "stream with delete_acked is trimmed",
        setup=Setup(broker="own redis", broker_options="?delete_acked=true", processes=APART),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.trim_stream],
        codes=["possible_gap"],
        finding="group billing: the broker deleted 6 messages beyond its position",
        remedy=[
            do.start("consume"),
            runbook("reconcile", exit_code=1, shows="6 missing"),
            *REPAIR_GAP,
        ],
    ),
    Drill(
        "PostroomDatabaseUnsafe",
        "sequence is below its rows",
        setup=Setup(database="postgresql"),
        before=[do.set_sequence(1000), do.put(), do.caught_up, do.stop("run")],
        incident=[do.set_sequence(100), do.put(), do.start("run")],
        codes=["database_unsafe"],
        finding="store: .*sequence",
        remedy=[runbook("doctor", exit_code=1, shows="init"), runbook("init")],
        simulated="setval lowers the sequence, in place of an upgrade by logical replication",
    ),
    Drill(
        "PostroomReplicationLag",
        "connector hangs",
        setup=DEBEZIUM,
        incident=[do.send("connector", signal.SIGSTOP), do.write_a_gibibyte_of_log, do.put()],
        codes=["replication_lag"],
        finding=r"the connector is 1\.\d GiB of write-ahead log behind",
        remedy=[
            by_hand("restart the connector", do.kill("connector"), do.start("connector")),
            runbook("debezium --wait"),
        ],
        simulated=f"{NO_DEBEZIUM}; the log consists of nearly empty segments",
    ),
    Drill(
        "PostroomOperatorPaused",
        "consumer is left paused",
        incident=[do.command("pause billing --reason 'new tax rates'"), do.put()],
        codes=["operator_paused"],
        finding="consumer billing: paused by .*new tax rates",
        remedy=[printed("resume")],
    ),
    Drill(
        "PostroomPauseIgnored",
        "consumer is frozen",
        setup=Setup(broker="rabbitmq", broker_options="?heartbeat=10m", processes=APART),
        incident=[
            do.send("consume", signal.SIGSTOP),
            do.command("pause billing"),
            do.sql("update postroom_lane set epoch = epoch - 60000000 where route like '%pause:%'"),
            do.put(),
        ],
        codes=["pause_ignored"],
        finding="group billing: a process is still subscribed",
        simulated="the pause is dated a minute back",
        remedy=[
            by_hand("stop the process", do.kill("consume")),
            do.start("consume"),
            do.metric('absent(ALERTS{alertname="PostroomPauseIgnored"})'),
            printed("resume"),
        ],
    ),
    Drill(
        "PostroomDiscoveryFailed",
        "function raises",
        setup=TENANTS,
        incident=[do.list_tenants(None), do.put()],
        codes=["discovery_failed"],
        finding="'NoneType' object is not iterable",
        remedy=[by_hand("Fix the function", do.list_tenants(TENANTS.tenants))],
    ),
    Drill(
        "PostroomOutboxAbandoned",
        "outbox is removed with unsent messages",
        setup=TENANTS,
        before=[
            do.command("--outbox shop pause --route default"),
            do.log_shows("run", "paused"),
            do.put(),
        ],
        incident=[do.list_tenants(["other"])],
        codes=["outbox_abandoned"],
        remedy=[
            by_hand("read `/health`", do.page_shows("run", "/health", "outbox shop: .*removed")),
            by_hand("add the outbox", do.list_tenants(TENANTS.tenants)),
            do.command("--outbox shop resume --route default"),
        ],
    ),
    Drill(
        "PostroomWorkerRestarts",
        "one message crashes the workers",
        setup=Setup(
            database="postgresql", scraped=("monitor", "run"), arguments={"run": "--workers 2"}
        ),
        incident=[do.fault("crash", "a"), do.put("a")],
        codes=["worker_restarts"],
        remedy=[
            by_hand("Read the log", do.log_shows("run", "code.1")),
            by_hand("ends as a dead letter", do.status_shows("1 dead")),
            runbook("dead groups", shows="1 dead message"),
            do.fix,
            do.command("dead replay --from billing"),
        ],
        outlasts="the alert stays for up to 15 minutes",
    ),
    Drill(
        "PostroomProcessDown",
        "scraped process stops",
        setup=SCRAPED_WORKER,
        incident=[do.stop("run")],
        remedy=[by_hand("Start the process", do.start("run"))],
    ),
    Drill(
        "PostroomNotMonitored",
        "database stops",
        setup=Setup(database="own postgresql", processes=APART),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.stop_database, do.start("consume")],
        codes=["database_down"],
        finding="(?i)connect.*(failed|refused)",
        remedy=[
            by_hand("`/health`", do.page_shows("monitor", "/health", "cannot read the database")),
            runbook("doctor", exit_code=1, shows="(?i)connect"),
            by_hand("bring the database back", do.start_database),
        ],
    ),
    Drill(
        "PostroomNotMonitored",
        "migration locks the inbox",
        setup=Setup(database="postgresql"),
        incident=[do.lock_inbox, do.put()],
        codes=["database_down"],
        finding=r"held by session \d+ \(application alembic",
        remedy=[by_hand("the session that locks Postroom's tables", printed_sql)],
    ),
    Drill(
        "PostroomNotMonitored",
        "database is read-only",
        setup=Setup(database="own postgresql", processes=APART),
        before=SENT_WITHOUT_CONSUMER,
        incident=[do.set_read_only("on"), do.start("consume")],
        codes=["database_down"],
        finding="read-only",
        remedy=[by_hand("allow writes again", do.set_read_only("off"))],
    ),
    Drill(
        "PostroomNotMonitored",
        "only target stops",
        incident=[do.stop("monitor")],
        remedy=[runbook("monitor")],
    ),
    Drill(
        "PostroomLatencyFastBurn",
        "backlog after an outage",
        setup=Setup(broker="own redis", scraped=("monitor", "run")),
        before=[SENT_COUNTED],
        incident=[
            do.stop_broker,
            do.put(),
            do.metric("postroom_outbox_oldest_age_seconds > 5"),
            do.start_broker,
        ],
        remedy=[runbook("status --watch", shows="no problems found"), TIMELY_TRAFFIC],
    ),
    Drill(
        "PostroomLatencySlowBurn",
        "producer commits long after its put",
        setup=Setup(database="postgresql", scraped=("monitor", "run")),
        before=[SENT_COUNTED],
        incident=[do.fault("long_transaction"), do.put()],
        remedy=[
            by_hand("Move the put to the end", do.fix, via="#postroomlatencyfastburn"),
            TIMELY_TRAFFIC,
        ],
    ),
]


def test_each_problem_code_and_each_alert_has_a_drill():
    alerts = list(dict.fromkeys(drill.alert for drill in DRILLS))

    assert {code for drill in DRILLS for code in drill.codes} == set(ProblemCode)
    assert alerts == re.findall(r"alert: (\w+)", ALERTS)
    assert [drill.name for drill in DRILLS if not (drill.incident and drill.remedy)] == []
    assert [drill.name for drill in DRILLS if drill.outlasts not in section(drill.alert)] == []


def case_of(drill):
    marks = [pytest.mark.slow] + ([] if drill.is_quick else [pytest.mark.soak])
    if (drill.setup.database, drill.setup.broker) != ("sqlite", "sqlite"):
        marks.append(pytest.mark.server)
    name = f"{drill.alert.removeprefix('Postroom')}-{drill.name.replace(' ', '_')}"
    return pytest.param(drill, id=name, marks=marks)


def series_of(code):
    """Without its database, an outbox has no other gauge."""
    if code == "database_down":
        return f'postroom_database_up == 0 or postroom_problems{{code="{code}"}}'
    return f'postroom_problems{{code="{code}"}}'


def wait_for_reports(system, drill):
    """Wait until the alert, `status` and the console report the incident; return when all did."""
    prometheus = system.prometheus
    system.until(lambda: drill.alert in prometheus.alerts(), drill.alert)
    for code in drill.codes:
        do.metric(series_of(code))(system)
    reported_at = time.monotonic()
    if drill.finding is not None:
        while not re.search(drill.finding, output := system.status()):
            do.status_shows(drill.finding)(system)
            reported_at = time.monotonic()
        system.finding = output
        do.console_shows(drill.finding)(system)
    return reported_at


def wait_for_recovery(system, drill):
    """Wait until nothing is reported, except what the runbook says will stay."""
    prometheus, stays = system.prometheus, bool(drill.outlasts)
    finding = drill.finding if stays else None

    def has_recovered():
        codes = {labels["code"] for labels, _ in prometheus.query("postroom_problems")}
        return (
            prometheus.value("min(postroom_database_up)")
            and codes == set(drill.codes if stays else ())
            and (drill.alert in prometheus.alerts()) == stays
        )

    system.until(has_recovered, "the end of the alerts")
    do.status_shows(finding or "no problems found")(system)
    # Without a named consumer, Kafka lists no backlog.
    recovered = "partly checked" if drill.setup is DEBEZIUM else "no problems found"
    do.console_shows(finding or recovered)(system)
    if finding:
        system.run("status --check")


@pytest.mark.timeout(400)
@pytest.mark.parametrize("drill", list(map(case_of, DRILLS)))
def test_drill(drill, tmp_path):
    with System(drill.setup, tmp_path, drill.alert) as system:
        system.open()
        for step in drill.before:
            step(system)

        began_at = time.monotonic()
        for step in drill.incident:
            step(system)
        seconds = wait_for_reports(system, drill) - began_at
        sys.stdout.write(f"{drill.alert}, {drill.name}: reported after {seconds:.0f} s\n")

        for step in drill.remedy:
            step(system)
        system.put(rounds=1)
        system.wait_for_ledger()
        wait_for_recovery(system, drill)

        assert system.ledger() == system.expected
