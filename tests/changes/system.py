"""A running system of real `postroom` processes, and what an operator can do to it."""

import json
import shlex
import subprocess
import time
from collections import defaultdict
from functools import partial

import psycopg

from tests.changes import traffic
from tests.changes.application import EFFECTS
from tests.support.manual import COMMANDS, ROOT, environment

_TIMEOUT = 60
_MODULE = """\
from tests.changes.application import Application, Service

application = Application({service!r})
app = application.app
globals().update(application.consumers)
"""
_STARTED = {"relays": "event=relay-started", "workers": "event=consumer-started"}


class System:
    """A release maps module names to services, of which `shop` has the producer and the relay."""

    def __init__(self, folder):
        self.variables = {"POSTROOM_APP": "shop:app", "PYTHONPATH": str(ROOT)}
        self.producer = None
        self.faults = folder / "faults"
        self.faults.mkdir(parents=True)
        self._folder = folder
        self._releases = []
        self._code = 0
        """The release that commands and starting processes get."""
        self._deployed = {}
        self._processes = defaultdict(list)

    def close(self):
        for processes in self._processes.values():
            for process in processes:
                process.kill()
                process.wait()
        if self.producer:
            self.producer.stop()
        for log in sorted(self._folder.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text()[-6000:]}")  # noqa: T201 - shown on failure

    def write(self, *releases):
        """Save the releases' modules, and create each database's table of effects."""
        self._releases = releases
        for number, release in enumerate(releases):
            (self._folder / str(number)).mkdir()
            for name, service in release.items():
                module = self._folder / str(number) / f"{name}.py"
                module.write_text(_MODULE.format(service=service))
        for database in self._databases():
            query(database, EFFECTS)

    def begin(self, *releases, is_stuck=False, first=()):
        """Run the first release until it has effects, and waiting, dead and scheduled messages.

        The handlers then become slow, so that the change meets a backlog.
        If `is_stuck`, the first release cannot handle its messages, so they only wait.
        `first` has commands to run before the workers start.
        """
        self.write(*releases)
        (self.faults / "failing").touch()
        for name in releases[0]:
            self.run(f"postroom --app {name}:app init")
            self.run(f"postroom --app {name}:app topology --apply")
        for command in first:
            self.run(command)
        self.start("workers")
        self.start("relays")
        self.start_producer()
        self.until(lambda: self._states() >= {"waiting", "held", "scheduled"})
        self.until(lambda: is_stuck or ("dead" in self._states() and len(self.effects()) > 20))
        (self.faults / "slow").touch()
        self.await_traffic()
        self.next_release()

    def start_producer(self, *, first_number=0):
        self.producer = traffic.Producer(self._releases[self._code]["shop"], first_number)
        self.producer.start()

    def next_release(self):
        self._code += 1

    def run(self, command, *, release=None):
        """Type a command, confirm it, and return its output."""
        command = command.replace("shop.order-", self._releases[0]["shop"].prefix)
        names = [word for word in shlex.split(command) if word in COMMANDS.commands]
        if command.startswith("postroom") and _asks(names[0], command):
            command += " --yes"
        done = subprocess.run(  # noqa: S602 - the commands stand in our own guide
            command,
            shell=True,
            cwd=self._folder / str(self._code if release is None else release),
            env=environment() | self.variables,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT,
            check=False,
        )
        if "--json" not in command:
            with (self._folder / "commands.log").open("a") as log:
                log.write(f"$ {command}\n{done.stdout}{done.stderr}")
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def start(self, role):
        assert not self._processes[role], f"the {role} are running"
        self._deployed[role] = self._code
        for name, service in self._releases[self._code].items():
            if role == "relays" and name == "shop":
                self._start(role, name, "relay", lines=1)
            elif role == "workers" and service.consumers:
                self._start(role, name, "consume", lines=len(service.consumers))

    def stop(self, role):
        for process in self._processes[role]:
            process.terminate()
        assert {process.wait(_TIMEOUT) for process in self._processes[role]} == {0}
        del self._processes[role]

    def deploy(self, role):
        if role == "producers":
            self.producer.deploy(self._releases[self._code]["shop"])
            self.await_traffic()
        else:
            if self._processes[role]:
                self.stop(role)
            self.start(role)

    def fix_handlers(self):
        (self.faults / "failing").unlink(missing_ok=True)

    def end_slowness(self):
        (self.faults / "slow").unlink(missing_ok=True)

    def let_a_day_pass(self):
        for database in self._databases():
            query(database, "update postroom_outbox set due_at = 0 where state = 'scheduled'")

    def wait_for_pause(self):
        time.sleep(5)

    def wait_until_drained(self, route):
        self._await_route(route, "ready", "waiting", "held")

    def wait_until_unused(self, route):
        self.let_a_day_pass()
        self._await_route(route, "ready", "waiting", "held", "scheduled", "dead")

    def wait_until_caught_up(self):
        def has_caught_up():
            status = self.status("workers")
            queued = any(queue["ready"] or queue["out"] for queue in status["broker"]["queues"])
            return not queued and not any(each["attempts"] for each in status["consumers"].values())

        self.end_slowness()
        self.until(has_caught_up)

    def wait_until_none_stored(self):
        def has_none():
            consumers = self.status("workers")["consumers"].values()
            return not any(each["ready"] or each["waiting"] or each["held"] for each in consumers)

        self.until(has_none)

    def status(self, role):
        return json.loads(self.run("postroom status --json", release=self._deployed[role]))

    def await_traffic(self):
        """Wait until the producer has put each kind for each entity twice more."""
        goal = len(self.producer.ledger) + 2 * len(traffic.KINDS) * len(traffic.ENTITIES)
        self.until(lambda: len(self.producer.ledger) >= goal)

    def finish(self, *, resend=False):
        """End the failures, and then the traffic. `resend` publishes all sent messages again."""
        self.await_traffic()
        self.end_slowness()
        self.fix_handlers()
        self.let_a_day_pass()
        for name, service in self._releases[self._code].items():
            if service.consumers:
                self.run(f"postroom --app {name}:app dead replay")
        if resend:
            due = set(self.producer.ledger)
            self._await_effects(due, self.effects)
            assert not (lost := due - set(self.effects())), (
                f"lost: {lost}"
            )  # a replay would hide it
            self.run("postroom replay --since 1h")
        # These follow any duplicates of their keys, so their effects are the last.
        self.await_traffic()
        self.producer.stop()

    def check(self, *consumers, order, database=None, kinds=traffic.KINDS):
        """Require that these consumers together have handled each message of these kinds once."""
        ledger = [message for message in self.producer.ledger if message[0] in kinds]
        effects = partial(self.effects, *consumers, database=database)
        self._await_effects(set(ledger), effects)
        faults = traffic.faults(ledger, effects(), order=order)
        assert not faults, faults

    def check_health(self):
        for name in self._releases[self._code]:
            self.run(f"postroom --app {name}:app status --check")

    def effects(self, *consumers, database=None):
        """Return the effects of these consumers, or of all, as (kind, entity, number)."""
        select = "select at, consumer, kind, entity, number from effects"
        databases = [database] if database else self._databases()
        rows = sorted(row for each in databases for row in query(each, select))
        return [row[2:] for row in rows if not consumers or row[1] in consumers]

    def _await_effects(self, due, effects):
        """Wait for as long as missing effects keep arriving, which a busy machine slows down."""
        while lacking := due - set(effects()):
            self.until(lambda: due <= set(effects()), required=False)
            if lacking.isdisjoint(effects()):
                return

    def until(self, holds, *, required=True):
        deadline = time.monotonic() + _TIMEOUT
        while not holds():
            for role, processes in self._processes.items():
                assert all(each.poll() is None for each in processes), f"the {role} have exited"
            if time.monotonic() > deadline:
                assert not required, "timed out"
                return
            time.sleep(0.2)

    def _start(self, role, name, command, *, lines):
        log = self._folder / f"{name}-{role}.log"
        with log.open("a") as output:
            expected = log.read_text().count(_STARTED[role]) + lines
            process = subprocess.Popen(
                ["postroom", "--app", f"{name}:app", command],  # noqa: S607 - .venv is on the PATH
                cwd=self._folder / str(self._code),
                env=environment() | self.variables,
                stdout=output,
                stderr=output,
            )
        self._processes[role].append(process)
        self.until(lambda: log.read_text().count(_STARTED[role]) >= expected)

    def _await_route(self, route, *states):
        def has_none():
            counts = self.status("relays")["outbox"]["routes"].get(route)
            return not counts or not any(counts[state] for state in states)

        self.until(has_none)

    def _databases(self):
        return {service.database for release in self._releases for service in release.values()}

    def _states(self):
        databases = {service.database for service in self._releases[0].values()}
        select = "select distinct state from postroom_outbox"
        return {state for database in databases for (state,) in query(database, select)}


def query(database, sql):
    with psycopg.connect(database, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []


def _asks(name, command):
    """Return whether the command has `--yes`; `dead` has it in its subcommands."""
    found = COMMANDS.commands[name]
    if name == "dead":
        found = found.commands[command.partition(" dead ")[2].split()[0]]
    return any("--yes" in parameter.opts for parameter in found.params)
