"""Run Apicurio Registry, which has the API of Confluent's schema registry, in memory."""

import subprocess
from contextlib import asynccontextmanager
from urllib.request import urlopen

from postroom.lab.servers import java
from postroom.lab.servers.postgresql import free_port
from tests.support.servers import missing
from tests.support.waiting import until


def _start(folder, port):
    cache = java.installed("apicurio-*/*.tar.gz")
    if cache is None:
        missing("Apicurio Registry")
    [archive] = cache.glob("*.tar.gz")
    unpack = ["tar", "-xzf", archive, "-C", folder]
    subprocess.run(unpack, check=True)
    [runner] = folder.glob("*-runner.jar")
    options = ["-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}"]
    return subprocess.Popen(java.command(folder, *options, "-jar", str(runner)), cwd=folder)


@asynccontextmanager
async def apicurio(folder):
    """Yield the URL for confluent-kafka's client."""
    port = free_port()
    url = f"http://127.0.0.1:{port}/apis/ccompat/v6"

    def answers():
        assert process.poll() is None
        try:
            with urlopen(f"{url}/subjects", timeout=30):  # noqa: S310 - the URL above
                return True
        except OSError:
            return False

    with _start(folder, port) as process:
        try:
            await until(answers, within=240)
            yield url
        finally:
            process.kill()
