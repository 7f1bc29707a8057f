"""An ordinary month of examples/two_services, with two of every process.

The logs and the table of sizes stay in build/month/.

Twenty customers each place an order every second. The month adds the consumer `reports` to billing,
which calls the payment service in its handler. On RabbitMQ it reads an existing quorum queue with
the default delivery limit, so a pause that subscribed anew would lose its messages. In the calm
between the periods, no alert may be pending and no process may log a warning. At the end:

- Every order has one invoice and one charge. No report or row of the moved handler is missing or
  repeated, and all are in their customer's order.
- The outboxes have at most 1.2 times the rows of their retention, and the inboxes 1.5 times. Their
  files grow by under a tenth in the last calm.
- File descriptors, memory and connections are at most those after the longest outage, with a margin
  of a tenth. After the last order, each process returns to its idle connections.
- `status --check` and `doctor` pass for both services, and every process stops cleanly.
"""

import os
import re
import shutil
from collections import defaultdict
from contextlib import ExitStack

import pytest

from postroom.lab.servers import kafka, rabbitmq
from postroom.lab.servers.postgresql import free_port
from postroom.stores.ddl import LATEST
from tests.compat.recordings import LAST_RELEASE
from tests.deployment import compose
from tests.deployment.deployment import Deployment
from tests.deployment.ledger import NET_CENTS, Customers, PaymentService
from tests.deployment.month import (
    ABOUT_EXISTING_QUEUE,
    ENGINE_VARIABLES,
    INBOX_RETENTION,
    ORDERS_PER_SECOND,
    PRUNE_INTERVAL,
    RESTART_ALERTS,
    RETENTION_VARIABLES,
    SCRAPE_INTERVAL,
    SENT_RETENTION,
    SITECUSTOMIZE,
    Month,
    shortened,
)
from tests.observe import prometheus
from tests.support.releases import unpack_source
from tests.support.servers import missing

pytestmark = [pytest.mark.soak, pytest.mark.month, pytest.mark.timeout(1500)]

CALM = 10
PAYMENTS_OUTAGE = 180
CONSEQUENCES = ("ConsumerPaused", "LatencyFastBurn", "LatencySlowBurn", *RESTART_ALERTS)
"""Further alerts that may fire while a server is down."""
FREQUENT_DEPLOYS = ("WorkerRestarts", *RESTART_ALERTS)
"""The month's deploys are so close together that three fit that alert's shortened window."""

IDLE_CONNECTIONS = {
    "shop": (0, 5),
    "shop-relay": (2, 0),
    "billing-worker": (2, 1),
    "shop-monitor": (1, 0),
    "billing-monitor": (1, 0),
    "console": (2, 0),
}
"""For each service: Postroom's own connections, and the most that stay in the engine's pool."""

REPORTED_CUSTOMERS = ["customer-1", "customer-2"]
SHOP_ADDITION = f"""
            if order.customer in {REPORTED_CUSTOMERS}:
                body = dict(order_id=order_id, customer=order.customer, cents=order.net_cents)
                postroom.put(session, body, type="shop.report-due", key="report-" + order.customer)
"""
BILLING_ADDITION = """
from postroom import Source

existing = {"source": Source(queue="reports")} if "amqp:" in os.environ["BROKER_URL"] else {}
reports = postroom.consumer("reports", errors={httpx.TransportError: "pause"}, **existing)


@reports.on("shop.report-due", into=dict)
def report(body, context):
    headers = {"Idempotency-Key": context.idempotency_key("report")}
    payments.post("/reports", json=body, headers=headers).raise_for_status()
    context.put(body, type="billing.receipt-due")


@postroom.consumer("receipts").on("billing.receipt-due", into=dict)
def send_receipt(body, context):
    from sqlalchemy import text

    context.connection.execute(text("insert into receipts values (:order_id)"), body)
"""
COUNTING_HANDLER = """

@{consumer}.on("shop.report-due", into=dict)
def count_order(body, context):
    from sqlalchemy import text

    insert = "insert into counted (customer, order_id) values (:customer, :order_id)"
    context.connection.execute(text(insert), body)
"""
COUNTING_IN_INVOICES = COUNTING_HANDLER.format(consumer="invoices")
COUNTING_IN_STATISTICS = '\nstatistics = postroom.consumer("statistics")' + COUNTING_HANDLER.format(
    consumer="statistics"
)


SERVICES = ("shop", "billing")
UPGRADE = f"""
from postroom.integrations.alembic import upgrade_tables

revision, down_revision = "0003", "0002"


def upgrade():
    upgrade_tables(version={LATEST})
"""


