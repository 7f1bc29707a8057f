"""A supervisor's workers: their shared probes and counters, restarts, replacements and exit codes.

docs/guides/run.md: "`--listen` serves one address for all workers."
docs/guides/run.md: "Counters and histograms, including your own, are sums over all workers"
docs/reference/cli.md: "with `--workers` or a limit also `restarts` and `replacements`."
docs/reference/processes.md: "A worker exits with an error before any worker has been ready | All
stop, and the supervisor exits with that worker's code"
docs/reference/processes.md: "A worker that reaches `--max-messages` or `--max-memory` gets a new
process"
docs/guides/deploy.md: "The process exits if its first connection shows that the database rejects
the credentials, does not exist or lacks the tables."
docs/guides/deploy.md: "On SIGTERM, a process finishes its work and exits with 0."
docs/guides/deploy.md: "Each relay, and each `postroom run`, prunes at its start and every hour"

Expected output:

    without tables: 3 3
    a new process after three messages: True
      exit code 0 handled=4 restarts=0 replacements=1
    a relay prunes at its start: exit code 0, left scheduled
    two workers; the supervisor handles nothing: True
      a gauge is reported once: 1.0
      counted after a restart: 6.0
      exit code 0 restarts=1 replacements=0
"""

import json
import os
import signal
import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path

from prometheus_client import REGISTRY, Counter
from shell import DEADLINE, forked, free_address, get, postroom, running, sql, until

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions

URLS = {"POSTROOM_STORE": "sqlite:///shop.db", "POSTROOM_BROKER": "sqlite:///broker.db"}
app = Postroom(Settings.load(environ=os.environ | URLS))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)
bills = Counter("shop_bills", "Orders that were billed")
Path(f"{os.getpid()}.pid").touch()


@billing.on("order")
def bill(_order, context):
    context.connection.execute("insert into bills values (?)", [os.getpid()])
    bills.inc()


def put(count, **options):
    with begin() as connection:
        for number in range(count):
            app.put(connection, {}, type="order", key=str(number), **options)


def processes_after(count):
    """Wait for that many bills, and return the process that wrote each."""
    until(lambda: len(sql("shop.db", "select pid from bills")) == count)
    return sql("shop.db", "select pid from bills order by rowid")


def total(address, name):
    with closing(HTTPConnection(address, timeout=DEADLINE)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def report_exit(process, *names):
    process.send_signal(signal.SIGTERM)
    totals = json.loads(process.communicate(timeout=DEADLINE)[0])
    print("  exit code", process.returncode, *(f"{name}={totals[name]}" for name in names))


def several_workers():
    sql("shop.db", "delete from bills")
    address = free_address()
    arguments = ["run", "--workers", "2", "--listen", address, "--json"]
    with running(*arguments, stdout=subprocess.PIPE) as process:
        until(lambda: get(f"http://{address}/ready")[0] == 200)
        put(6)
        worker = processes_after(6)[0]
        print("two workers; the supervisor handles nothing:", worker != process.pid)
        names = ["postroom_handled_total", "postroom_sent_total", "shop_bills_total"]
        until(lambda: [total(address, name) for name in names] == [6, 6, 6])
        print("  a gauge is reported once:", total(address, "postroom_database_up"))
        started = set(Path().glob("*.pid"))
        os.kill(worker, signal.SIGKILL)
        until(lambda: set(Path().glob("*.pid")) - started)
        until(lambda: get(f"http://{address}/ready")[0] == 200)
        print("  counted after a restart:", total(address, "postroom_handled_total"))
        report_exit(process, "restarts", "replacements")


def limited_worker():
    with running("run", "--max-messages", "3", "--json", stdout=subprocess.PIPE) as process:
        for count in [1, 2, 3]:
            put(1)
            (first,) = set(processes_after(count))
        until(lambda: not is_alive(first))
        put(1)
        print("a new process after three messages:", processes_after(4)[-1] != first)
        report_exit(process, "handled", "restarts", "replacements")


def is_alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def automatic_prune():
    put(1, deliver_at=datetime.now(UTC) + timedelta(days=1))
    retention = {"POSTROOM_RETENTION__AUTOMATIC": "true", "POSTROOM_RETENTION__SENT": "1ms"}
    with running("relay", env=os.environ | retention) as process:
        until(lambda: not sql("shop.db", "select 1 from postroom_outbox where state = 'sent'"))
    print("a relay prunes at its start: exit code", process.returncode, end=", left ")
    print(*sql("shop.db", "select state from postroom_outbox"))


if __name__ == "__main__":
    # A command imports this file again, and so registers the counter again.
    REGISTRY.unregister(bills)
    os.environ["POSTROOM_APP"] = "program:app"
    sql("shop.db", "create table bills (pid)")
    print("without tables:", forked("postroom run").returncode, end=" ")
    print(postroom("run", "--workers", "1", check=False).returncode)
    forked("postroom init").check_returncode()
    limited_worker()
    automatic_prune()
    several_workers()
