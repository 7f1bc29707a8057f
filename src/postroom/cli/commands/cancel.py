"""The `cancel` command."""

from dataclasses import asdict
from typing import Annotated

import typer

from postroom.cli.confirmation import actor
from postroom.cli.exit_codes import Exit, InvalidUsage, suggesting
from postroom.cli.filters import NamedConsumers, parse_duration
from postroom.cli.outboxes import about
from postroom.cli.output import echo, print_json
from postroom.cli.runtime import Json, examples
from postroom.cli.suggestions import for_program, program_of
from postroom.cli.targets import Target, Targets, run_on_targets
from postroom.errors import MessageNotFound
from postroom.operations import CancelResult, Selection
from postroom.operations.changes.cancel import TIMEOUT, find_attempts
from postroom.operations.selection import spellings
from postroom.operations.sources import Sources
from postroom.store import Query

app = typer.Typer()

_NOT_FOUND = (
    "`postroom status` lists what is running; --consumer MODULE:CONSUMER adds a consumer's own "
    "database"
)


@app.command(
    epilog=examples(
        "postroom cancel 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom cancel 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --timeout 1m",
    )
)
def cancel(
    context: typer.Context,
    message_id: Annotated[str, typer.Argument(metavar="ID", help="The message's id.")],
    *,
    consumer: Annotated[
        str | None,
        typer.Option(
            "--from", metavar="CONSUMER", help="The consumer, if several have the message."
        ),
    ] = None,
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", help="How long to wait for the result; default: 15s."),
    ] = None,
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """Cancel a running or waiting message; it becomes a dead letter.

    It runs again only after a replay. Exits with 1 unless its workers confirm that in time.
    """
    wait = TIMEOUT if timeout is None else parse_duration(timeout, "--timeout")
    chosen: set[str] = set()

    async def change(target: Target) -> CancelResult:
        if chosen and target.postroom.name not in chosen:
            raise MessageNotFound("it is in another outbox", ids=[message_id])
        return await target.operations.cancel(
            message_id, actor=actor(), consumer=consumer, timeout=wait, consumers=target.consumers
        )

    async def command(targets: Targets) -> None:
        if targets.many:
            chosen.update(await _choose_outbox(targets, message_id, consumer))
        results = await targets.each(change, Selection(ids=[message_id]))
        targets.print_notices({outbox: result.warnings for outbox, result in results.items()})
        is_cancelled = any(result.outcome == "cancelled" for result in results.values())
        if not is_cancelled:
            targets.exit_code = max(targets.exit_code, Exit.PROBLEM)
        if as_json:
            details = targets.document(results, _document) or _document(results[""])
            print_json({"action": "cancel", "cancelled": is_cancelled, **details})
            return
        for outbox, result in results.items():
            text = for_program(result.text, program_of(context))
            echo(about([outbox], text) if targets.many else text)

    with suggesting({MessageNotFound: _NOT_FOUND}):
        run_on_targets(context, paths, command)


async def _choose_outbox(targets: Targets, message_id: str, consumer: str | None) -> list[str]:
    """Return the outbox that runs the message, or else has its row; refuse several."""

    async def attempts(target: Target) -> object:
        sources = await Sources(target.postroom, target.consumers).open()
        return await find_attempts(sources, message_id, consumer)

    async def rows(target: Target) -> object:
        return await target.postroom.store.find(Query(ids=spellings(message_id)), limit=1)

    for search in (attempts, rows):
        names = sorted(name for name, matches in (await targets.each(search)).items() if matches)
        if len(names) > 1:
            raise InvalidUsage(about(names, "it runs or waits"), fix="pass --outbox NAME")
        if names:
            break
    return names


def _document(result: CancelResult) -> dict[str, object]:
    attempt = None if result.attempt is None else asdict(result.attempt)
    return {"outcome": result.outcome, "text": result.text, "attempt": attempt}