def add_reports(source):
    """Add a consumer of two messages a second, as a team would that takes over a queue.

    The example's charges wait out an outage in the database. These messages wait in the broker,
    where an existing queue of RabbitMQ 4 deletes them after 20 deliveries.
    They also get a handler in `invoices`, which the month moves and then removes.
    """
    put = "postroom.put(session, placed)\n"
    edit(source / "shop" / "api.py", put, put + SHOP_ADDITION)
    with (source / "billing" / "worker.py").open("a") as worker:
        worker.write(BILLING_ADDITION + COUNTING_IN_INVOICES)


def edit(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def new_broker(name):
    if name == "rabbitmq":
        return rabbitmq.any_server() if rabbitmq.installed() else missing("RabbitMQ")
    # Kafka keeps records for as long as the outbox keeps sent messages, as their defaults do.
    settings = {"log.retention.ms": str(SENT_RETENTION * 1000)}
    return kafka.any_server(settings=settings) if kafka.installed() else missing("Kafka")


def declare_existing_queue(broker):
    if broker.api("GET", "/overview")["rabbitmq_version"].startswith("3."):
        missing("RabbitMQ 4")
    queue = {"durable": True, "arguments": {"x-queue-type": "quorum"}}
    broker.api("PUT", "/queues/%2F/reports", queue)
    broker.api("PUT", "/exchanges/%2F/postroom", {"type": "direct", "durable": True})
    broker.api("POST", "/bindings/%2F/e/postroom/q/reports", {"routing_key": "shop.report-due"})


def revisions(source, service):
    return source / service / "migrations" / "versions"


def use_source(deployment, tmp_path, source):
    """Run the next processes on this source of Postroom."""
    deployment.overrides["PYTHONPATH"] = f"{tmp_path / 'site'}{os.pathsep}{source}"


@pytest.fixture(params=["rabbitmq", pytest.param("kafka", marks=pytest.mark.matrix)])
def deployment(request, tmp_path):
    logs = compose.ROOT / "build" / "month" / request.param
    shutil.rmtree(logs, ignore_errors=True)
    source = shutil.copytree(compose.EXAMPLE, tmp_path / "example")
    add_reports(source)
    edit(source / "shop/api.py", ", sends=[OrderPlaced]", "")  # the last release lacks it
    for service in SERVICES:
        edit(revisions(source, service) / "0001_postroom.py", f"version={LATEST}", "version=9")
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "sitecustomize.py").write_text(SITECUSTOMIZE)
    replicas = dict.fromkeys(compose.PROCESSES, 2) | {"payments": 0}
    broker = new_broker(request.param)
    with Deployment(logs, source=source, broker=broker, replicas=replicas) as deployment:
        deployment.overrides |= RETENTION_VARIABLES | ENGINE_VARIABLES
        if request.param == "kafka":
            deployment.overrides["BROKER_URL"] = broker.url
        else:
            declare_existing_queue(broker)
        use_source(deployment, tmp_path, unpack_source(LAST_RELEASE.name, tmp_path))
        yield deployment


@pytest.fixture
def month(deployment, tmp_path):
    deployment.run_jobs()
    with deployment.connect("billing-db") as billing:
        billing.execute("set role billing")
        billing.execute("create table counted (number serial, customer text, order_id text)")
        billing.execute("create table receipts (order_id text)")
    (tmp_path / "alerts.yml").write_text(shortened(prometheus.ALERTS))
    intervals = dict.fromkeys(prometheus.EVERY_SECOND, f"{SCRAPE_INTERVAL}s")
    config = deployment.prometheus_config() | {"global": intervals, "rule_files": ["alerts.yml"]}
    payments = PaymentService(deployment.host.ports["payments:8000"])
    customers = Customers(ORDERS_PER_SECOND, [shop.port for shop in deployment.of("shop")])
    with ExitStack() as stack:
        payments.start()
        stack.callback(payments.stop)
        deployment.start(deployment.processes)
        server = stack.enter_context(prometheus.running(tmp_path, config, free_port()))
        customers.start()
        stack.callback(customers.stop, abandon=True)
        month = Month(deployment, server, customers, payments)
        stack.callback(lambda: print(month.report()))
        yield month


def upgrade(month, tmp_path):
    """Follow the page Upgrading: only the shop keeps running."""
    deployment = month.deployment
    use_source(deployment, tmp_path, compose.ROOT / "src")
    for service in SERVICES:
        (revisions(deployment.source, service) / "0003_postroom.py").write_text(UPGRADE)
    stopped = [each for each in deployment.processes if each not in deployment.of("shop")]
    also = (*CONSEQUENCES, "NotMonitored")  # the monitors stop too
    with month.incident(f"upgrade from {LAST_RELEASE.name}", [], also=also):
        deployment.stop(stopped)
        deployment.run_jobs()
        deployment.start(stopped)
    month.deploy("the new producers")


