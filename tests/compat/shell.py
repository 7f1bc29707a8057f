"""How a release's programs start processes, wait and read results. It is copied beside each."""

import asyncio
import gc
import importlib
import inspect
import json
import logging
import multiprocessing
import os
import re
import runpy
import shlex
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from functools import cache
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryFile
from urllib.parse import urlsplit

from postroom import Query, State

COMMAND = [sys.executable, "-m", "postroom"]
DEADLINE = 90


def postroom(*arguments, check=True, **options):
    """Run a command to its end, and return its exit code and output."""
    result = subprocess.run(
        [*COMMAND, *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
        **options,
    )
    sys.stderr.write(result.stdout + result.stderr)
    if check:
        result.check_returncode()
    return result


@contextmanager
def running(*arguments, **options):
    """Start a command such as `run`, and stop it with SIGTERM at the end of the block."""
    options = {"stdout": sys.stderr} | options
    with subprocess.Popen([*COMMAND, *arguments], **options) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(DEADLINE)
            finally:
                process.kill()


def until(condition):
    """Return the first true result of `condition`."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE} seconds")
        time.sleep(0.02)
    return result


async def eventually(condition):
    """Like `until`, on an event loop; `condition` may return an awaitable."""
    deadline = time.monotonic() + DEADLINE
    while True:
        result = condition()
        if result := await result if inspect.isawaitable(result) else result:
            return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE} seconds")
        await asyncio.sleep(0.05)


def run_program(*arguments):
    """Run `program.py` with these arguments in another process, and return its exit code."""
    command = [sys.executable, "program.py", *arguments]
    return subprocess.run(command, stdout=sys.stderr, timeout=DEADLINE, check=False).returncode


def sql(path, statement):
    """Commit one statement on a SQLite file, and return the first column of its rows."""
    with closing(sqlite3.connect(path, timeout=DEADLINE)) as connection, connection:
        return [row[0] for row in connection.execute(statement)]


def free_address():
    """Return `HOST:PORT` for `--listen`."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def get(url):
    """Return the status and the JSON of an HTTP response; the status is None if there is none."""
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=DEADLINE)) as connection:
        try:
            connection.request("GET", parts.path)
            response = connection.getresponse()
        except ConnectionError:
            return None, {}
        return response.status, json.load(response)


async def drain(app):
    """Run an open application's relay and consumers until nothing is ready or in flight."""
    names = {consumer.name for consumer in app.consumers if consumer.broker}

    async def has_ready_rows():
        return bool(await app.store.find(Query(states=[State.READY]), limit=1))

    async def is_empty():
        if await has_ready_rows():
            return False
        queues = [queue for queue in await app.broker.queues() if queue.group] if names else []
        if names - {queue.group for queue in queues} or any(q.ready or q.out for q in queues):
            return False
        return not await has_ready_rows()  # a consumer may have stored a message meanwhile

    async with AsyncExitStack() as stack:
        await stack.enter_async_context(app.running_relay())
        for consumer in app.consumers:
            await stack.enter_async_context(app.running_consumer(consumer))
        await eventually(is_empty)


def raised(function, *arguments, **options):
    """Return the name of the exception's nearest public or built-in class, or "nothing"."""
    try:
        function(*arguments, **options)
    except Exception as error:  # noqa: BLE001 - its class is the result
        modules = {"builtins", "postroom.errors"}
        return next(kind.__name__ for kind in type(error).__mro__ if kind.__module__ in modules)
    return "nothing"


@contextmanager
def logged(name="postroom"):
    """Yield the list of what that logger receives during the block, from warnings up."""
    records = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = records.append
    logging.getLogger(name).addHandler(handler)
    try:
        yield records
    finally:
        logging.getLogger(name).removeHandler(handler)


# Importing these takes most of a short command's time. One that a release lacks is only slower.
_PRELOADED = """
    sqlalchemy.orm sqlalchemy.dialects.sqlite postroom.cli.main postroom.consumer.runtime
    postroom.stores.sqlite postroom.brokers.sqlite postroom.integrations.sqlalchemy
    postroom.sessions.database pydantic.fields pydantic.main pydantic.type_adapter
    typer.rich_utils
"""


