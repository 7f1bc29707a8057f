"""Prometheus and promtool, from the system's package."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from importlib.resources import files
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import ProxyHandler, build_opener

from postroom.lab.servers.postgresql import free_port
from tests.support.servers import missing

ALERTS = files("postroom.observe").joinpath("alerts.yml").read_text()
DASHBOARD = json.loads(files("postroom.observe").joinpath("dashboard.json").read_text())
EVERY_SECOND = dict.fromkeys(("scrape_interval", "scrape_timeout", "evaluation_interval"), "1s")

_OPENER = build_opener(ProxyHandler({}))


def program(name):
    return shutil.which(name) or missing("Prometheus")


def promtool(*arguments, cwd=None, text=None):
    command = [program("promtool"), *arguments]
    done = subprocess.run(command, cwd=cwd, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


class Prometheus:
    def __init__(self, port):
        self._url = f"http://127.0.0.1:{port}/api/v1"

    def query(self, expression):
        """Return the labels and value of each series; nothing while the server starts."""
        try:
            url = f"{self._url}/query?{urlencode({'query': expression})}"
            with _OPENER.open(url, timeout=30) as answer:
                result = json.load(answer)["data"]["result"]
        except HTTPError as error:
            with error:
                if error.code != 503:
                    raise ValueError(error.read()) from error
            return []
        except OSError:
            return []
        return [(one["metric"], float(one["value"][1])) for one in result]

    def value(self, expression):
        found = self.query(expression)
        return found[0][1] if found else None

    def alerts(self):
        """Return the names of the alerts that are pending or firing."""
        return {labels["alertname"] for labels, _ in self.query("ALERTS")}


@contextmanager
def scraping(folder, urls, *, intervals=EVERY_SECOND):
    """Run a Prometheus that scrapes these URLs and evaluates the alert rules."""
    config = {
        "global": intervals,
        "rule_files": ["alerts.yml"],
        "scrape_configs": [
            {
                "job_name": "postroom",
                "static_configs": [{"targets": [urlsplit(url).netloc for url in urls]}],
            }
        ],
    }
    folder.mkdir()
    (folder / "alerts.yml").write_text(ALERTS)
    with running(folder, config, free_port()) as server:
        yield server


@contextmanager
def running(folder, config, port):
    """Run a Prometheus with this configuration, and its files in `folder`."""
    (folder / "prometheus.yml").write_text(json.dumps(config))
    command = [
        program("prometheus"),
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address=127.0.0.1:{port}",
        "--log.level=warn",
    ]
    with subprocess.Popen(command, cwd=folder) as process:
        try:
            yield Prometheus(port)
        finally:
            process.kill()