def test_an_ordinary_month(month, deployment, tmp_path):
    month.begin()
    month.calm(CALM)
    upgrade(month, tmp_path)
    month.calm(CALM)
    poison_message(month)
    month.calm(CALM)
    move_a_handler(month)
    month.calm(CALM)
    retire_a_consumer(month)
    month.calm(CALM)
    payments_outage(month)
    month.calm(CALM)
    if "BROKER_URL" not in deployment.overrides:  # Kafka has no purge, and reports gaps instead
        purged_queue(month)
        month.calm(CALM)
    restart(month, "broker", deployment.broker, ["shop:BrokerDown", "billing:BrokerDown"])
    month.calm(CALM)
    restart(month, "billing-db", deployment.databases["billing-db"], ["billing:NotMonitored"])
    month.calm(CALM)
    restart(month, "shop-db", deployment.databases["shop-db"], ["shop:NotMonitored"])
    for _ in range(4):
        month.calm(CALM)
    month.customers.stop()

    check_ledger(month)
    check_commands(deployment)
    check_sizes(month)
    check_connections(month)
    assert month.faults == []
    deployment.stop(deployment.processes)


def poison_message(month):
    """An order from a new country dies, and is replayed after a deploy of the country's rate."""
    deployment = month.deployment
    with month.incident(
        "poison message", ["billing:DeadLetters"], also=FREQUENT_DEPLOYS
    ) as await_alerts:
        month.customers.next_country["customer-0"] = "NL"
        await_alerts()
        edit(deployment.source / "billing" / "worker.py", '"FR": 20}', '"FR": 20, "NL": 21}')
        month.replace_replicas("billing-worker")
        change_billing(deployment, "dead", "replay", "--from", "invoices")


def move_a_handler(month):
    """A handler of `invoices` gets its own consumer, by the steps of the guide."""
    deployment = month.deployment
    workers = deployment.of("billing-worker")
    with month.incident("move a handler", [], also=FREQUENT_DEPLOYS):
        deployment.stop(workers)
        edit(
            deployment.source / "billing" / "worker.py",
            COUNTING_IN_INVOICES,
            COUNTING_IN_STATISTICS,
        )
        change_billing(deployment, "move", "invoices", "statistics")
        deployment.start(workers)
        month.replace_replicas("billing-monitor", "console")
        check_counted(month)


def retire_a_consumer(month):
    """A consumer loses its table, is removed with failing messages, and is then retired."""
    deployment = month.deployment
    also = ("HandlerFailing", *FREQUENT_DEPLOYS)
    with month.incident("retire a consumer", ["billing:NoWorker"], also=also) as await_alerts:
        check_counted(month)
        with deployment.connect("billing-db") as billing:
            billing.execute("drop table counted")
            waiting = "select from postroom_outbox where route = 'inbox:statistics'"
            month.until(lambda: billing.execute(waiting).rowcount, "a failed message is stored")
        edit(deployment.source / "billing" / "worker.py", COUNTING_IN_STATISTICS, "")
        month.replace_replicas("billing-worker", "billing-monitor", "console")
        await_alerts()
        change_billing(deployment, "retire", "statistics")


def change_billing(deployment, *command):
    result = deployment.run("billing-worker", "postroom", *command, "--yes")
    assert result.returncode == 0, result.stdout


def check_counted(month):
    """The moved handler has counted each order so far once, in its customer's order."""
    accepted = month.customers.accepted
    due = {name: [order_id for order_id, _ in accepted[name]] for name in REPORTED_CUSTOMERS}

    def counted():
        select = "select order_id from counted where customer = %s order by number"
        with month.deployment.connect("billing-db") as billing:
            return {name: [row[0] for row in billing.execute(select, [name])] for name in due}

    month.until(
        lambda: all(due[name][-1] in ids for name, ids in counted().items()), "orders are counted"
    )
    for name, ids in counted().items():
        assert ids[: len(due[name])] == due[name]
        assert len(set(ids)) == len(ids)


def payments_outage(month):
    with month.incident("payments are down", ["billing:ConsumerPaused"], also=["ConsumerBehind"]):
        month.payments.stop()
        month.sleep(PAYMENTS_OUTAGE)
        month.payments.start()
        accepted = month.customers.accepted
        due = {order_id for customer in REPORTED_CUSTOMERS for order_id, _ in accepted[customer]}
        month.until(
            lambda: due <= month.payments.order_ids("/reports"), "no report is missing", timeout=90
        )


