"""The long-running command `dev`."""

import asyncio
import os
import secrets
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from postroom._internal.tasks import task_group, unless_stopped
from postroom.app import in_background
from postroom.cli.commands.console import has_web_extra
from postroom.cli.commands.setup import create_tables
from postroom.cli.commands.topology import create_topology
from postroom.cli.commands.workers import EventLoop, RunConsumers, consumers_to_run, serve
from postroom.cli.confirmation import user_name
from postroom.cli.event_loop import Loop
from postroom.cli.exit_codes import Exit, InvalidUsage
from postroom.cli.output import eprint
from postroom.cli.runtime import GlobalOptions, examples, run, stopped_by_signals
from postroom.cli.worker_process import Launcher, Parent
from postroom.errors import SettingsError
from postroom.operations.members import AnyApp, AnyConsumer
from postroom.settings import PREFIX

app = typer.Typer()

_HOST = "127.0.0.1"
_STOP_TIMEOUT = 10.0
"""Seconds after which a worker that does not stop is killed."""
_DEBOUNCE_MS = 300
"""Writes to a SQLite file in the folder extend a group of changes up to this limit."""
_NO_CONSOLE = "note: the console needs the extra `web`: pip install 'postroom[web]'"
_NO_RELOAD = "note: restarts on changes need the extra `reload`: pip install 'postroom[reload]'"


@app.command(
    epilog=examples(
        "postroom --app shop:app dev", "postroom dev shop.billing:consumer --listen 127.0.0.1:9000"
    )
)
def dev(
    context: typer.Context,
    paths: RunConsumers = None,
    *,
    address: Annotated[
        str,
        typer.Option("--listen", metavar="HOST:PORT", help=f"The console's address, on {_HOST}."),
    ] = f"{_HOST}:8025",
    loop: EventLoop = Loop.AUTO,
) -> None:
    """Like `run`, for development: create tables and topology, and serve the console.

    It restarts when a Python or settings file changes, also after an error.
    """
    if parent := Parent.of_this_process():
        consumers = consumers_to_run(context, paths)
        setup = partial(_prepared, consumers=consumers, **parent.options)
        serve(context, consumers, loop=loop, parent=parent, setup=setup)
        return
    if not address.startswith(f"{_HOST}:"):
        fix = f"give {_HOST}:PORT, or use `postroom console` for other hosts"
        raise InvalidUsage(f"--listen: `dev` listens only on {_HOST}", fix=fix)
    # This process never imports the application, so that it survives errors in it.
    launcher = Launcher.repeating("dev")
    config = context.ensure_object(GlobalOptions).config or os.environ.get(f"{PREFIX}CONFIG")
    # It owns the console's socket and token, so that the URL stays valid after a restart.
    descriptor, bound, token = None, None, secrets.token_urlsafe(32)
    with ExitStack() as stack:
        if has_web_extra():
            listener = stack.enter_context(_listen(address))
            bound = f"{_HOST}:{listener.getsockname()[1]}"
            if sys.platform == "win32":
                listener.close()  # a socket stays tied to its first loop, so each worker binds anew
            else:
                descriptor = listener.fileno()
            typer.echo(f"console: http://{bound}/?token={token}")
        else:
            eprint(_NO_CONSOLE)
        watched = Path(config).resolve() if config else None
        run(_reload(launcher, watched, descriptor, bound, token))


def _listen(address: str) -> socket.socket:
    from postroom.web.server import listen  # noqa: PLC0415 - an extra

    try:
        return listen(address)
    except SettingsError as error:
        fix = "give --listen a free port, or 127.0.0.1:0 for any"
        raise InvalidUsage(error.reason, fix=fix) from error


async def _reload(
    launcher: Launcher, config: Path | None, descriptor: int | None, address: str | None, token: str
) -> None:
    """Run one worker, and replace it after each change."""
    stop, changed = asyncio.Event(), asyncio.Event()
    inherited = [] if descriptor is None else [descriptor]
    with stopped_by_signals(stop):
        async with task_group() as group:
            if watching := find_spec("watchfiles") is not None:
                group.create_task(_watch(Path.cwd(), config, changed, stop))
                if config and config.parent.is_dir() and not config.is_relative_to(Path.cwd()):
                    group.create_task(_watch(config.parent, config, changed, stop))
            else:
                eprint(_NO_RELOAD)
            group.create_task(stop.wait()).add_done_callback(lambda _: changed.set())
            while not stop.is_set():
                changed.clear()
                async with launcher.started(
                    inherited=inherited, descriptor=descriptor, address=address, token=token
                ) as worker:
                    code = await unless_stopped(worker.process.wait(), changed)
                    await worker.stop(_STOP_TIMEOUT)
                if code is not None and code != Exit.REPLACE and not changed.is_set():
                    if not watching:
                        raise typer.Exit(code if code >= 0 else 128 - code)
                    eprint(f"the worker {worker.outcome()}; waiting for a file to change")
                    await changed.wait()


async def _watch(
    folder: Path, config: Path | None, changed: asyncio.Event, stop: asyncio.Event
) -> None:
    """Set `changed` when `config` changes, or a source file in the working directory."""
    from watchfiles import awatch  # noqa: PLC0415 - an extra

    is_project = folder == Path.cwd()

    def matters(_: object, name: str) -> bool:
        return Path(name) == config or (is_project and _is_source(os.path.relpath(name, folder)))

    async for changes in awatch(
        folder,
        watch_filter=matters,
        debounce=_DEBOUNCE_MS,
        stop_event=stop,
        recursive=is_project,
        ignore_permission_denied=True,
    ):
        eprint(f"{min(Path(name).name for _, name in changes)} changed: restarting")
        changed.set()


def _is_source(relative_path: str) -> bool:
    path = Path(relative_path)
    if path.name == ".env":
        return True
    return path.suffix in {".py", ".toml"} and not any(
        part.startswith(".") or part in {"site-packages", "node_modules"} for part in path.parts
    )


@asynccontextmanager
async def _prepared(
    host: AnyApp,
    *,
    consumers: Sequence[AnyConsumer],
    descriptor: int | None,
    token: str,
    address: str | None = None,
) -> AsyncIterator[None]:
    """Create tables and topology, then serve the console on the parent's socket or address."""
    await create_tables(host, consumers)
    await create_topology(host, consumers)
    if descriptor is not None:
        listener = socket.socket(fileno=descriptor)
    elif address is not None:
        listener = _listen(address)
    else:
        yield
        return
    from postroom.web import Console, User, server  # noqa: PLC0415 - an extra
    from postroom.web.token_login import TokenLogin  # noqa: PLC0415

    login = TokenLogin(User(user_name() or "operator", role="operator"), token)
    console = Console(host, *consumers, authorize=login.authorize, allowed_hosts=[_HOST])
    with listener:
        listener.set_inheritable(False)
        async with in_background(partial(server.serve, console, listener)):
            yield
