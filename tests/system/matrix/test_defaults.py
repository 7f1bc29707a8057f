"""The production checklist's program, without a consumer option, keeps totals and order.

It runs as two `postroom run` processes on each broker, through a kill, a dead letter and a rolling
deploy. The producer is deployed first, with a new enum member and then a new field.
"""

import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack

import pytest
import sqlalchemy as sa

from tests.support import postgresql
from tests.system.matrix.brokers import place
from tests.system.matrix.site import pairs
from tests.tasks.conftest import engine_url

ACCOUNTS = 12
BROKERS = ("embedded", "rabbitmq", "kafka", "nats", "redis", "servicebus", "sqs", "sns")
SHOP = """
import os
import signal
import time
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

import sqlalchemy as sa

from postroom import Context, Postroom, message, upcast

RELEASE = int(os.environ["RELEASE"])
Kind = StrEnum("Kind", ["cash", "card"][:RELEASE])


@message("bank.deposited", key="account", topic=os.environ["TOPIC"], revision=RELEASE)
@dataclass
class Deposited:
    account: int
    number: int
    kind: Kind
    if RELEASE > 1:
        bonus: int = 0


if RELEASE > 1:
    upcast(Deposited, from_revision=1)(dict)

app = Postroom.from_url(os.environ["DATABASE"], broker=os.environ["BROKER"])
billing = app.consumer("billing")


@billing.on(Deposited)
def book(deposit: Deposited, context: Context):
    amount = deposit.number + getattr(deposit, "bonus", 0)
    row = {"account": deposit.account, "number": deposit.number, "amount": amount}
    context.connection.execute(
        sa.text("insert into entry (account, number, amount) values (:account, :number, :amount)"),
        row,
    )
    time.sleep(0.005)
    if (deposit.account, deposit.number) == (3, 4) and not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)


def put(numbers, accounts, kind="cash", **fields):
    with app.begin() as session:
        for number in numbers:
            for account in range(accounts):
                app.put(session, Deposited(account, number, kind, **fields))


def put_unknown_kind(number):
    from postroom import Message

    payload = b'{"account": 0, "number": %d, "kind": "card"}' % number
    with app.begin() as session:
        app.put(
            session,
            Message(type="bank.deposited", topic=os.environ["TOPIC"], key="0", payload=payload),
        )
"""


class Deployment:
    def __init__(self, folder, database, broker, stack):
        (folder / "shop.py").write_text(SHOP)
        self.folder, self.stack = folder, stack
        self.variables = {"DATABASE": database, "BROKER": broker.url, "TOPIC": broker.topic}
        self.engine = sa.create_engine(database)
        stack.callback(self.engine.dispose)

    def _options(self, release):
        return {"cwd": self.folder, "env": os.environ | self.variables | {"RELEASE": str(release)}}

    def python(self, *arguments, release=1, check=True):
        done = subprocess.run(
            [sys.executable, *arguments],
            capture_output=True,
            text=True,
            check=False,
            **self._options(release),
        )
        assert not (check and done.returncode), done.stdout + done.stderr
        return done.stdout + done.stderr

    def postroom(self, *arguments, **options):
        return self.python("-m", "postroom", "--app", "shop:app", *arguments, **options)

    def start(self, release):
        command = [sys.executable, "-m", "postroom", "--app", "shop:app", "run"]
        worker = self.stack.enter_context(subprocess.Popen(command, **self._options(release)))
        self.stack.callback(worker.kill)
        return worker

    def query(self, sql):
        with self.engine.begin() as connection:
            result = connection.execute(sa.text(sql))
            return result.all() if result.returns_rows else None

    def wait_for(self, sql, expected):
        deadline = time.monotonic() + 120
        while (found := self.query(sql)[0][0]) != expected:
            assert time.monotonic() < deadline, f"{sql}: {found}, not {expected}"
            time.sleep(0.1)


@pytest.mark.crash
@pytest.mark.soak_except("rabbitmq")
@pytest.mark.timeout(400)
@pytest.mark.parametrize("pair", pairs(*(f"postgresql-{broker}" for broker in BROKERS)))
def test_totals_and_order_need_no_option(pair, tmp_path):
    name, servers = pair
    kind = name.partition("-")[2]
    entries = "select count(*) from entry"
    stored = "select count(*) from postroom_outbox where route = 'inbox:billing' and state = '{}'"
    with (
        postgresql.database(servers["postgresql"].url) as url,
        place(kind, servers.get(kind), tmp_path) as broker,
        ExitStack() as stack,
    ):
        shop = Deployment(tmp_path, engine_url(url), broker, stack)
        shop.query("create table entry (place serial, account int, number int, amount int)")
        shop.postroom("init")

        # One worker is killed in a handler, and the other takes over.
        old = [shop.start(1), shop.start(1)]
        shop.python("-c", f"import shop; shop.put(range(10), {ACCOUNTS})")
        shop.wait_for(entries, 10 * ACCOUNTS)
        assert sorted(worker.poll() or 0 for worker in old) == [-signal.SIGKILL, 0]
        old = [worker if worker.poll() is None else shop.start(1) for worker in old]

        # A dead letter blocks its key, and no other.
        shop.python("-c", f"import shop; shop.put_unknown_kind(10); shop.put([11], {ACCOUNTS})")
        shop.wait_for(entries, 11 * ACCOUNTS - 1)
        shop.wait_for(stored.format("dead"), 1)
        ((dead_id,),) = shop.query("select id from postroom_outbox where state = 'dead'")
        replay = f"dead replay --from billing {dead_id}"
        assert f" {replay})" in shop.postroom("status", "--check", check=False)

        # Messages with the new field arrive before, during and after the rolling deploy.
        for number, worker in zip((12, 13), old, strict=True):
            shop.python(
                "-c", f"import shop; shop.put([{number}], {ACCOUNTS}, bonus=100)", release=2
            )
            shop.start(2)
            worker.terminate()
            assert worker.wait(60) == 0
        shop.python("-c", f"import shop; shop.put([14], {ACCOUNTS}, bonus=100)", release=2)
        shop.postroom(*replay.split(), "--yes", release=2)
        shop.wait_for(entries, 14 * ACCOUNTS + 1)
        booked = defaultdict(list)
        for account, *entry in shop.query(
            "select account, number, amount from entry order by place"
        ):
            booked[account].append(tuple(entry))

    assert booked == {
        account: [
            (number, number + 100 * (number >= 12))
            for number in range(15)
            if number != 10 or account == 0
        ]
        for account in range(ACCOUNTS)
    }
