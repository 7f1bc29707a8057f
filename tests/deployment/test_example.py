"""examples/two_services runs the same with and without containers, and as its pages say."""

import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from postroom.lab.servers import rabbitmq
from postroom.lab.servers.postgresql import free_port
from tests.deployment import compose
from tests.observe.prometheus import ALERTS, program, promtool
from tests.support.manual import blocks, environment, matches, refused, run, run_console
from tests.support.servers import missing

README = "examples/two_services/README.md"
ARCHIVE = "postroom.tar.gz"
GUIDE = "docs/guides/servers.md"
ADDRESSES = {"shop-db:5432": 1, "billing-db:5432": 2, "rabbitmq:5672": 3, "payments:8000": 4}
HOST = compose.Host(ADDRESSES, alerts=Path("/alerts"))
BUILT = [*compose.JOBS, *compose.PROCESSES]


def block_with(text):
    """Return the first block of the README that contains the text."""
    return next(block.text for block in blocks(README) if text in block.text)


def orders_with(variables):
    """Return the README's orders and commands; `variables` is the line that prepares `postroom`."""
    text = block_with("/orders/42 --json") + block_with("/orders/43 --json")
    text = text.replace("$ postroom", f"$ {variables} && postroom")
    # A busy machine needs longer than a reader's.
    return text.replace("sleep 2", "sleep 10").replace("curl", "curl --noproxy '*'")


def copy_of_example(folder):
    installed = shutil.ignore_patterns(".venv", "*.db*", ARCHIVE)
    return shutil.copytree(compose.EXAMPLE, folder / "example", ignore=installed)


def test_make_example_starts_every_service():
    images = {name: s["image"] for name, s in compose.SERVICES.items() if name not in BUILT}

    assert compose.DATABASES == ["shop-db", "billing-db"]
    assert images.keys() == {*compose.DATABASES, "rabbitmq", "prometheus"}
    assert images["rabbitmq"] == "rabbitmq:4"


@pytest.mark.parametrize("name", BUILT)
def test_a_service_differs_from_its_container_only_in_addresses(name):
    service = compose.SERVICES[name]
    port = compose.container_port(name) if name in compose.PROCESSES else None
    variables = json.dumps(HOST.variables(name))
    for address, local_port in ADDRESSES.items():
        assert address not in variables
        variables = variables.replace(f"127.0.0.1:{local_port}", address)
    command = [word.replace("127.0.0.1", "0.0.0.0") for word in HOST.command(name, port)]  # noqa: S104

    assert json.loads(variables) == service.get("environment", {})
    assert command == shlex.split(service["command"])
    # Any other key, such as `entrypoint` or `env_file`, would apply only to the container.
    assert service.keys() <= {
        *("build", "command", "environment", "healthcheck", "deploy", "ports", "volumes"),
        *("depends_on", "restart", "stop_grace_period", "init"),
    }


def test_the_image_sets_no_variable_that_make_example_lacks():
    dockerfile = (compose.EXAMPLE / "Dockerfile").read_text()

    assert re.findall(r"^(?:ENV|ENTRYPOINT) (.+)$", dockerfile, re.MULTILINE) == [
        f"{name}={value}" for name, value in compose.IMAGE_VARIABLES.items()
    ]


@pytest.mark.parametrize("name", BUILT)
def test_a_service_is_built_from_the_folder_and_is_not_pid_1(name):
    service = compose.SERVICES[name]

    assert (service["build"], service["init"]) == (".", True)


def test_the_image_copies_only_files_of_the_folder():
    dockerfile = (compose.EXAMPLE / "Dockerfile").read_text()
    sources = " ".join(re.findall(r"^COPY (.+) \S+$", dockerfile, re.MULTILINE)).split()

    absent = {source for source in sources if not (compose.EXAMPLE / source).exists()}

    assert ARCHIVE in sources
    assert absent <= {ARCHIVE}


def test_the_requirements_take_postroom_from_the_archive():
    lines = (compose.EXAMPLE / "requirements.txt").read_text().splitlines()

    names = [line.partition("[")[0] for line in lines if not line.startswith("#")]

    assert [name for name in names if "postroom" in name] == [f"./{ARCHIVE}"]
    assert "pytest" in names


def test_the_commands_of_the_services_exist():
    commands = [compose.SERVICES[name]["command"] for name in BUILT]
    lines = re.findall(r'postroom [a-z][^"\n]*', "\n".join(commands))

    assert len(lines) == 8
    assert [refused(line) for line in lines] == [""] * 8


