"""The `move` and `retire` commands."""

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from typing import Annotated, Any

import typer

from postroom.cli.confirmation import actor, confirm
from postroom.cli.exit_codes import suggesting
from postroom.cli.filters import NamedConsumers
from postroom.cli.outboxes import about
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import DryRun, Json, Yes, consumers_by_argument, examples
from postroom.cli.targets import Target, Targets, run_on_targets
from postroom.drivers import open_store
from postroom.errors import ConsumerNotFound
from postroom.operations import ConsumerChange, ConsumerChangeResult
from postroom.operations.notices import counted
from postroom.policies.route import type_title

app = typer.Typer()

_NOT_MOVED = (
    "check the names, and run this with the new code's --app; --consumer MODULE:CONSUMER adds a "
    "consumer, --from-store URL names the old one's database, and --type its types; with "
    "several outboxes, pass the --outbox of the new consumer"
)
_NOT_RETIRED = "pass the --app that had it; if its database is gone, pass --force"


@app.command(
    epilog=examples(
        "postroom move billing invoicing --dry-run",
        "postroom move billing invoicing --type shop.order-paid --yes",
        "postroom move billing invoicing --from-store postgresql://db/shop",
    )
)
def move(
    context: typer.Context,
    old: Annotated[str, typer.Argument(metavar="OLD", help="The consumer that had the handlers.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The consumer that has them now.")],
    *,
    types: Annotated[
        list[str] | None,
        typer.Option("--type", metavar="TYPE", help="Move only this type or task; repeatable."),
    ] = None,
    from_store: Annotated[
        str | None,
        typer.Option("--from-store", metavar="URL", help="The database of OLD, if it has another."),
    ] = None,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Move messages and handled ids to the consumer that now has their handlers.

    Run it with the new code, while the workers of both consumers are stopped. If OLD has no handler
    left, as after a rename, it is retired. After an interruption, run it again.
    """

    def change(target: Target) -> ConsumerChange:
        store = None if from_store is None else open_store(from_store)
        return target.operations.move(
            old, new, types=types or (), old_store=store, consumers=target.consumers
        )

    def describe(result: ConsumerChangeResult, is_done: bool) -> list[str]:
        verb = "moved" if is_done else "would move"
        lines = [f"{verb} {', '.join(map(type_title, result.types))} from {old} to {new}"]
        lines += _counts(result, f"of {old} in the broker, of any type")
        if result.retired:
            lines.append(
                f"{old} has no handler left, and {'was' if is_done else 'would be'} retired"
            )
        return lines

    question = f"Move this from {old} to {new}?"
    with suggesting({ConsumerNotFound: _NOT_MOVED}):
        _run(context, paths, change, describe, question, dry_run=dry_run, yes=yes, as_json=as_json)


@app.command(
    epilog=examples(
        "postroom retire reports --dry-run",
        "postroom retire reports --yes --json",
    )
)
def retire(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="CONSUMER", help="The consumer's name.")],
    *,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also retire an unknown name, or one with messages to move."),
    ] = False,
    paths: NamedConsumers = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete a removed consumer's group, messages, dead letters, ids, gaps and pauses.

    A queue that another team owns stays. After an interruption, run it again.
    """

    def change(target: Target) -> ConsumerChange:
        return target.operations.retire(name, force=force, consumers=target.consumers)

    def describe(result: ConsumerChangeResult, is_done: bool) -> list[str]:
        title = f"retired {name}, and deleted" if is_done else f"would retire {name}, and delete"
        return [title, *_counts(result, "in its brokers")]

    question = f"Retire {name}, and delete this permanently?"
    with suggesting({ConsumerNotFound: _NOT_RETIRED}):
        _run(context, paths, change, describe, question, dry_run=dry_run, yes=yes, as_json=as_json)


def _run(
    context: typer.Context,
    paths: Sequence[str] | None,
    change: Callable[[Target], ConsumerChange],
    describe: Callable[[ConsumerChangeResult, bool], list[str]],
    question: str,
    *,
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Preview, confirm and apply."""

    def show(
        results: Mapping[str, ConsumerChangeResult], write: Callable[[str], None], *, is_done: bool
    ) -> None:
        for outbox, result in results.items():
            title, *lines = describe(result, is_done)
            write("\n".join([about([outbox], title) if outbox else title, *lines]))

    async def apply(target: Target) -> ConsumerChangeResult:
        with _ProgressBars() as bars:
            return await change(target).apply(actor=actor(), progress=bars.show)

    async def command(targets: Targets) -> None:
        results = previews = await targets.each(lambda target: change(target).preview())
        targets.print_notices({outbox: result.warnings for outbox, result in previews.items()})
        if not dry_run:
            if not yes:
                show(previews, eprint, is_done=False)
            confirm(question, yes=yes)
            results = await targets.each(apply)
            printed = {notice for result in previews.values() for notice in result.warnings}
            for outbox, result in results.items():
                targets.print_notices({outbox: [n for n in result.warnings if n not in printed]})
        if as_json:
            details = targets.document(results, asdict) or asdict(results[""])
            print_json({"action": context.command.name, "dry_run": dry_run, **details})
        else:
            show(results, echo, is_done=not dry_run)

    # Both commands must know all consumers, so `--consumer` adds to those of the application.
    own = [name for name, _ in consumers_by_argument(context, None)]
    run_on_targets(context, [*(paths or ()), *own], command)


def _counts(result: ConsumerChangeResult, place: str) -> list[str]:
    states = ", ".join(f"{count} {state}" for state, count in sorted(result.stored.items()))
    stored = counted(sum(result.stored.values()), "stored message")
    return [
        f"  {stored} ({states})" if states else f"  {stored}",
        f"  {counted(result.queued, 'message')} {place}",
        f"  {counted(result.ids, 'handled id')} and {counted(result.versions, 'key version')}",
    ]


class _ProgressBars(ExitStack):
    """One bar for each step on standard error; without a terminal, only the step's name."""

    _step = ""
    _bar: Any

    def show(self, step: str, done: int, total: int) -> None:
        if step != self._step:
            self.close()
            self._step = step
            bar = typer.progressbar(length=total, label=step, show_pos=True, file=sys.stderr)
            self._bar = self.enter_context(bar)
        self._bar.length = total
        self._bar.update(done - self._bar.pos)