def purged_queue(month):
    """A paused consumer's queue is purged, and its resume forced; no prune takes the copies."""
    deployment = month.deployment
    also = ("OperatorPaused", "ConsumerBehind")
    with month.incident("purged queue", ["billing:MessagesLost"], also=also) as await_alerts:
        assert deployment.run("billing-worker", "postroom", "pause", "receipts").returncode == 0
        month.sleep(10)
        deployment.broker.api("DELETE", "/queues/%2F/postroom.receipts/contents")
        resume = ("billing-worker", "postroom", "resume", "receipts")
        assert "has lost at least" in deployment.run(*resume).stdout
        assert deployment.run(*resume, "--force").returncode == 0
        await_alerts()
        month.sleep(SENT_RETENTION + PRUNE_INTERVAL)
        change_billing(deployment, "reconcile", "--from", "receipts", "--repair")


def restart(month, name, server, alerts):
    with month.incident(f"restart of {name}", alerts, also=CONSEQUENCES) as await_alerts:
        server.stop()
        await_alerts()
        server.start()


def check_ledger(month):
    """Each accepted order has one row, one invoice and one charge, in its customer's order."""
    month.sleep(5)  # for the last orders, and for an effect that would come twice
    accepted, payments = month.customers.accepted, month.payments
    with month.deployment.connect("shop-db") as shop:
        stored = {order_id for (order_id,) in shop.execute("select id from orders")}
    invoiced = defaultdict(list)
    with month.deployment.connect("billing-db") as billing:
        invoices = "select customer, order_id, gross_cents from invoices order by number"
        for customer, order_id, cents in billing.execute(invoices):
            invoiced[customer].append((order_id, cents))
        receipts = sorted(order_id for (order_id,) in billing.execute("select * from receipts"))
    print(
        f"{month.customers.total} orders accepted, {sum(map(len, invoiced.values()))} invoices, "
        f"{payments.total('/charges')} charges, {payments.total('/reports')} reports, "
        f"{payments.repeats} repeated requests"
    )

    # The shop accepts no orders while its database is down.
    assert month.customers.total > 0.9 * ORDERS_PER_SECOND * month.periods[-1].end
    assert stored == {order_id for orders in accepted.values() for order_id, _ in orders}
    assert invoiced == accepted
    assert payments.effects["/charges"] == accepted
    assert receipts == sorted(one for name in REPORTED_CUSTOMERS for one, _ in accepted[name])
    assert payments.effects["/reports"] == {
        customer: [(order_id, NET_CENTS) for order_id, _ in accepted[customer]]
        for customer in REPORTED_CUSTOMERS
    }


def check_commands(deployment):
    for service in ("shop-relay", "billing-worker"):
        for command in (["status", "--check"], ["doctor"]):
            result = deployment.run(service, "postroom", *command)
            assert result.returncode == 0, result.stdout
            warnings = re.findall(r"^warning: .+", result.stdout, re.MULTILINE)
            assert all(map(ABOUT_EXISTING_QUEUE.search, warnings)), warnings


def check_sizes(month):
    """Compare the end with the calm after the longest outage, when the files were largest."""
    calm = [period.sizes for period in month.periods if period.name == "calm"]
    after_outage, after_broker_restart, last = calm[5], calm[6], calm[-1]

    # A task's call has an inbox id, but its row in the outbox table is deleted when it is done.
    messages_per_second = ORDERS_PER_SECOND + len(REPORTED_CUSTOMERS)
    sent_rows = messages_per_second * (SENT_RETENTION + PRUNE_INTERVAL)
    inbox_rows = (messages_per_second + ORDERS_PER_SECOND) * (INBOX_RETENTION + PRUNE_INTERVAL)

    assert last.rows["postroom_outbox"] < 1.2 * sent_rows
    # An inbox's retention stands still in an outage, so it may still have that backlog's ids.
    assert last.rows["postroom_inbox"] < 1.5 * inbox_rows
    assert last.table_bytes < 1.1 * calm[-4].table_bytes
    # A busy engine keeps the connections of its largest backlog, which can be the broker's.
    assert last.connections < 1.1 * max(after_outage.connections, after_broker_restart.connections)
    assert last.descriptors < 1.1 * after_outage.descriptors
    for process, memory in last.memory.items():
        assert memory < 1.1 * after_outage.memory[process], process


def check_connections(month):
    """Require each process to return to its idle count, so that one leaked connection fails."""
    for process in month.deployment.processes:
        expected_own, max_pooled = IDLE_CONNECTIONS[process.service]

        def is_idle(process=process, expected_own=expected_own, max_pooled=max_pooled):
            own, pooled = month.connections(process)
            print(f"{process.log.stem}: {own} own connections, {pooled} pooled")
            return own == expected_own and pooled <= max_pooled

        # A scrape or a prune may open a spare connection, which closes after 3 seconds.
        month.until(is_idle, f"{process.log.stem} has only its idle connections", timeout=60)