def test_prometheus_scrapes_every_worker_and_monitor():
    scraped = {
        name: discovery["port"]
        for job in compose.PROMETHEUS["scrape_configs"]
        for discovery in job["dns_sd_configs"]
        for name in discovery["names"]
    }

    exporters = [
        name for name in compose.PROCESSES if name.endswith(("-relay", "-worker", "-monitor"))
    ]
    assert scraped == {name: compose.container_port(name) for name in exporters}


def test_the_guide_quotes_the_example():
    source = "\n".join(path.read_text() for path in compose.EXAMPLE.glob("*/*.py"))
    fragments = (block for block in blocks(GUIDE) if block.title is None)
    quotes = [block.text for block in fragments if block.language == "python"]

    assert quotes
    for quote in quotes:
        assert textwrap.indent(quote, "    ") in source


@pytest.mark.soak
def test_compose_accepts_the_file():
    if shutil.which("micromamba") is None:
        missing("Docker Compose, which micromamba fetches,")
    fetch = [compose.ROOT / ".ci" / "conda", "docker-compose", "5"]
    prefix = subprocess.run(fetch, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    command = [f"{prefix}/bin/docker-compose", "config", "--format", "json"]

    output = subprocess.run(command, cwd=compose.EXAMPLE, stdout=subprocess.PIPE, check=True).stdout

    services = json.loads(output)["services"]
    assert services.keys() == compose.SERVICES.keys()
    for name in BUILT:
        assert services[name]["command"] == shlex.split(compose.SERVICES[name]["command"])
        assert services[name].get("environment") == compose.SERVICES[name].get("environment")


@pytest.mark.soak
def test_prometheus_accepts_its_configuration(tmp_path):
    (tmp_path / "postroom.yml").write_text(ALERTS)
    config = (compose.EXAMPLE / "prometheus.yml").read_text().replace("/alerts", str(tmp_path))
    (tmp_path / "prometheus.yml").write_text(config)

    promtool("check", "config", "prometheus.yml", cwd=tmp_path)


@pytest.mark.soak
def test_the_tests_of_the_example_pass(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    run_console(block_with("-m pytest"), copy_of_example(tmp_path))


def test_start_sh_names_a_missing_archive(tmp_path):
    script = copy_of_example(tmp_path) / "start.sh"

    done = subprocess.run([script], capture_output=True, text=True, check=False)

    assert done.returncode == 1
    assert f"{ARCHIVE} is missing; README.md" in done.stderr


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_copy_starts_with_one_command_and_passes_its_tests(tmp_path):
    copy = copy_of_example(tmp_path)
    ports = {port: str(free_port()) for port in ("8000", "8001", "8025")}

    def on_free_ports(text):
        return re.sub("|".join(ports), lambda port: ports[port[0]], text)

    for name in ("Procfile", "local.env"):
        (copy / name).write_text(on_free_ports((copy / name).read_text()))
    run(block_with("archive HEAD").replace("~/postroom", shlex.quote(str(compose.ROOT))), copy)
    (command,) = re.findall(r"\| Only Python \| `(.+?)`", (copy / "README.md").read_text())
    options = {"cwd": copy, "env": environment(), "stdout": subprocess.PIPE, "text": True}

    with subprocess.Popen([command], **options) as example:
        try:
            printed = ""
            while not all(f"http://127.0.0.1:{port}" in printed for port in ports.values()):
                line = example.stdout.readline()
                assert line, printed
                printed += line
            run_console(on_free_ports(orders_with(". ./local.env")), copy)
        finally:
            example.send_signal(signal.SIGINT)
            printed = example.communicate()[0]

    assert printed.count(" stopped (rc=") == 5, printed
    run_console(block_with("-m pytest").replace("$ ", "$ . .venv/bin/activate && "), copy)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.timeout(400)
def test_make_example_and_the_commands_of_the_readme(tmp_path):
    if rabbitmq.installed() is None:
        missing("RabbitMQ")
    program("prometheus")
    command = [sys.executable, "-m", "tests.deployment", "--logs", tmp_path]
    options = {"cwd": compose.ROOT, "env": environment(), "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **options) as example:
        try:
            printed = ""
            while "Ctrl-C" not in printed:
                line = example.stdout.readline()
                assert line, printed
                printed += line
            (command,) = (block for block in blocks(GUIDE) if "$ make example" in block.text)
            shown = command.text.removeprefix("$ make example\n")
            assert matches(shown, printed), printed
            shop = re.search(r"(http://\S+)/docs", printed)[1]
            payments = re.search(r"(http://\S+)/charges", printed)[1]
            text = orders_with(f". {tmp_path}/billing-worker.env")
            text = text.replace("http://127.0.0.1:8000", shop)
            text = text.replace("http://127.0.0.1:8001", payments)
            run_console(text, compose.EXAMPLE)
        finally:
            example.terminate()
            example.communicate()

    assert example.returncode == 0
