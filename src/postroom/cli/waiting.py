"""The `retry` and `discard` commands: retry waiting messages now, or delete them."""

from functools import partial
from typing import Annotated

import typer

from postroom.cli.confirmation import ALL, Change
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import Ids, Key, RouteName, Selection, Type, UpTo, route_of, selected
from postroom.cli.inboxes import require_inbox
from postroom.cli.output import counted, say
from postroom.cli.runtime import DryRun, Json, Yes, examples, opened, run
from postroom.message import State

app = typer.Typer()

Stored = Annotated[
    str | None, typer.Option("--from", metavar="GROUP", help="What this consumer has stored.")
]


@app.command(
    epilog=examples(
        "postroom retry --from billing  # what it needs is back",
        "postroom retry --route mail --dry-run",
    )
)
def retry(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Stored = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: UpTo = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Try now what waits for another try, with new attempts; each key keeps its order.

    For dead messages there is `dead replay`.
    """
    wanted = selected(ids, type_name=type_name, key=key, route=route_of(route, consumer))
    change = Change(
        action="retry",
        what=("message that waits", "messages that wait"),
        question="Try {what} now?",
        told="made ready to be tried now",
        limit=limit,
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    _make(context, wanted, consumer, change, State.WAITING)


@app.command(
    epilog=examples(
        "postroom discard --from billing  # a consumer that is gone for good",
        "postroom discard --from billing --type shop.refunded --dry-run",
        "postroom discard 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
    )
)
def discard(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Stored = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: UpTo = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete messages that wait: scheduled, for another try, or behind another one of their key.

    With --from also those that the consumer could handle now, for it may be gone. For dead
    messages there is `dead discard`.
    """
    wanted = selected(ids, type_name=type_name, key=key, route=route_of(route, consumer))
    if not (wanted.ids or wanted.type or wanted.key or wanted.route):
        raise CommandFailed(
            Exit.USAGE, "say what is meant: ids, --from, --type, --key or --route", cure="--help"
        )
    change = Change(
        action="discard",
        what=("message that waits", "messages that wait"),
        question="Delete {what} for good? Nobody will get them.",
        told="deleted",
        limit=limit,
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
    )
    ready = () if consumer is None else (State.READY,)
    states = (State.WAITING, State.HELD, State.SCHEDULED, *ready)
    _make(context, wanted, consumer, change, *states)


def _make(
    context: typer.Context,
    wanted: Selection,
    consumer: str | None,
    change: Change,
    *states: State,
) -> None:
    """Fail on an unknown consumer or id; otherwise count, confirm and apply the change."""

    async def work() -> None:
        async with opened(context) as postroom:
            if consumer is not None:
                await require_inbox(postroom, consumer)
            exact = wanted
            if wanted.ids:
                found = await postroom.desk.find(wanted.widened().query(*states), limit=ALL)
                there = {one.message.id for one in found}
                exact = wanted.require(
                    there, "not among those that wait", cure="`postroom show ID`"
                )
            act = postroom.desk.discard if change.action == "discard" else postroom.desk.replay
            await change.make(partial(act, exact.query(*states)))
            if change.action != "retry":
                return
            if dead := await postroom.desk.find(exact.query(State.DEAD), limit=ALL):
                those = counted(len(dead), "dead message")
                say(f"note: for {those} there is `postroom dead replay`")

    run(work())
