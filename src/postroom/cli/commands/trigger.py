"""The `trigger` command."""

from typing import Annotated

import typer

from postroom.cli.confirmation import actor
from postroom.cli.filters import NamedConsumers
from postroom.cli.outboxes import about
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import Json, examples
from postroom.cli.targets import Target, Targets, run_on_targets
from postroom.message import Message

app = typer.Typer()

Task = Annotated[str, typer.Argument(metavar="TASK", help="The periodic task's name.")]
From = Annotated[
    str | None,
    typer.Option("--from", metavar="CONSUMER", help="Its consumer, if several have such a task."),
]


@app.command(
    epilog=examples(
        "postroom trigger close_day", "postroom trigger close_day --from reports --json"
    )
)
def trigger(
    context: typer.Context,
    task: Task,
    *,
    consumer: From = None,
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """Run a periodic task once now, even if the task is paused.

    A worker runs it after the task's unfinished ticks. Its schedule does not change.
    """

    async def put(target: Target) -> Message:
        return await target.operations.trigger(
            task, consumer=consumer, actor=actor(), consumers=target.consumers
        )

    async def command(targets: Targets) -> None:
        messages = await targets.each(put)
        if as_json:
            details = targets.document(messages, _document) or _document(messages[""])
            print_json({"action": "trigger", **details})
            return
        for outbox, message in messages.items():
            line = f"a run of {task} is queued as {message.id}"
            echo(about([outbox], line) if targets.many else line)
        eprint(f"if it waits behind a failed run, use `postroom retry --type {task}`")

    run_on_targets(context, paths, command)


def _document(message: Message) -> dict[str, object]:
    return {"id": message.id}
