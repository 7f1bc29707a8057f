"""Read the example's compose.yaml, so that it can run without containers."""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "two_services"
SERVICES = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())["services"]
PROMETHEUS = yaml.safe_load((EXAMPLE / "prometheus.yml").read_text())

DATABASES = [name for name, service in SERVICES.items() if service.get("image") == "postgres:18"]
JOBS = [
    name for name, service in SERVICES.items() if "build" in service and "restart" not in service
]
PROCESSES = [name for name, service in SERVICES.items() if "build" in service and name not in JOBS]
IMAGE_VARIABLES = {"PYTHONUNBUFFERED": "1"}

_ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - replaced by loopback
_LISTENING = re.compile(r"(?:0\.0\.0\.0:|--port )(\d+)")


def container_port(name):
    """Return the port on which a process listens inside its container."""
    return int(_LISTENING.search(SERVICES[name]["command"])[1])


def published_port(name):
    """Return the port that Compose publishes on the host, or None."""
    ports = SERVICES[name].get("ports")
    return int(ports[0].split(":")[1]) if ports else None


def replicas(name):
    return SERVICES[name].get("deploy", {}).get("replicas", 1)


@dataclass
class Host:
    """Translates the addresses and volumes of containers to those of this machine."""

    ports: dict[str, int]
    """The loopback port for each address of the compose network, such as `shop-db:5432`."""
    alerts: Path
    """The folder in place of the volume `alerts`."""

    def command(self, name, port=None):
        """Return a service's command; a process listens on `port`."""
        command = SERVICES[name]["command"].replace(_ALL_INTERFACES, "127.0.0.1")
        if port is not None:
            command = command.replace(str(container_port(name)), str(port))
        folder = shlex.quote(str(self.alerts))
        return [word.replace("/alerts/", f"{folder}/") for word in shlex.split(command)]

    def variables(self, name):
        variables = SERVICES[name].get("environment", {})
        return {variable: self._with_local_addresses(text) for variable, text in variables.items()}

    def health_check(self, name, port):
        """Return the command of a process's health check, or None."""
        if "healthcheck" not in SERVICES[name]:
            return None
        _, *words = SERVICES[name]["healthcheck"]["test"]
        return [word.replace(f":{container_port(name)}/", f":{port}/") for word in words]

    def prometheus(self, ports_by_service):
        """Return Prometheus's configuration, with fixed targets in place of Compose's DNS."""
        jobs = []
        for job in PROMETHEUS["scrape_configs"]:
            settings = dict(job)
            (discovery,) = settings.pop("dns_sd_configs")
            ports = [port for name in discovery["names"] for port in ports_by_service[name]]
            targets = [f"127.0.0.1:{port}" for port in ports]
            jobs.append({**settings, "static_configs": [{"targets": targets}]})
        files = [name.replace("/alerts/", f"{self.alerts}/") for name in PROMETHEUS["rule_files"]]
        return {**PROMETHEUS, "rule_files": files, "scrape_configs": jobs}

    def _with_local_addresses(self, text):
        for address, port in self.ports.items():
            text = text.replace(address, f"127.0.0.1:{port}")
        return text
