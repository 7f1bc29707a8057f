"""The `dead` commands: list, group, show, replay and discard dead messages."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from postroom._internal.redact import redacted
from postroom.cli.dialog import Dialog
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage, exit_code_for, suggesting
from postroom.cli.filters import (
    NAME_CONSUMER,
    All,
    Causes,
    ChangeLimit,
    DeadIds,
    Key,
    Limit,
    NamedConsumers,
    RouteName,
    Since,
    Type,
    parse_duration,
    parse_rate,
    parse_selection,
    require_choice,
)
from postroom.cli.output import (
    echo,
    entry_document,
    eprint,
    format_time,
    message_document,
    print_fields,
    print_json,
    print_table,
)
from postroom.cli.runtime import DryRun, Json, Yes, examples, global_options
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.cli.views.dead_groups import (
    group_document,
    merged,
    outbox_counts,
    print_groups,
    print_next_commands,
)
from postroom.cli.views.replay import after_error
from postroom.consumer import Consumer
from postroom.errors import (
    AmbiguousPosition,
    BrokerError,
    CauseNotFound,
    DuplicateRisk,
    InboxUnknown,
    MessageNotFound,
    OperationError,
    StoreError,
)
from postroom.message.chain import POSITION
from postroom.operations import (
    Change,
    DeadMessage,
    DeadMessages,
    Operations,
    ReplayControl,
    Selection,
)
from postroom.operations.changes.change import reporting_risks
from postroom.operations.dead.sources import NEVER
from postroom.operations.decoded import PayloadDecoder
from postroom.operations.notices import broker_title, first_line
from postroom.operations.selection import ALL
from postroom.policies.route import type_title
from postroom.store import route_title


class _DeadCommands(TyperGroup):
    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] == "retry" and not ctx.resilient_parsing:
            fix = "`postroom dead replay` queues dead messages again"
            raise InvalidUsage("there is no command `dead retry`", fix=fix)
        return super().resolve_command(ctx, args)


app = typer.Typer(
    cls=_DeadCommands,
    no_args_is_help=True,
    help="List, group, show, replay or discard dead messages.",
)

_HINTS = {
    "inbox_not_found": "or name it with --consumer MODULE:CONSUMER",
    "overtakes_dead": "to keep the order, select only by cause, and add each with --cause",
    "hook_skipped": "replay or discard them in a second step",
}
_REFUSAL_HINT = {"duplicate_risk": "without --allow-duplicates, the replay is refused"}

From = Annotated[
    str | None,
    typer.Option(
        "--from", metavar="CONSUMER", help="Only this consumer's, including those in a broker."
    ),
]


@app.command(
    "list",
    epilog=examples(
        "postroom dead list",
        "postroom dead list --type shop.order-placed --since 2h",
        "postroom dead list --from shipping --json",
        "postroom dead list --cause 5b62174e",
    ),
)
def list_dead(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    causes: Causes = None,
    paths: NamedConsumers = None,
    limit: Limit = 100,
    as_json: Json = False,
) -> None:
    """List dead messages with their errors, oldest first."""
    selection = parse_selection(
        consumer=group, type_name=type_name, key=key, route=route, since=since
    )

    def show(messages: Sequence[dict[str, Any]], total: int, unsearched: Sequence[str]) -> None:
        if as_json:
            print_json({"count": len(messages), "total": total, "messages": messages})
        elif not messages:
            echo(_none_found(group, unsearched))
            if group is None:
                eprint("a consumer's dead letters in a broker are listed with --from GROUP")
        else:
            _print_list(messages)
            if len(messages) < total:
                eprint(f"the first {len(messages)} of {total}; more with --limit")

    _find(context, selection, show, limit=limit, causes=causes, paths=paths)


@app.command(
    "groups",
    epilog=examples(
        "postroom dead groups",
        "postroom dead groups --from shipping --since 2h --json",
        "postroom dead groups --consumer shop.billing:consumer  # its database too",
    ),
)
def list_groups(
    context: typer.Context,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    paths: NamedConsumers = None,
    limit: Limit = 20,
    as_json: Json = False,
) -> None:
    """Group the dead messages of the database and the brokers by cause, largest group first."""
    selection = parse_selection(
        consumer=group, type_name=type_name, key=key, route=route, since=since
    )

    async def command(targets: Targets) -> None:
        results = await targets.each(
            lambda target: target.operations.dead_groups(
                target.selection,
                broker=broker,
                limit=ALL if targets.many else limit,
                consumers=target.consumers,
            ),
            selected,
        )
        targets.print_notices({name: results[name].warnings for name in results}, _HINTS)
        dead, outboxes = merged(results, limit), outbox_counts(results)
        if as_json:
            groups = [group_document(shown, outboxes.get(shown.id)) for shown in dead.groups]
            counts = {"count": len(groups), "total": dead.total, "messages": dead.messages}
            print_json({**counts, "groups": groups})
        elif not dead.groups:
            echo(_none_found(group, dead.unsearched))
            if not paths:
                eprint(NAME_CONSUMER)
        else:
            print_groups(dead, outboxes)
            given = {"--from": group, "--type": type_name, "--key": key, "--since": since}
            named = [("--consumer", path) for path in paths or ()]
            print_next_commands(context, dead.groups[0], [*given.items(), *named])

    with _from_option(context, selection) as (selected, broker):
        run_on_targets(context, paths, command)


@app.command(
    "show",
    epilog=examples(
        "postroom dead show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead show 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e --from mail --json",
    ),
)
def show_dead(
    context: typer.Context,
    message_id: Annotated[str, typer.Argument(metavar="ID", help="The message's id.")],
    *,
    group: From = None,
    paths: NamedConsumers = None,
    as_json: Json = False,
) -> None:
    """Show one dead message with its payload, its error and the handler's traceback."""

    def show(messages: Sequence[dict[str, Any]], *_: object) -> None:
        if not messages:
            raise CommandFailed(Exit.NOT_FOUND, f"{message_id} is no longer dead")
        (print_json if as_json else print_fields)(messages[0])
        if others := ", ".join(message["where"] for message in messages[1:]):
            eprint(f"also dead: {others}; --from shows one of them")
        raise typer.Exit  # it was found, so what could not be searched is only a warning

    _find(
        context,
        parse_selection([message_id], consumer=group),
        show,
        limit=ALL,
        causes=None,
        paths=paths,
    )


