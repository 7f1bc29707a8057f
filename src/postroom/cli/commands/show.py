"""The `show` command: one message with its timeline, and the commands that free it."""

import re
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Annotated, Any

import typer

from postroom.app import Postroom
from postroom.cli.commands.find import Complete, print_search_notices
from postroom.cli.exit_codes import CommandFailed, Exit, suggesting
from postroom.cli.loader import Consumers
from postroom.cli.outboxes import on_each
from postroom.cli.output import (
    echo,
    entry_document,
    eprint,
    format_time,
    message_document,
    print_fields,
    print_json,
    print_table,
    suggesting_outbox,
)
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    covers_all,
    examples,
    global_options,
    import_paths,
    opened,
    opened_all,
    run,
)
from postroom.cli.suggestions import repair_line
from postroom.desk.running_rows import shown_state
from postroom.errors import MessageNotFound
from postroom.message import Entry, Message, State
from postroom.operations import ConsumerOutcome, Operations, Repair, Timeline, TimelineStep
from postroom.operations.decoded import PayloadDecoder
from postroom.operations.members import for_outbox
from postroom.operations.notices import first_line
from postroom.operations.running import running_messages
from postroom.operations.selection import UNSTORABLE, spellings
from postroom.policies.route import task_name
from postroom.store import consumer_of, inbox_route, route_title

app = typer.Typer()

_DELETED = (
    "sent messages are deleted by prune, or immediately without keep_sent or if sensitive; "
    "handled tasks, webhooks and local messages are kept only with keep_handled; "
    "MODULE:CONSUMER adds a consumer's own database, and "
    "`postroom find --key KEY` finds ids"
)
_NO_CONSUMER = "no consumer is known to have it; MODULE:CONSUMER adds a consumer's database"
_NO_SUBSCRIBER = "none of these consumers subscribes to its topic, {}, on its broker"
_FULL_ID = "this looks like the beginning of an id; give the whole id"
_ID_PREFIX = re.compile(r"[0-9a-f]{4,8}|[0-9a-f]{8}-[0-9a-f-]{0,26}", re.IGNORECASE)
_ANY_ROW = Entry(seq=0, route="", lane=0, state=State.SENT, message=Message(type="", payload=b""))


@app.command(
    epilog=examples(
        "postroom show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e shop.billing:consumer",
        "postroom show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --json | jq .waits",
    )
)
def show(
    context: typer.Context,
    message_id: Annotated[str, typer.Argument(metavar="ID", help="The message's id.")],
    paths: Consumers = None,
    *,
    route: Annotated[
        str | None,
        typer.Option("--route", help="Show its row in this route, if there are several."),
    ] = None,
    complete: Complete = False,
    as_json: Json = False,
) -> None:
    """Show one message, its timeline and, if it waits, why and the command that frees it."""
    consumers = chosen_consumers(context, paths)

    async def work() -> tuple[Timeline, PayloadDecoder]:
        # On one event loop, because an async discovery callback may keep connections.
        if covers_all(context):
            outbox = await _locate(context, message_id)
            context.obj = replace(global_options(context), outbox=outbox)
        async with opened(context) as postroom:
            receivers = for_outbox(postroom, consumers)
            quick = not (complete or as_json)
            timeline = await Operations(postroom).timeline(message_id, *receivers, quick=quick)
            return timeline, PayloadDecoder(receivers)

    with suggesting({MessageNotFound: _FULL_ID if _ID_PREFIX.fullmatch(message_id) else _DELETED}):
        timeline, decoder = run(work())
    context.with_resource(suggesting_outbox(global_options(context).outbox))
    print_search_notices(timeline.warnings)
    rows = [one for one in timeline.entries if route in {None, one.route}]
    if route is not None and not rows:
        raise CommandFailed(
            Exit.NOT_FOUND, f"{timeline.id} has no row in the route {route}", fix="omit --route"
        )
    fields = entry_document(rows[0]) if rows else _without_row(timeline)
    if message := rows[0].message if rows else timeline.message:
        fields["payload"] = run(decoder.payload_of(message))
    if (name := global_options(context).outbox) is not None:
        fields = {"outbox": name} | fields
    named = import_paths(context)
    if as_json:
        print_json(fields | _document(context, timeline, named))
    else:
        shown = fields | _running_fields(timeline, rows[0] if rows else None)
        if task := task_name(fields["type"] or ""):
            shown = {"task": task} | shown
        print_fields(shown)
        _print_timeline(context, timeline, named)
        if not (timeline.consumers or timeline.waits):
            eprint(_NO_SUBSCRIBER.format(fields["topic"]) if paths else _NO_CONSUMER)
    for other in rows[1:]:
        eprint(f"also under the route {other.route}: --route {other.route} shows that")


