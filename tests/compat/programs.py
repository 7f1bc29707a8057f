"""Run the programs that were recorded with a release, and compare their output.

    python -m tests.compat.programs [--source FOLDER] PROGRAM ...

A program is `releases/VERSION/programs/NAME.py`, or a folder `NAME` with a `program.py`. It runs as
`program.py` in an empty folder, beside `shell.py`. Its docstring has this form:

    What the program shows.

    docs/explain/guarantees.md: "A sentence of that release's manual."
    Servers: postgresql kafka

    Expected output:

        first line

`Servers` is optional. The program finds each in a variable such as POSTGRESQL_URL.
"""

import argparse
import ast
import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

import postroom
from tests.compat.recordings import RELEASES
from tests.support import kafka, postgresql, rabbitmq, servers

SOURCE = Path(postroom.__file__).parents[1]
TIMEOUT = 170


@contextmanager
def _kafka_server(url):
    """Kafka has no namespaces, so a program chooses unique names."""
    kafka.wait(url)
    yield url


@contextmanager
def _rabbitmq_vhost(url):
    with rabbitmq.sandbox(url) as sandbox:
        yield sandbox.url


# For each name: the product, how to find its servers, and how to get a URL for one program.
SERVERS = {
    "postgresql": ("PostgreSQL", servers.postgresql_servers, postgresql.database),
    "rabbitmq": ("RabbitMQ", servers.rabbitmq_servers, _rabbitmq_vhost),
    "kafka": ("Kafka", servers.kafka_servers, _kafka_server),
    # On these too, a program chooses unique names and removes what it has created.
    "nats": ("NATS", servers.nats_servers, nullcontext),
    "redis": ("Redis", servers.redis_servers, nullcontext),
    "sqs": ("ElasticMQ", servers.sqs_servers, nullcontext),
}


@dataclass(frozen=True)
class Program:
    path: Path

    @property
    def release(self):
        return self.path.parents[1]

    @property
    def name(self):
        return self.path.stem

    @property
    def files(self):
        """Return each file by its path in the folder in which the program runs."""
        if self.path.is_file():
            return {"program.py": self.path}
        paths = (path for path in sorted(self.path.rglob("*")) if "__pycache__" not in path.parts)
        return {path.relative_to(self.path).as_posix(): path for path in paths if path.is_file()}

    @property
    def docstring(self):
        return ast.get_docstring(ast.parse(self.files["program.py"].read_text("utf-8")))

    @property
    def expected_output(self):
        _, _, output = self.docstring.partition("\nExpected output:\n")
        assert output.strip(), f"{self.path} states no expected output"
        return dedent(output).strip()

    @property
    def quotes(self):
        """Return pairs of a page and a sentence that the program relies on."""
        return re.findall(r'(?ms)^([\w/.-]+\.md): "(.*?)"$', self.docstring)

    @property
    def servers(self):
        return " ".join(re.findall(r"(?m)^Servers: (.*)$", self.docstring)).split()

    def checksum(self):
        digest = hashlib.sha256()
        for name, path in self.files.items():
            digest.update(f"{name}\0{path.read_text('utf-8')}\0".encode())
        return digest.hexdigest()

    def failure(self, folder, source=SOURCE):
        """Run the program on the package in `source`; return what went wrong, or None."""
        shutil.copy(Path(__file__).with_name("shell.py"), folder)
        for name, path in self.files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, folder / name)
        with ExitStack() as stack:
            urls = {f"{name.upper()}_URL": _own_url(name, stack) for name in self.servers}
            exit_code, output, log = _run(folder, urls | {"PYTHONPATH": str(source)})
        if (exit_code, output.strip()) == (0, self.expected_output):
            return None
        return (
            f"Expected:\n{self.expected_output}\n\n"
            f"Got, with exit code {exit_code}:\n{output}\n"
            f"Log:\n{log[-8000:]}"
        )


def programs_of(release):
    paths = sorted((release / "programs").glob("[a-z]*"))
    return [Program(path) for path in paths]


def all_programs():
    return [program for release in sorted(RELEASES.iterdir()) for program in programs_of(release)]


def _own_url(name, stack):
    product, find_servers, sandbox = SERVERS[name]
    available = find_servers() or servers.missing(product)
    return stack.enter_context(sandbox(available[0].url))


def _run(folder, variables):
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("POSTROOM_", "DJANGO_"))
    }
    output, log = folder / "program.out", folder / "program.log"
    with output.open("w") as stdout, log.open("w") as stderr:
        process = subprocess.Popen(
            [sys.executable, "program.py"],
            cwd=folder,
            env=inherited | variables,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    with suppress(subprocess.TimeoutExpired):
        process.wait(TIMEOUT)
    # A program that fails can leave workers behind.
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    return process.wait(), output.read_text("utf-8"), log.read_text("utf-8", "replace")


def _plain_text(markdown):
    without_links = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", markdown)
    return " ".join(without_links.replace("**", "").split())


def misquotes(program, tree):
    """Return the program's quotes that the manual in `tree` lacks."""
    assert program.quotes, f"{program.path} quotes no sentence of the manual"
    return [
        sentence
        for page, sentence in program.quotes
        if _plain_text(sentence) not in _plain_text((tree / page).read_text("utf-8"))
    ]


def record(release, tree):
    """Check each program against the release's manual and code, and return the checksums."""
    checksums = {}
    for program in programs_of(release):
        assert not (wrong := misquotes(program, tree)), f"{program.name} misquotes: {wrong}"
        with TemporaryDirectory() as folder:
            failure = program.failure(Path(folder), tree / "src")
        assert failure is None, f"{program.name} fails on its release.\n{failure}"
        checksums[program.name] = program.checksum()
    return checksums


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("programs", nargs="+", type=Path)
    parser.add_argument("--source", type=Path, default=SOURCE, help="the `src` of another commit")
    args = parser.parse_args()
    failed = False
    for path in args.programs:
        with TemporaryDirectory() as folder:
            failure = Program(path).failure(Path(folder), args.source.resolve())
        sys.stdout.write(f"FAILED {path}\n{failure}\n" if failure else f"passed {path}\n")
        failed = failed or failure is not None
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
