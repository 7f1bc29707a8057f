"""The `replay` command: send or handle finished messages again."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Annotated

import typer

from postroom._clock import span
from postroom.app import Postroom
from postroom.cli.confirmation import ALL, Change, in_turn
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import (
    Ids,
    Key,
    RouteName,
    Selection,
    Type,
    UpTo,
    route_of,
    selected,
)
from postroom.cli.inboxes import require_inbox
from postroom.cli.output import say
from postroom.cli.runtime import DryRun, Json, Yes, common, examples, opened, run
from postroom.message import State
from postroom.store import Query, consumer_of

app = typer.Typer()

_KEPT = (
    "a consumer keeps what it has stored and handled with "
    "`keep_handled=True`, and stores everything with `mode='store-first'`"
)


@app.command(
    epilog=examples(
        "postroom replay --since 2h  # the broker has lost a queue",
        "postroom replay --from billing --since 3h --until 2h --dry-run",
        "postroom replay --from billing --since 2h --type shop.order-placed",
    )
)
def replay(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: Ids = None,
    *,
    consumer: Annotated[
        str | None,
        typer.Option("--from", metavar="GROUP", help="What this consumer has handled."),
    ] = None,
    since: Annotated[
        str | None, typer.Option("--since", help="Sent or handled since: 2h ago, or a date.")
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Sent or handled before: 1h ago, or a date.")
    ] = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    limit: UpTo = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Send messages once more that were sent, or have a consumer handle once more what it did.

    What is sent again are copies, which every inbox drops. With --from the consumer forgets that
    it has handled the messages, and every effect happens a second time.
    """
    if not ids and since is None:
        raise CommandFailed(Exit.USAGE, "say what is meant: ids, or --since", cure="--since 2h")
    place = route_of(route, consumer)
    wanted = selected(ids, type_name=type_name, key=key, route=place, since=since, until=until)
    again = "handled again: all their effects happen a second time"
    change = Change(
        action="replay",
        what=("message", "messages"),
        question="Send {what} again?" if consumer is None else f"Have {{what}} {again}?",
        told="made ready to be sent again"
        if consumer is None
        else f"given to {consumer} to be {again}",
        limit=limit,
        dry_run=dry_run,
        yes=yes,
        as_json=as_json,
        # A key's version is rewound only if its newest message is replayed in the same call.
        whole=consumer is not None,
    )
    window = common(context).settings().retention.inbox

    async def work() -> None:
        async with opened(context) as postroom:
            if consumer is None:
                queries = await _sent(postroom, wanted)
            else:
                await require_inbox(postroom, consumer)
                queries = [wanted.query(State.SENT)]
            queries = await _all_named(postroom, wanted, queries)
            if consumer is None:
                await _refuse_forgotten(postroom, queries, window)
            acts = [partial(postroom.desk.replay, each) for each in queries]
            if not await change.make(in_turn(acts)) and consumer is not None:
                say(_KEPT)

    run(work())


async def _sent(postroom: Postroom, wanted: Selection) -> Sequence[Query]:
    """Return queries for sent messages only; handled inbox rows have the same state."""
    query = wanted.query(State.SENT)
    routes = [query.route] if query.route else (await postroom.desk.stats()).counts
    return [replace(query, route=route) for route in routes if consumer_of(route) is None]


async def _refuse_forgotten(
    postroom: Postroom, queries: Sequence[Query], window: timedelta
) -> None:
    """Refuse to replay messages whose ids consumers may already have pruned."""
    before = datetime.now(UTC) - window
    for query in queries:
        if query.settled_before is not None and query.settled_before < before:
            before = query.settled_before
        old = replace(query, settled_before=before)
        if await postroom.desk.replay(old, limit=1, dry_run=True):
            raise CommandFailed(
                Exit.USAGE,
                f"some were sent more than {span(window)} ago: consumers may have forgotten by "
                "now that they handled them, and would do so again",
                cure=f"--since {span(window)} leaves them out",
            )


async def _all_named(
    postroom: Postroom, wanted: Selection, queries: Sequence[Query]
) -> Sequence[Query]:
    """Return the queries with the ids as they are stored; fail if one is missing."""
    if not wanted.ids:
        return queries
    wide = [replace(each, ids=wanted.widened().ids) for each in queries]
    found = [one for each in wide for one in await postroom.desk.find(each, limit=ALL)]
    exact = wanted.require({one.message.id for one in found}, "not kept as done", cure=_KEPT)
    return [replace(each, ids=exact.ids) for each in queries]
