"""The `pause` and `resume` commands."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated

import typer

from postroom.cli.confirmation import actor
from postroom.cli.exit_codes import InvalidUsage, suggesting
from postroom.cli.filters import NamedConsumers
from postroom.cli.outboxes import about, outboxes_by_item
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import Json, examples
from postroom.cli.targets import Target, Targets, run_on_targets
from postroom.cli.views.status import pause_document
from postroom.errors import ConsumerNotFound
from postroom.operations import Operations, PauseResult
from postroom.store import route_title

app = typer.Typer()

Name = Annotated[str | None, typer.Argument(metavar="CONSUMER", help="The consumer's name.")]
RouteName = Annotated[
    str | None, typer.Option("--route", metavar="NAME", help="A route, instead of a consumer.")
]
TaskName = Annotated[
    str | None,
    typer.Option("--task", metavar="NAME", help="A periodic task, instead of a whole consumer."),
]
Reason = Annotated[str, typer.Option("--reason", help="Why; recorded in the audit log.")]

_NOT_FOUND = (
    "add --consumer MODULE:CONSUMER if it is new or has its own database; "
    "for a route, use --route NAME, and for a periodic task --task NAME"
)


@app.command(
    epilog=examples(
        "postroom pause billing --reason 'the ledger is being migrated'",
        "postroom pause --route default",
        "postroom pause --task close_day",
        "postroom pause billing --consumer shop.billing:consumer --json",
    ),
)
def pause(
    context: typer.Context,
    name: Name = None,
    *,
    route: RouteName = None,
    task: TaskName = None,
    reason: Reason = "",
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """Pause a consumer, a route or a periodic task in all its processes, until `resume`.

    Processes notice it within seconds, and finish running work. Messages wait, in order. The ticks
    of a paused task are skipped.
    """
    _change(context, Operations.pause, (name, route, task), reason, paths, as_json=as_json)


@app.command(epilog=examples("postroom resume billing", "postroom resume --route default --json"))
def resume(
    context: typer.Context,
    name: Name = None,
    *,
    route: RouteName = None,
    task: TaskName = None,
    reason: Reason = "",
    force: Annotated[
        bool, typer.Option("--force", help="Resume although the consumer has lost messages.")
    ] = False,
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """End an operator's pause of a consumer, route or periodic task."""
    method = partial(Operations.resume, force=force)
    _change(context, method, (name, route, task), reason, paths, as_json=as_json)


def _change(
    context: typer.Context,
    method: Callable[..., Awaitable[PauseResult]],
    subject: tuple[str | None, str | None, str | None],
    reason: str,
    paths: list[str] | None,
    *,
    as_json: bool,
) -> None:
    action, (name, route, task) = context.command.name, subject
    if (name is None and task is None) == (route is None):
        fix = f"run `postroom {action} CONSUMER`, or with `--route NAME` or `--task NAME`"
        raise InvalidUsage("name either a consumer or a route, or a periodic task", fix=fix)
    tried: set[str] = set()

    async def change(target: Target) -> PauseResult:
        tried.add(target.postroom.name or "")
        return await method(
            target.operations,
            name,
            route=route,
            task=task,
            actor=actor(),
            reason=reason,
            consumers=target.consumers,
        )

    async def command(targets: Targets) -> None:
        results = await targets.each(change)
        targets.print_notices({outbox: result.warnings for outbox, result in results.items()})
        if targets.many and (skipped := sorted(tried - results.keys() - targets.failed.keys())):
            eprint(f"note: {about(skipped, 'left out, because the consumer has no inbox there')}")
        if as_json:
            details = targets.document(results, _document) or _document(results[""])
            changed = any(result.changed for result in results.values())
            print_json({"action": action, "changed": changed, **details})
            return
        lines = {outbox: [_sentence(result)] for outbox, result in results.items()}
        for line, outboxes in outboxes_by_item(lines).items():
            echo(about(outboxes, line) if targets.many else line)

    with suggesting({ConsumerNotFound: _NOT_FOUND}):
        run_on_targets(context, paths, command)


def _document(result: PauseResult) -> dict[str, object]:
    return {"changed": result.changed, "operator_pause": pause_document(result.pause)}


def _sentence(result: PauseResult) -> str:
    title = route_title(result.route)
    if result.pause is None:
        return f"{title} is resumed" if result.changed else f"{title} was not paused"
    if result.changed:
        return f"{title} is paused; its processes notice that within seconds"
    return f"{title} was already paused by {result.pause.actor}"
