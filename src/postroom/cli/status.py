"""The read-only commands `status` and `show`."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Annotated

import typer
from rich.live import Live

from postroom import doctor as doctors
from postroom.cli.confirmation import ALL
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import older_than, spellings
from postroom.cli.loader import Consumers, consumers_at
from postroom.cli.output import document, entry_document, out, say, show_entry
from postroom.cli.overview import Overview, as_document, as_screen, overview
from postroom.cli.runtime import Json, examples, fail_if, opened, run, stopped_by_signals
from postroom.store import Query, consumer_of

app = typer.Typer()

_DELETED = "sent messages are deleted by prune, or at once without keep_sent"
_WHOLE = "the whole id is needed, and this looks like the beginning of one"
_SHORTENED = re.compile(r"[0-9a-f]{4,8}|[0-9a-f]{8}-[0-9a-f-]{0,26}", re.IGNORECASE)


@app.command(
    epilog=examples(
        "postroom status",
        "postroom status shop.billing:consumer  # its database and queue too",
        "postroom status --watch 2",
        "postroom status --check --max-age 10m  # exit code 1 if something is wrong",
        "postroom status --json | jq .outbox.unsent",
    )
)
def status(
    context: typer.Context,
    paths: Consumers = None,
    *,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 1 if there is any problem.")
    ] = False,
    max_age: Annotated[
        str | None,
        typer.Option(
            "--max-age",
            help="A message that waits longer is a problem; else 5m in the outbox, 15m in a queue.",
        ),
    ] = None,
    watch: Annotated[
        float | None,
        typer.Option("--watch", min=0.1, help="Show it again every so many seconds."),
    ] = None,
    as_json: Json = False,
) -> None:
    """Show the outbox, the relays, the queues and what is wrong; needs no relay running."""
    if watch and (as_json or check):
        raise CommandFailed(Exit.USAGE, "--watch goes with neither --json nor --check")
    limit = None if max_age is None else older_than(max_age, "--max-age")
    consumers = consumers_at(paths)

    async def work() -> tuple[bool, bool]:
        async with opened(context) as postroom:
            prepared = [await postroom.prepare(each) for each in consumers]
            doubted = list(prepared)

            async def look() -> Overview:
                # Stop checking once it passes: on SQLite the check takes the write lock.
                apart = [(each, one) for each in doubted if (one := await doctors.apart(each))]
                doubted[:] = [each for each, _ in apart]
                return await overview(postroom, prepared, [one for _, one in apart])

            if watch:
                await _watch(look, limit, watch)
                return False, False
            seen = await look()
            problems = seen.problems(limit)
            if as_json:
                document(as_document(seen, problems))
            else:
                out().print(as_screen(seen, problems))
            return bool(problems), any(one.error for one in seen.brokers)

    problems, away = run(work())
    fail_if(check and problems)
    if away:
        raise typer.Exit(int(Exit.UNREACHABLE))


async def _watch(
    look: Callable[[], Awaitable[Overview]], limit: timedelta | None, seconds: float
) -> None:
    """Refresh the status periodically, until SIGTERM or Ctrl-C."""
    stop = asyncio.Event()
    console = out()
    with stopped_by_signals(stop), Live(console=console, auto_refresh=False) as live:
        while not stop.is_set():
            seen = await look()
            screen = as_screen(seen, seen.problems(limit))
            if console.is_terminal:
                live.update(screen, refresh=True)
            else:
                console.print(screen)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await stop.wait()


@app.command(
    epilog=examples(
        "postroom show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --json | jq .payload",
    )
)
def show(
    context: typer.Context,
    message_id: Annotated[str, typer.Argument(metavar="ID", help="The message's id.")],
    *,
    route: Annotated[
        str | None, typer.Option("--route", help="Where several have it: the one of this route.")
    ] = None,
    as_json: Json = False,
) -> None:
    """Show one message of the outbox with everything that is known about it."""

    async def work() -> None:
        async with opened(context) as postroom:
            for spelling in spellings(message_id):
                query = Query(ids=(spelling,), route=route)
                if found := await postroom.desk.find(query, limit=ALL):
                    break
            else:
                raise CommandFailed(
                    Exit.NOT_FOUND,
                    f"no message {message_id} in the outbox",
                    cure=_WHOLE if _is_shortened(message_id) else _DELETED,
                )
            # Sort the outbox row before the consumers' stored rows.
            first, *others = sorted(found, key=lambda one: consumer_of(one.route) is not None)
            if as_json:
                document(entry_document(first))
            else:
                show_entry(first)
            for other in others:
                say(f"also under the route {other.route}: --route {other.route} shows that")

    run(work())


def _is_shortened(message_id: str) -> bool:
    """Return whether this looks like a prefix of an id that Postroom generated."""
    return _SHORTENED.fullmatch(message_id) is not None