@app.command(
    "replay",
    epilog=examples(
        "postroom dead replay --dry-run",
        "postroom dead replay --type shop.order-placed --since 2h --yes",
        "postroom dead replay 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead replay --from shipping --key order-7",
        "postroom dead replay --cause 5b62174e --canary 5 --rate 50/s",
        "postroom dead replay --consumer shop.billing:consumer --dry-run",
        "postroom dead replay --allow-duplicates  # also if ids may be pruned",
    ),
)
def replay(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: DeadIds = None,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    causes: Causes = None,
    paths: NamedConsumers = None,
    limit: ChangeLimit = None,
    allow_duplicates: Annotated[
        bool,
        typer.Option("--allow-duplicates", help="Also if ids may be pruned, or a hook has run."),
    ] = False,
    canary: Annotated[
        int | None,
        typer.Option("--canary", min=1, help="Replay so many first; continue if all succeed."),
    ] = None,
    rate: Annotated[
        str | None, typer.Option("--rate", help="The maximum rate: 50, 50/s or 600/m.")
    ] = None,
    max_failures: Annotated[
        int | None,
        typer.Option("--max-failures", min=0, help="Stop when more fail again; default: 0."),
    ] = None,
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", help="The longest wait for an outcome; default: 30s."),
    ] = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Queue dead messages again with the same ids, so that consumers drop duplicates.

    With --canary, --rate, --max-failures or --timeout, it waits for the outcome of each batch,
    and stops with exit code 1 when messages fail again. Without them, it only queues the messages.
    """
    selection = parse_selection(
        ids, consumer=group, type_name=type_name, key=key, route=route, since=since
    )
    dialog = Dialog(
        action="replay",
        noun="dead message",
        suffix=_of(group),
        question="Replay {what}?",
        outcome="replayed",
        hints=_HINTS if allow_duplicates else _HINTS | _REFUSAL_HINT,
        forecasts=True,
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )
    printer = dialog.printer
    control = None
    if (canary, rate, max_failures, timeout) != (None, None, None, None):
        control = ReplayControl(
            canary=canary or 0,
            rate=None if rate is None else parse_rate(rate),
            max_failures=max_failures or 0,
            on_progress=printer,
        )
        if timeout is not None:
            control = replace(control, timeout=parse_duration(timeout, "--timeout"))

    def change(*arguments: Any, **options: Any) -> Change:
        options |= {"allow_duplicates": allow_duplicates, "control": control}
        replay = Operations.replay_dead(*arguments, **options)
        return reporting_risks(replay) if dry_run else replay

    try:
        _change(context, selection, dialog, change, causes=causes, paths=paths)
    except (StoreError, BrokerError) as error:
        if printer.last is None:
            raise
        # The usual fix says that nothing was changed.
        raise CommandFailed(
            exit_code_for(error), error.reason, fix=after_error(printer.last)
        ) from error


@app.command(
    "discard",
    epilog=examples(
        "postroom dead discard 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e",
        "postroom dead discard --type shop.test --dry-run --json",
        "postroom dead discard --from shipping --since 1d --yes",
        "postroom dead discard --from shipping 17  # one dead letter, by its position",
    ),
)
def discard(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    ids: DeadIds = None,
    *,
    group: From = None,
    type_name: Type = None,
    key: Key = None,
    route: RouteName = None,
    since: Since = None,
    causes: Causes = None,
    paths: NamedConsumers = None,
    limit: ChangeLimit = None,
    everything: All = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete dead messages permanently."""
    selection = parse_selection(
        ids, consumer=group, type_name=type_name, key=key, route=route, since=since
    )
    require_choice(selection, causes, limit, everything, dry_run, not yes)
    dialog = Dialog(
        action="discard",
        noun="dead message",
        suffix=_of(group),
        question="Delete {what} permanently?",
        outcome="deleted",
        hints=_HINTS,
        dry_run=dry_run,
        limit=limit,
        yes=yes,
        as_json=as_json,
    )
    _change(context, selection, dialog, Operations.discard_dead, causes=causes, paths=paths)


