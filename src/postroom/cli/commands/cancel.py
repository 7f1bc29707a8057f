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
from postroom.operations.sources import Sources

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
        typer.Option("--from", metavar="CONSUMER", help="The consumer, if several are running it."),
    ] = None,
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", help="How long to wait for the result; default: 15s."),
    ] = None,
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """Stop a running handler or task; its message becomes a dead letter.

    Exits with 1 unless it was cancelled in time. For a message that only waits, use `discard`.
    """
    wait = TIMEOUT if timeout is None else parse_duration(timeout, "--timeout")
    running: set[str] = set()

    async def is_running(target: Target) -> bool:
        sources = await Sources(target.postroom, target.consumers).open()
        return bool(await find_attempts(sources, message_id, consumer))

    async def change(target: Target) -> CancelResult:
        if running and target.postroom.name not in running:
            raise MessageNotFound("it runs in another outbox", ids=[message_id])
        return await target.operations.cancel(
            message_id, actor=actor(), consumer=consumer, timeout=wait, consumers=target.consumers
        )

    async def command(targets: Targets) -> None:
        if targets.many:
            running.update(name for name, runs in (await targets.each(is_running)).items() if runs)
        if len(running) > 1:
            raise InvalidUsage(about(sorted(running), "it is running"), fix="pass --outbox NAME")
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


def _document(result: CancelResult) -> dict[str, object]:
    attempt = None if result.attempt is None else asdict(result.attempt)
    return {"outcome": result.outcome, "text": result.text, "attempt": attempt}
