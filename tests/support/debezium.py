"""A standalone Kafka Connect worker with Debezium, on loopback."""

import json
import os
import shutil
import urllib.request
from pathlib import Path

from postroom.lab.servers.postgresql import free_port
from postroom.lab.servers.process import ServerProcess

_JVM = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
_JSON = "org.apache.kafka.connect.json.JsonConverter"


def installed() -> Path | None:
    """Return the folder with the libraries that `.ci/debezium` fetched; None without Java."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "postroom"
    found = sorted(cache.glob("debezium-*"))
    return found[-1] if found and shutil.which("java") else None


class Connect(ServerProcess):
    """Keeps its offsets across restarts, but not its connectors."""

    def __init__(self, home: Path, kafka: str, password: str) -> None:
        super().__init__("Kafka Connect", home)
        self._kafka = kafka
        self._password = password
        self._url = f"http://127.0.0.1:{free_port()}"
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def start(self, connector: str) -> None:
        """Start the worker, and post this JSON to its REST API."""
        settings = {
            "bootstrap.servers": self._kafka,
            "listeners": self._url,
            "key.converter": _JSON,
            "value.converter": _JSON,
            "offset.storage.file.filename": self._folder() / "offsets",
            "offset.flush.interval.ms": 1000,
            "plugin.discovery": "service_load",
            "config.providers": "env",
            "config.providers.env.class": (
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
            ),
        }
        file = self._folder() / "worker.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        java = ["java", *_JVM, "-cp", f"{installed()}/*", main, str(file)]
        self._serve(["env", f"DEBEZIUM_PASSWORD={self._password}", *java])
        # The worker has bound its port once it logs this.
        self._wait(lambda: "Kafka Connect started" in (self._folder() / "output").read_text())
        request = urllib.request.Request(  # noqa: S310 - loopback
            f"{self._url}/connectors", connector.encode(), {"Content-Type": "application/json"}
        )
        with self._opener.open(request, timeout=90) as response:
            assert json.load(response)["name"] == json.loads(connector)["name"]

    def kill(self) -> None:
        """Kill the worker, and set its log aside."""
        super().kill()
        if (log := self._folder() / "output").exists():
            log.rename(log.with_suffix(f".{len(list(self._folder().glob('output.*')))}"))