def _find(
    context: typer.Context,
    selection: Selection,
    show: Callable[[Sequence[dict[str, Any]], int, Sequence[str]], None],
    *,
    limit: int,
    causes: Sequence[str] | None,
    paths: Sequence[str] | None,
) -> None:
    """Call `show` with the oldest matches, the number of all, and the unsearched drivers."""
    consumers: list[Consumer] = []

    async def read(target: Target) -> DeadMessages:
        consumers.extend(target.consumers)
        return await target.operations.dead_letters(
            target.selection,
            broker=broker,
            limit=limit,
            causes=target.causes,
            consumers=target.consumers,
        )

    async def command(targets: Targets) -> None:
        results = await targets.each(read, selected, causes)
        targets.print_notices({name: results[name].warnings for name in results}, _HINTS)
        decoder = PayloadDecoder(consumers)
        messages = []
        for name, result in results.items():
            for dead in result.messages:
                document = _document(dead, inbox=selection.consumer is not None)
                document["payload"] = await decoder.payload_of(dead.message)
                messages.append(outbox_field(name) | document)
        if targets.many:
            messages.sort(key=lambda message: message["settled_at"] or NEVER)
        unsearched = {driver for result in results.values() for driver in result.unsearched}
        show(messages[:limit], sum(result.total for result in results.values()), sorted(unsearched))

    with _from_option(context, selection) as (selected, broker):
        run_on_targets(context, paths, command)


def _change(
    context: typer.Context,
    selection: Selection,
    dialog: Dialog,
    change: Callable[..., Change],
    *,
    causes: Sequence[str] | None,
    paths: Sequence[str] | None,
) -> None:
    def make(target: Target) -> Callable[..., Change]:
        return partial(change, target.operations, broker=broker, causes=target.causes)

    with _from_option(context, selection) as (selected, broker):
        dialog.run(context, paths, make, selected, causes)


@contextmanager
def _from_option(
    context: typer.Context, selection: Selection
) -> Iterator[tuple[Selection, str | None]]:
    """Split `--from BROKER:GROUP` into a selection and a broker, and word errors with flags."""
    group = selection.consumer
    broker, _, consumer = (group or "").rpartition(":")
    named = broker in global_options(context).settings().by_broker
    fixes: dict[type[OperationError], str] = {
        MessageNotFound: "`postroom dead list` lists them; --from GROUP adds those in a broker"
        if group is None
        else f"`postroom dead list --from {group}` lists them",
        DuplicateRisk: "`postroom dead list` shows them; --allow-duplicates replays them anyway",
        CauseNotFound: f"`postroom dead groups` lists the causes; {NAME_CONSUMER}",
        InboxUnknown: "name it with --consumer MODULE:CONSUMER, or replay without --canary, "
        "--rate, --max-failures and --timeout",
    }
    try:
        with suggesting(fixes):
            yield (replace(selection, consumer=consumer), broker) if named else (selection, None)
    except AmbiguousPosition as error:
        options = " or ".join(f"--from {name}:{group}" for name in error.brokers)
        raise InvalidUsage(error.problem, fix=f"name one of them: {options}") from error


def _none_found(group: str | None, unsearched: Sequence[str]) -> str:
    drivers = f" (not searched: {', '.join(unsearched)})" if unsearched else ""
    return f"no dead messages{_of(group)}{drivers}"


def _of(group: str | None) -> str:
    return "" if group is None else f" of {group}"


def _document(dead: DeadMessage, *, inbox: bool) -> dict[str, Any]:
    if dead.entry is not None:
        where = "inbox" if inbox else route_title(dead.entry.route)
        return {"where": where, **entry_document(dead.entry)}
    return {
        "where": broker_title(dead.broker or ""),
        **message_document(dead.message),
        "group": dead.consumer,
        "position": dead.position,
        "attempts": dead.attempts,
        "error": dead.error and redacted(dead.error),
        "settled_at": dead.dead_at,
    }


def _print_list(found: Sequence[dict[str, Any]]) -> None:
    # Two dead letters can share an id; the position identifies one.
    numbered = any("position" in each for each in found)
    fields = [*(["position"] if numbered else []), "id", "type", "key", "where", "attempts"]
    fields = ["outbox", *fields] if "outbox" in found[0] else fields
    found = [{**each, "broker position": each["headers"].get(POSITION)} for each in found]
    found = [{**each, "type": type_title(each["type"])} for each in found]
    if any(each["broker position"] for each in found):
        fields.insert(-1, "broker position")
    print_table(
        (*fields, "dead since", "reason"),
        (
            (*map(each.get, fields), format_time(each["settled_at"]), first_line(each["error"]))
            for each in found
        ),
    )
