"""Start, stop, kill and restart a temporary RabbitMQ server."""

import base64
import json
import os
import secrets
import shutil
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from postroom.lab.servers.postgresql import ServerMissing, free_port, own, unprivileged
from postroom.lab.servers.process import ServerProcess

PID_FILES = ("pid", "mapper.pid")
"""The PID files of the server and its port mapper, relative to the server's folder."""
_TIMEOUT = 90.0
_START_TIMEOUT = 240.0
"""A killed node that recovers many quorum queues can need minutes on a busy machine."""
_SETTINGS: Mapping[str, str] = {
    "loopback_users": "none",
    "log.console": "false",
    "log.file.level": "info",
    # Above Postroom's default limits, but small enough for a test to exceed.
    "max_message_size": "4000000",
    # The disk of a test machine may be nearly full, and nothing is kept on it.
    "disk_free_limit.absolute": "50MB",
    "vm_memory_high_watermark.relative": "0.7",
}
_ADVANCED = "[{rabbit, [{dead_letter_worker_publisher_confirm_timeout, 2000}]}].\n"
"""Make quorum queues resend an unconfirmed delayed message after 2,000 ms.

With the default, a retry can be three minutes late after a crash.
"""


class RabbitmqServer(ServerProcess):
    """One server in a folder of its own, with the management plugin.

    The user is `guest`, from loopback only. It brings its own port mapper (epmd), so that no
    process is left behind; run by root, it drops to the user `nobody`.
    """

    def __init__(
        self,
        program: Path,
        *,
        settings: Mapping[str, str] | None = None,
        certificates: Path | None = None,
        home: Path | None = None,
    ) -> None:
        """Use `program` (see `installed()`), with `settings` added to rabbitmq.conf.

        `certificates` holds ca.pem, server.pem and server.key for a TLS port, on which a client can
        log in with a certificate instead of a password.
        """
        super().__init__("RabbitMQ", home)
        self._program = program
        self._settings = {**_SETTINGS, **(settings or {})}
        self._certificates = certificates
        self.mapper_port, self._node_port = free_port(), free_port()
        self.name = f"postroom-{os.getpid()}-{self._node_port}@localhost"
        self.cookie = secrets.token_hex(16)
        self._owns_mapper = True
        self._mapper: subprocess.Popen[bytes] | None = None
        self.port, self.tls_port, self.api_port = free_port(), free_port(), free_port()

    @property
    def url(self) -> str:
        """The server's URL, with the management plugin's port as an option."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}/?management={self.api_port}"

    @property
    def tls_url(self) -> str:
        """The TLS URL, without credentials. It works only if `certificates` was given."""
        return f"amqps://127.0.0.1:{self.tls_port}/"

    def join(self, first: RabbitmqServer) -> None:
        """Join the cluster of `first`, which must run when this server first starts."""
        self.mapper_port, self._owns_mapper = first.mapper_port, False
        self.cookie = first.cookie
        self._settings |= {
            "cluster_formation.peer_discovery_backend": "classic_config",
            "cluster_formation.classic_config.nodes.1": first.name,
            "cluster_formation.classic_config.nodes.2": self.name,
        }

    def begin(self) -> None:
        """Start the server without waiting for it; see `wait`."""
        home = self._folder()
        own(home)
        self._write_files(home)
        if self._mapper is None and self._owns_mapper:
            self._mapper = self._run(
                ["epmd", "-address", "127.0.0.1", "-port", str(self.mapper_port)]
            )
            (home / PID_FILES[1]).write_text(str(self._mapper.pid))
        self._process = self._run([str(self._program)])

    def wait(self) -> None:
        """Wait until the server accepts connections.

        Raises RuntimeError with the server's log on failure.
        """
        deadline = time.monotonic() + _START_TIMEOUT
        while time.monotonic() < deadline:
            if self._process is None or self._process.poll() is not None:
                break
            try:
                self.api("GET", "/overview")
            except OSError:
                time.sleep(0.1)
            else:
                return
        log = self._log()
        self.stop()
        raise RuntimeError(f"RabbitMQ did not start:\n{log}")

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        self.begin()
        self.wait()

    def stop(self, *, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop the server. SIGTERM is a clean shutdown, SIGKILL a crash."""
        process, self._process = self._process, None
        if process is None:
            return
        with suppress(ProcessLookupError):  # it failed to start
            os.killpg(process.pid, how)
            if how is not signal.SIGKILL:
                os.killpg(process.pid, signal.SIGCONT)  # a frozen process cannot handle the signal
        try:
            process.wait(_TIMEOUT)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def flush(self) -> None:
        """Persist the declared topology now; the server does so itself only after some seconds.

        The location of a quorum queue's log is kept in a separate dets file. If a crash loses that
        entry, the queue has no leader and never confirms again.
        """
        self.control("eval", "mnesia:sync_log(), lists:foreach(fun dets:sync/1, dets:all()).")

    def block_publishes(self) -> None:
        """Raise the memory alarm, which blocks publishers but not consumers."""
        self.control("set_vm_memory_high_watermark", "absolute", "1MB")

    def unblock_publishes(self) -> None:
        """Clear the memory alarm."""
        self.control("set_vm_memory_high_watermark", _SETTINGS["vm_memory_high_watermark.relative"])

    def remove(self) -> None:
        """Stop the server and its port mapper, and delete its files."""
        self.stop(how=signal.SIGKILL)
        mapper, self._mapper = self._mapper, None
        if mapper is not None:
            mapper.terminate()
            mapper.wait()
        super().remove()

    def api(self, method: str, path: str, body: object = None) -> object:
        """Send a request to the management API; see `ask`."""
        return ask(self.url, method, path, body)

    def control(self, *arguments: str) -> str:
        """Run rabbitmqctl on this server, and return its output."""
        tool = self._program.with_name("rabbitmqctl")
        done: subprocess.CompletedProcess[str] = subprocess.run(
            [str(tool), "--quiet", "--node", self.name, *arguments],
            env=self._environment(),
            capture_output=True,
            text=True,
            cwd="/",
            check=False,
            **unprivileged(),
        )
        if done.returncode:
            raise RuntimeError(f"rabbitmqctl {arguments[0]}: {done.stderr or done.stdout}")
        return done.stdout

    def _write_files(self, home: Path) -> None:
        settings = {
            "listeners.tcp.1": f"127.0.0.1:{self.port}",
            "management.tcp.ip": "127.0.0.1",
            "management.tcp.port": str(self.api_port),
            **self._settings,
        }
        plugins = ["rabbitmq_management"]
        if self._certificates is not None:
            plugins.append("rabbitmq_auth_mechanism_ssl")
            settings |= {
                "listeners.ssl.1": f"127.0.0.1:{self.tls_port}",
                "ssl_options.cacertfile": f"{self._certificates}/ca.pem",
                "ssl_options.certfile": f"{self._certificates}/server.pem",
                "ssl_options.keyfile": f"{self._certificates}/server.key",
                "ssl_options.verify": "verify_peer",
                "ssl_options.fail_if_no_peer_cert": "false",
                "ssl_cert_login_from": "common_name",
                "auth_mechanisms.1": "PLAIN",
                "auth_mechanisms.2": "EXTERNAL",
            }
        lines = [f"{name} = {value}" for name, value in settings.items()]
        (home / "rabbitmq.conf").write_text("\n".join(lines) + "\n")
        (home / "advanced.config").write_text(_ADVANCED)
        (home / "plugins").write_text(f"[{', '.join(plugins)}].\n")
        (home / "environment").write_text("")
        if not (cookie := home / ".erlang.cookie").exists():
            cookie.write_text(self.cookie)
            cookie.chmod(0o400)
            own(cookie)

    def _run(self, command: list[str]) -> subprocess.Popen[bytes]:
        return self._spawn(command, env=self._environment(), **unprivileged())

    def _environment(self) -> dict[str, str]:
        home = str(self._home)
        path = os.environ.get("PATH", "/usr/bin:/bin")
        if self._program.match("lib/rabbitmq/sbin/*"):  # conda's, which brings its own Erlang
            path = f"{self._program.parents[2]}/erlang/bin:{path}"
        return {
            "PATH": path,
            "LANG": "C.UTF-8",
            "HOME": home,
            "ERL_EPMD_PORT": str(self.mapper_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_CONF_ENV_FILE": f"{home}/environment",
            "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"{home}/advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/plugins",
            "RABBITMQ_MNESIA_BASE": f"{home}/data",
            "RABBITMQ_LOG_BASE": f"{home}/log",
            "RABBITMQ_PID_FILE": f"{home}/pid",
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_DIST_PORT": str(self._node_port),
            # Disable busy waiting, which starves the tests on a two-core machine.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
                "+sbwt none +sbwtdcpu none +sbwtdio none "
                "-kernel inet_dist_use_interface {127,0,0,1}"
            ),
        }

    def _log(self) -> str:
        if self._home is None:
            return ""
        files = [self._home / "output", *sorted((self._home / "log").glob("*.log"))]
        texts = [path.read_text(errors="replace") for path in files if path.exists()]
        return "\n".join(texts)[-3000:]


