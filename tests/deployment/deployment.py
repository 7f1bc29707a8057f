"""Run the services of the example's compose.yaml as local processes, on real servers."""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg import sql

from postroom.lab.servers import postgresql, rabbitmq
from postroom.lab.servers.postgresql import free_port
from tests.deployment import compose

_START_TIMEOUT = 120
_STOP_TIMEOUT = 40  # as `stop_grace_period`
_POSTGRESQL = {"max_connections": "100", "autovacuum_naptime": "15s"}


class DeploymentFailed(Exception):
    """A job or process has failed; the message has the end of its log."""


@dataclass
class Process:
    """One replica of a service. It keeps its port and its log across restarts."""

    service: str
    port: int
    log: Path
    popen: subprocess.Popen | None = None

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def failure(self, problem):
        return DeploymentFailed(f"{self.log.stem} {problem}:\n{self.log.read_text()[-3000:]}")


class Deployment:
    """The servers and processes of the example; leaving the `with` block removes them."""

    def __init__(self, logs, *, source=compose.EXAMPLE, broker=None, replicas=None, ports=None):
        """Use RabbitMQ unless `broker` is another server.

        `replicas` overrides the number of a service's processes, and `ports` a single one's port.
        """
        self.logs = logs
        self.source = source
        self.broker = broker or rabbitmq.any_server()
        self.databases = {
            name: postgresql.any_server(settings=_POSTGRESQL) for name in compose.DATABASES
        }
        self.processes = [
            Process(name, (ports or {}).get(name) or free_port(), logs / f"{name}-{replica}.log")
            for name in compose.PROCESSES
            for replica in range(1, (replicas or {}).get(name, compose.replicas(name)) + 1)
        ]
        addresses = {f"{name}:5432": server.port for name, server in self.databases.items()}
        addresses["rabbitmq:5672"] = self.broker.port
        addresses["payments:8000"] = (
            self.of("payments")[0].port if self.of("payments") else free_port()
        )
        self.host = compose.Host(addresses, alerts=logs / "alerts")
        self.overrides = {}
        """Variables that are added to those of compose.yaml."""
        self._stack = ExitStack()

    def __enter__(self):
        self.host.alerts.mkdir(parents=True, exist_ok=True)
        with ExitStack() as stack:
            for server in (self.broker, *self.databases.values()):
                stack.callback(server.remove)
            stack.callback(self._kill_processes)
            self._start_servers()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def of(self, service):
        return [process for process in self.processes if process.service == service]

    def connect(self, database):
        """Connect to a service's database as the superuser."""
        name = compose.SERVICES[database]["environment"]["POSTGRES_USER"]
        url = self.databases[database].url
        return psycopg.connect(url, dbname=name, autocommit=True, connect_timeout=5)

    def run(self, service, *command):
        """Run a command with a service's variables, as `docker compose run` does."""
        return subprocess.run(
            command or self.host.command(service),
            cwd=self.source,
            env=self._environment(service),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_START_TIMEOUT,
            check=False,
        )

    def run_jobs(self):
        with ThreadPoolExecutor() as threads:
            results = list(threads.map(self.run, compose.JOBS))
        for job, result in zip(compose.JOBS, results, strict=True):
            with (self.logs / f"{job}.log").open("a") as log:
                log.write(result.stdout)
            if result.returncode:
                raise DeploymentFailed(f"{job} exited with {result.returncode}:\n{result.stdout}")

    def start(self, processes):
        """Start the processes, and wait until they pass their health checks."""
        for process in processes:
            with process.log.open("ab") as log:
                process.popen = subprocess.Popen(
                    self.host.command(process.service, process.port),
                    cwd=self.source,
                    env=self._environment(process.service),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,  # Ctrl-C must not reach it before `stop`
                )
        deadline = time.monotonic() + _START_TIMEOUT
        for process in processes:
            while not self._is_healthy(process):
                if process.popen.poll() is not None or time.monotonic() > deadline:
                    raise process.failure("did not become healthy")
                time.sleep(0.2)

    def stop(self, processes):
        """Send the processes SIGTERM, and wait until they have exited cleanly."""
        for process in processes:
            process.popen.terminate()
        for process in processes:
            code = process.popen.wait(_STOP_TIMEOUT)
            # Uvicorn raises the signal again after its shutdown.
            expected = -15 if process.popen.args[0] == "uvicorn" else 0
            if code != expected:
                raise process.failure(f"exited with {code}")
            process.popen = None

    def check_running(self):
        for process in self.processes:
            if process.popen is not None and process.popen.poll() is not None:
                raise process.failure(f"exited with {process.popen.returncode}")

    def prometheus_config(self):
        ports = {name: [process.port for process in self.of(name)] for name in compose.PROCESSES}
        return self.host.prometheus(ports)

    def _environment(self, service):
        programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        inherited = {
            name: os.environ[name] for name in ("HOME", "PYTHONPATH") if name in os.environ
        }
        image = {"PATH": programs, **compose.IMAGE_VARIABLES}
        return inherited | image | self.host.variables(service) | self.overrides

    def _is_healthy(self, process):
        if not _listens(process.port):
            return False
        check = self.host.health_check(process.service, process.port)
        return check is None or self.run(process.service, *check).returncode == 0

    def _start_servers(self):
        """Start them, and create what their images create from the variables."""
        self.broker.begin()
        for name, server in self.databases.items():
            server.start()
            variables = compose.SERVICES[name]["environment"]
            user = sql.Identifier(variables["POSTGRES_USER"])
            role = sql.SQL("create role {} login password {}")
            with psycopg.connect(server.url, autocommit=True) as connection:
                connection.execute(role.format(user, variables["POSTGRES_PASSWORD"]))
                connection.execute(sql.SQL("create database {0} owner {0}").format(user))
        self.broker.wait()
        if isinstance(self.broker, rabbitmq.RabbitmqServer):
            variables = compose.SERVICES["rabbitmq"]["environment"]
            user = variables["RABBITMQ_DEFAULT_USER"]
            account = {"password": variables["RABBITMQ_DEFAULT_PASS"], "tags": "administrator"}
            self.broker.api("PUT", f"/users/{user}", account)
            permissions = dict.fromkeys(("configure", "write", "read"), ".*")
            self.broker.api("PUT", f"/permissions/%2F/{user}", permissions)

    def _kill_processes(self):
        for process in self.processes:
            if process.popen is not None:
                process.popen.kill()
                process.popen.wait()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
