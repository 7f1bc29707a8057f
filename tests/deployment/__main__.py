"""`make example`: run examples/two_services without containers, and place orders until Ctrl-C."""

import argparse
import itertools
import math
import re
import shlex
import shutil
import signal
import socket
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx

from postroom.lab.servers import rabbitmq
from postroom.lab.servers.postgresql import ServerMissing, free_port
from tests.deployment import compose
from tests.deployment.deployment import Deployment, DeploymentFailed
from tests.observe import prometheus

CUSTOMERS = ("ada", "ben", "cleo")
_PAYMENT_TIMEOUT = 60


def host_port(service):
    """Return the port that Compose would publish, or another if that one is in use."""
    port = compose.published_port(service)
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return free_port()
    return port


def start_prometheus(deployment, stack):
    """Return its URL, or the reason why there is none."""
    if shutil.which("prometheus") is None:
        return "not started, because Prometheus is not installed"
    port = host_port("prometheus")
    stack.enter_context(prometheus.running(deployment.logs, deployment.prometheus_config(), port))
    return f"http://127.0.0.1:{port}/alerts"


def describe_servers(deployment):
    with deployment.connect("shop-db") as connection:
        (database,) = connection.execute("show server_version").fetchone()
    broker = rabbitmq.ask(deployment.broker.url, "GET", "/overview")["rabbitmq_version"]
    return f"PostgreSQL {database} and RabbitMQ {broker}"


def write_variables(deployment):
    for service in ("shop-relay", "billing-worker"):
        variables = deployment.host.variables(service)
        lines = [f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()]
        (deployment.logs / f"{service}.env").write_text("".join(lines))


def place_order(shop, number):
    order = {"customer": CUSTOMERS[number % len(CUSTOMERS)], "country": "DE", "net_cents": 1000}
    shop.put(f"/orders/sample-{number}", json=order).raise_for_status()


def await_charge(payments, customer):
    deadline = time.monotonic() + _PAYMENT_TIMEOUT
    while not (charges := payments.get("/charges", params={"customer": customer}).json()):
        if time.monotonic() > deadline:
            raise DeploymentFailed(f"{customer} was not charged")
        time.sleep(0.1)
    print(f"  order {charges[0]['order_id']} of {customer}: charged {charges[0]['cents']} cents")


def client(deployment, service):
    return httpx.Client(base_url=deployment.of(service)[0].url, trust_env=False, timeout=30)


def run(folder, seconds, stack):
    print("Starting two databases and the broker")
    ports = {service: host_port(service) for service in ("shop", "payments", "console")}
    deployment = stack.enter_context(Deployment(folder, ports=ports))
    print(f"Running the migrations on {describe_servers(deployment)}")
    deployment.run_jobs()
    print(f"Starting {len(deployment.processes)} processes")
    deployment.start(deployment.processes)
    alerts = start_prometheus(deployment, stack)
    write_variables(deployment)

    shop = stack.enter_context(client(deployment, "shop"))
    payments = stack.enter_context(client(deployment, "payments"))
    print("Placing orders")
    for number, customer in enumerate(CUSTOMERS):
        place_order(shop, number)
        await_charge(payments, customer)

    console = re.search(r"http://\S+", deployment.of("console")[0].log.read_text())[0]
    print(
        f"\n  Console   {console}"
        f"\n  Alerts    {alerts}"
        f"\n  Shop      {shop.base_url}/docs"
        f"\n  Charges   {payments.base_url}/charges?customer={CUSTOMERS[0]}"
        f"\n  Health    {deployment.of('billing-monitor')[0].url}/health"
        f"\n  Logs      {folder}/"
        "\n\nOne more order is placed every second. Ctrl-C stops everything, and deletes the data."
    )
    end = time.monotonic() + seconds
    with suppress(KeyboardInterrupt):
        for number in itertools.count(len(CUSTOMERS)):
            if time.monotonic() >= end:
                break
            deployment.check_running()
            place_order(shop, number)
            time.sleep(1)
    print("Stopping")
    deployment.stop(deployment.processes)


def main():
    parser = argparse.ArgumentParser(prog="make example", description=__doc__)
    parser.add_argument("--seconds", type=float, default=math.inf, help="stop after this time")
    parser.add_argument("--logs", type=Path, default=compose.ROOT / "build" / "example")
    arguments = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    # The servers have sessions of their own, so only this process can remove them.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    arguments.logs.mkdir(parents=True, exist_ok=True)
    for log in arguments.logs.glob("*.log"):
        log.unlink()
    try:
        with ExitStack() as stack:
            run(arguments.logs.resolve(), arguments.seconds, stack)
    except (DeploymentFailed, ServerMissing) as error:
        sys.exit(f"The example failed: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