def installed() -> Path | None:
    """Return a start script; None if there is none.

    One that was added to the PATH comes first, then the RabbitMQ 4 that `make servers` fetched,
    then the system's, which is 3.10 on Debian 12.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    if os.geteuid() == 0:  # the server runs as `nobody`, who cannot read root's home folder
        cache = Path("/var/cache")
    path = os.get_exec_path()
    folders = [
        *(folder for folder in path if folder not in {"/usr/sbin", "/sbin"}),
        str(cache / "postroom/rabbitmq-server-4.2/bin"),
        *path,
        "/usr/lib/rabbitmq/bin",
    ]
    found = shutil.which("rabbitmq-server", path=os.pathsep.join(folders))
    if found is None:
        return None
    # Packages link to a wrapper beside the script; Debian's wrapper runs only as root.
    program = Path(found).resolve().with_name("rabbitmq-server")
    return program if program.exists() else None


def any_server(
    *,
    home: Path | None = None,
    settings: Mapping[str, str] | None = None,
    certificates: Path | None = None,
) -> RabbitmqServer:
    """Return a server, not started. Raises ServerMissing if none is installed."""
    program = installed()
    if program is None:
        raise ServerMissing(
            "no RabbitMQ server is installed: install the system package rabbitmq-server, "
            "or pass the URL of a running server"
        )
    return RabbitmqServer(program, settings=settings, certificates=certificates, home=home)


def ask(url: str, method: str, path: str, body: object = None) -> object:
    """Send a request to the management API of the server at this URL; return the parsed reply.

    `?management=PORT` in the URL sets the port (default 15672). Raises OSError.
    """
    head, _, query = url.partition("?")
    userinfo, _, location = head.partition("://")[2].rpartition("@")
    host = location.partition("/")[0].partition(":")[0]
    options = dict(part.partition("=")[::2] for part in query.split("&") if part)
    request = urllib.request.Request(
        f"http://{host}:{options.get('management', 15672)}/api{path}",
        method=method,
        data=None if body is None else json.dumps(body).encode(),
        headers={
            "Authorization": "Basic "
            + base64.b64encode((userinfo or "guest:guest").encode()).decode(),
            "Content-Type": "application/json",
        },
    )
    # Deleting a virtual host with hundreds of queues takes long on a busy machine.
    timeout = 10 if method == "GET" else _TIMEOUT
    try:
        with urllib.request.urlopen(request, timeout=timeout) as answer:  # noqa: S310 - always http
            reply = answer.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise
    return json.loads(reply) if reply else None


def make_vhost(url: str, name: str) -> str:
    """Create a virtual host on the server at this URL, and return the virtual host's URL."""
    ask(url, "PUT", f"/vhosts/{quote(name, safe='')}", {})
    user = url.partition("://")[2].partition(":")[0]
    allowed = {"configure": ".*", "write": ".*", "read": ".*"}
    ask(url, "PUT", f"/permissions/{quote(name, safe='')}/{user}", allowed)
    head, _, _ = url.partition("?")
    return f"{head.rpartition('/')[0]}/{quote(name, safe='')}"


def remove_vhost(url: str, name: str) -> None:
    """Delete a virtual host and everything in it."""
    ask(url, "DELETE", f"/vhosts/{quote(name, safe='')}")