@cache
def _preload():
    for name in _PRELOADED.split():
        with suppress(ImportError):
            importlib.import_module(name)
    gc.freeze()  # a collection in a child would copy every page


def _run_python(arguments, variables, folder, files):
    os.chdir(folder)
    os.environ.update(variables)
    for number, file in enumerate(files, 1):
        os.dup2(file.fileno(), number)
    sys.path.insert(0, str(Path.cwd()))
    match arguments:
        case ["-m", module, *rest]:
            sys.argv = [module, *rest]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code]:
            exec(code, {"__name__": "__main__"})  # noqa: S102 - a guide's own command
        case _:
            sys.argv = arguments
            runpy.run_path(arguments[0], run_name="__main__")


def forked(line, folder="."):
    """Run `[NAME=VALUE ...] python ...`, or a module such as `postroom ...`, in a forked process.

    That costs a fraction of a new interpreter. The caller must have no thread or open database.
    """
    _preload()
    words, variables = shlex.split(line), {}
    while "=" in words[0]:
        name, _, variables[name] = words.pop(0).partition("=")
    arguments = words[1:] if words[0] == "python" else ["-m", *words]
    with TemporaryFile("w+") as stdout, TemporaryFile("w+") as stderr:
        process = multiprocessing.get_context("fork").Process(
            target=_run_python, args=(arguments, variables, folder, (stdout, stderr))
        )
        process.start()
        process.join(DEADLINE)
        process.kill()
        process.join()
        stdout.seek(0)
        stderr.seek(0)
        result = subprocess.CompletedProcess(words, process.exitcode, stdout.read(), stderr.read())
    sys.stderr.write(f"$ {line}\n{result.stdout[-2000:]}{result.stderr[-2000:]}")
    return result


def _type(command, folder):
    """Return what a page's command prints, and its exit code unless that is 0."""
    is_python = re.match(r"(\w+=\S+ )*(postroom|python|flask|alembic) ", command)
    if is_python and not command.endswith("  # shell"):
        result = forked(command, folder)
    else:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        result = subprocess.run(  # noqa: S602 - a guide's own command
            command,
            shell=True,
            cwd=folder,
            env=os.environ | {"PATH": path},
            stdout=subprocess.PIPE,
            text=True,
            timeout=DEADLINE,
            check=False,
        )
    return result.stdout + (f"exit code {result.returncode}" if result.returncode else "")


def follow(page):
    """Save a frozen guide's files and run its commands; print each output that differs.

    `...` stands for any text. A command that ends with `  # shell` is not forked.
    """
    folder = Path(page).with_suffix("")
    folder.mkdir()
    blocks = r'(?ms)^```\w+(?: title="(.+?)")?( append)?\n(.*?)^```$'
    count, exported = 0, "COLUMNS=160 PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "
    for title, append, text in re.findall(blocks, Path(page).read_text("utf-8")):
        if title:
            (folder / title).parent.mkdir(parents=True, exist_ok=True)
            with (folder / title).open("a" if append else "w", encoding="utf-8") as file:
                file.write(text)
            continue
        for command, shown in re.findall(r"(?m)^\$ (.+)\n((?:(?!\$ ).*\n)*)", text):
            if command.startswith("export "):
                exported += command.removeprefix("export ") + " "
                continue
            printed = _type(exported + command, folder).strip()
            pattern = ".*".join(map(re.escape, shown.strip().split("...")))
            # `...` must not hide a failure.
            has_exit_code = [bool(re.search(r"exit code -?\d+$", one)) for one in (shown, printed)]
            if re.fullmatch(pattern, printed, re.DOTALL) and len(set(has_exit_code)) == 1:
                count += 1
            else:
                sys.stdout.write(f"$ {command}\n{printed}\n")
    sys.stdout.write(f"{folder}: {count} as shown\n")