async def _locate(context: typer.Context, message_id: str) -> str:
    """Return the outbox that sent the message, or else one whose inbox has it."""

    async def rank(postroom: Postroom) -> int:
        try:
            rows = await Operations(postroom).message(message_id)
        except MessageNotFound:
            ids = spellings(message_id)
            store = postroom.store
            running = running_messages(await store.workers())
            if any(attempt.message_id in ids for attempt in running):
                return 1
            return any([await store.handled(spelling) for spelling in ids])
        return 2 if any(consumer_of(one.route) is None for one in rows) else 1

    if UNSTORABLE.search(message_id):
        raise CommandFailed(Exit.NOT_FOUND, f"no message can have the id {message_id!a:.80}")
    async with opened_all(context) as outboxes:
        results = await on_each(outboxes, rank)
    ranks = results.done
    found = sorted(filter(ranks.get, ranks), key=lambda name: -ranks[name])
    if not found:
        results.exit_if_failed()
        fix = "--outbox NAME also searches the brokers, and the databases of named consumers"
        raise CommandFailed(Exit.NOT_FOUND, f"no outbox has a message {message_id}", fix=fix)
    for name, error in results.failed.items():
        eprint(f"warning: outbox {name} was not searched: {error.reason}")
    for name in found[1:]:
        eprint(f"note: outbox {name} also has this message; --outbox {name} shows it there")
    return found[0]


def _without_row(timeline: Timeline) -> dict[str, Any]:
    """Return the keys of a row, with None for what is no longer known."""
    known = {} if timeline.message is None else message_document(timeline.message)
    unknown = {name: None for name in entry_document(_ANY_ROW) if name != "payload"}
    for attempt in () if known else timeline.attempts:
        known = {"type": attempt.type, "key": attempt.key}
    return unknown | {"id": timeline.id} | known


def _running_fields(timeline: Timeline, row: Entry | None) -> dict[str, Any]:
    """Return the fields that replace those of a running message's row, which is ready or waits."""
    routes = {inbox_route(attempt.consumer) for attempt in timeline.attempts}
    if row is None:
        return {"state": "running"} if routes else {}
    if row.route in routes or shown_state(row) == "running":
        return {"state": "running", "error": None, "due_at": None, "blocks": None}
    return {}


def _document(
    context: typer.Context, timeline: Timeline, paths: Mapping[str, str]
) -> dict[str, Any]:
    def repair(one: Repair) -> dict[str, str]:
        return {
            "action": one.action,
            "text": _advice(one),
            "command": repair_line(context, one, paths),
        }

    return {
        "trace_id": timeline.trace_id,
        "correlation_id": timeline.correlation_id,
        "timeline": [asdict(one) for one in timeline.steps],
        "consumers": [asdict(one) for one in timeline.consumers],
        "running": [asdict(attempt) for attempt in timeline.attempts],
        "waits": [
            asdict(wait) | {"repairs": [repair(one) for one in wait.repairs]}
            for wait in timeline.waits
        ],
        "warnings": [one.message for one in timeline.warnings],
    }


def _print_timeline(context: typer.Context, timeline: Timeline, paths: Mapping[str, str]) -> None:
    echo("")
    print_table(("time", "where", "event"), map(_row, timeline.steps))
    if timeline.consumers:
        echo("")
        rows = [(outcome.consumer, _outcome(timeline, outcome)) for outcome in timeline.consumers]
        print_table(("consumer", "outcome"), rows)
    for wait in timeline.waits:
        echo("")
        # A line break in an id or a name could pass for a suggested command.
        echo(f"! {route_title(wait.route)}: {wait.text}".replace("\n", "\\x0a"), "yellow")
        for repair in wait.repairs:
            line = repair_line(context, repair, paths)
            advice = _advice(repair) if "POSTROOM_STORE=" in line else repair.text
            echo(f"  -> {advice}:".replace("\n", "\\x0a"))
            echo(f"     {line}")


def _outcome(timeline: Timeline, outcome: ConsumerOutcome) -> str:
    attempts = (attempt for attempt in timeline.attempts if attempt.consumer == outcome.consumer)
    details = [outcome.detail, *(attempt.progress for attempt in attempts)]
    return ": ".join(filter(None, (outcome.text, *details)))


def _row(step: TimelineStep) -> tuple[str, str, str]:
    reason = f": {first_line(step.error)}" if step.error else ""
    return format_time(step.at), route_title(step.route) if step.route else "", step.text + reason


def _advice(repair: Repair) -> str:
    if repair.database_of is not None and repair.store is None:
        return f"{repair.text} (URL is that of the database of {repair.database_of})"
    return repair.text + (
        " (replace *** with the password)" if "***" in (repair.store or "") else ""
    )
