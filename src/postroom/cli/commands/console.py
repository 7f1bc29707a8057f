"""The long-running command `console`."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from importlib.util import find_spec
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from postroom._internal.user_input import decoded
from postroom.app import Postroom
from postroom.cli.confirmation import user_name
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import Consumers, load_function
from postroom.cli.output import eprint
from postroom.cli.runtime import (
    GlobalOptions,
    chosen_consumers,
    covers_all,
    examples,
    global_options,
    is_broker_needed,
    logging_to_stderr,
    opened,
    opened_all,
    run,
    stopped_by_signals,
    warn_of_new_broker,
)
from postroom.errors import SettingsError
from postroom.operations.members import AnyApp, AnyConsumer
from postroom.policies.route import DEFAULT_BROKER

app = typer.Typer()

_DEFAULT_ADDRESS = "127.0.0.1:8025"
_TOKEN = re.compile(r"[\w.~+/=-]{16,512}", re.ASCII)
_LOCAL = {"0.0.0.0": "127.0.0.1", "::": "[::1]"}  # noqa: S104
"""The host to print for an address that stands for all interfaces."""
_UNENCRYPTED = (
    "warning: other machines can reach the console, and its HTTP is not encrypted: put a TLS proxy "
    "in front of it, and give the name in its URL as --allow-host"
)


@app.command(
    epilog=examples(
        "postroom console --demo",
        "postroom console shop.billing:consumer",
        "postroom console --listen 127.0.0.1:9000 --read-only",
    )
)
def console(
    context: typer.Context,
    paths: Consumers = None,
    *,
    listen: Annotated[
        str, typer.Option("--listen", metavar="HOST:PORT", help="Where to listen.")
    ] = _DEFAULT_ADDRESS,
    demo: Annotated[
        bool, typer.Option("--demo", help="Show a small live shop, in a temporary folder.")
    ] = False,
    read_only: Annotated[bool, typer.Option("--read-only", help="Allow no actions.")] = False,
    hosts: Annotated[
        list[str] | None,
        typer.Option("--allow-host", metavar="NAME", help="A host name in its URL; repeatable."),
    ] = None,
    token_file: Annotated[
        Path | None,
        typer.Option("--token-file", metavar="FILE", help="Use this token, not a generated one."),
    ] = None,
    redact: Annotated[
        str | None,
        typer.Option("--redact", metavar="MODULE:FUNCTION", help="Redacts the payloads it shows."),
    ] = None,
) -> None:
    """Serve the web console until SIGTERM or Ctrl-C, and print its URL with a secret token."""
    if not has_web_extra():
        fix = "pip install 'postroom[web]'"
        raise InvalidUsage("the console needs the extra `web`", fix=fix)
    from postroom.web import Console, User, access, server  # noqa: PLC0415 - an extra
    from postroom.web.token_login import TokenLogin  # noqa: PLC0415

    options = context.ensure_object(GlobalOptions)  # the demo imports no application
    if demo and (paths or options.config or options.outbox):
        raise InvalidUsage("--demo goes with no consumers, --config or --outbox")
    consumers = () if demo else chosen_consumers(context, paths)
    hook = None if redact is None else load_function(redact)
    login = TokenLogin(User(user_name() or "operator", role="viewer" if read_only else "operator"))
    if token_file is not None:
        login = replace(login, token=_read_token(token_file))
    with _option("--allow-host", "give only the name"):
        allowed = access.checked_hosts(hosts or ())
    with _option("--listen", "give a free port, as in 127.0.0.1:8026, or 127.0.0.1:0 for any"):
        listener = server.listen(listen)
    bound, port = listener.getsockname()[:2]
    host = _LOCAL.get(bound) or listen.rpartition(":")[0]

    async def work() -> None:
        async with _demo() if demo else _configured(context, consumers) as (postroom, shown):
            application = Console(
                postroom,
                *shown,
                authorize=login.authorize,
                redact=hook,
                allowed_hosts=[*allowed, host],
            )
            stop = asyncio.Event()
            with stopped_by_signals(stop):
                if not ip_address(bound).is_loopback:
                    eprint(_UNENCRYPTED)
                token = "" if token_file else f"?token={login.token}"
                typer.echo(f"http://{host}:{port}/{token}")
                eprint("open this URL in a browser; Ctrl-C stops the console")
                await server.serve(application, listener, stop)

    with listener:
        run(work())


def has_web_extra() -> bool:
    """Return whether the libraries of the console are installed."""
    return all(map(find_spec, ("starlette", "jinja2", "uvicorn")))


@asynccontextmanager
async def _configured(
    context: typer.Context, consumers: Sequence[AnyConsumer]
) -> AsyncIterator[tuple[AnyApp, Sequence[AnyConsumer]]]:
    with logging_to_stderr(global_options(context).settings()) as logs:
        async with (opened_all if covers_all(context) else opened)(context, [logs]) as postroom:
            has_route = any(route.uses_broker for route in postroom.routes)
            if has_route and is_broker_needed(postroom, consumers):
                warn_of_new_broker(postroom, {DEFAULT_BROKER})
            yield postroom, consumers


@asynccontextmanager
async def _demo() -> AsyncIterator[tuple[Postroom, Sequence[AnyConsumer]]]:
    from postroom.web.demo import running_shop  # noqa: PLC0415 - an extra

    with TemporaryDirectory(prefix="postroom-demo-") as directory:
        async with running_shop(Path(directory)) as shop:
            yield shop.postroom, shop.consumers


@contextmanager
def _option(name: str, fix: str) -> Iterator[None]:
    try:
        yield
    except SettingsError as error:
        raise InvalidUsage(f"{name}: {error.reason}", fix=fix) from error


def _read_token(path: Path) -> str:
    try:
        token = decoded(path.read_bytes()).strip()
    except OSError as error:
        raise InvalidUsage(f"cannot read {path}: {error.strerror}") from error
    if not _TOKEN.fullmatch(token):
        raise InvalidUsage(
            f"{path} must have one token of 16 to 512 letters, digits or `_.~+/=-`",
            fix="for example: openssl rand -hex 32 > FILE",
        )
    return token
