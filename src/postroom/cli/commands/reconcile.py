"""The `reconcile` command: list the sent messages that never took effect, and deliver them."""

import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from functools import partial
from itertools import islice
from typing import Annotated, Any

import typer

from postroom.app import Postroom
from postroom.broker import Gap
from postroom.cli.confirmation import actor, confirm
from postroom.cli.exit_codes import Exit, InvalidUsage
from postroom.cli.filters import (
    Key,
    Limit,
    SentSince,
    SentUntil,
    Type,
    by_store_clock,
    parse_selection,
)
from postroom.cli.loader import Consumers
from postroom.cli.output import echo, eprint, format_time, print_json, print_wide_table
from postroom.cli.runtime import DryRun, Json, Yes, chosen_consumers, examples
from postroom.cli.targets import Target, Targets, outbox_field, run_on_targets
from postroom.operations import Change, MissingMessage, Operations, Reconciliation
from postroom.operations.groups import consumer_of_group
from postroom.operations.members import receiving_from
from postroom.operations.notices import counted
from postroom.operations.sources import Sources
from postroom.operations.status.gaps import clear_gaps
from postroom.operations.status.losses import give_up

app = typer.Typer()

_RESUME = "a paused consumer needs `resume`"
_PARTIAL = "others may be lost too: repeat with --include-in-flight before you resume a consumer"
_PROGRESS_INTERVAL = 2.0
_HINTS = {
    "before_subscription": "--backfill counts them as missing",
    "backlog": "--include-in-flight lists them all, and a repair of them repeats no effect",
    "not_checked": "add them as MODULE:CONSUMER",
    "nothing_compared": "run: postroom --app PRODUCER_MODULE:APP reconcile MODULE:CONSUMER",
    "overtakes_sensitive": "narrow the repair with --key or --until if that does harm",
    "out_of_order": "narrow the repair with --key, --type or --since if that does harm",
}
Reports = Mapping[str, Reconciliation]
"""By outbox."""


@app.command(
    epilog=examples(
        "postroom --app shop:app reconcile billing:consumer mail:consumer",
        "postroom reconcile --since 1d --json",
        "postroom reconcile --from billing --since 3h --repair",
        "postroom reconcile --from billing --clear-gaps",
    )
)
def reconcile(  # noqa: PLR0913 - its parameters are its options
    context: typer.Context,
    paths: Consumers = None,
    *,
    consumer: Annotated[
        str | None, typer.Option("--from", metavar="CONSUMER", help="Check only this consumer.")
    ] = None,
    since: SentSince = None,
    until: SentUntil = None,
    type_name: Type = None,
    key: Key = None,
    limit: Limit = 100,
    in_flight: Annotated[
        bool, typer.Option("--include-in-flight", help="Count those that may be queued as missing.")
    ] = False,
    backfill: Annotated[
        bool, typer.Option("--backfill", help="Count those from before a handler as missing.")
    ] = False,
    repair: Annotated[
        bool, typer.Option("--repair", help="Store all missing messages in their inboxes.")
    ] = False,
    clear: Annotated[
        bool,
        typer.Option(
            "--clear-gaps",
            help="Stop reporting what a broker has deleted unread so far, and give it up.",
        ),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Compare the sent messages with each consumer's inbox; list or repair missing ones.

    Run it with the producer's application. Exits with 1 if a message stays missing or nothing
    could be compared, and with 3 if a database or broker is down.
    """
    if clear:
        _refuse_with_clear(repair, in_flight, backfill, since, until, type_name, key)
        clearing = partial(_clear, consumer=consumer, dry_run=dry_run, yes=yes, as_json=as_json)
        run_on_targets(context, paths, clearing, all_by_default=True)
        return
    consumers = chosen_consumers(context, paths)
    selection = parse_selection(
        consumer=consumer, type_name=type_name, key=key, since=since, until=until
    )
    progress = _progress_printer()

    async def compare(postroom: Postroom) -> Reconciliation:
        own = receiving_from(postroom, consumers)
        return await Operations(postroom).reconcile(
            await by_store_clock(selection, postroom.store),
            consumers=own,
            progress=progress,
            include_in_flight=in_flight,
            backfill=backfill,
        )

    async def command(targets: Targets) -> None:
        reports = await targets.in_turn(compare)
        targets.print_notices({name: reports[name].warnings for name in reports}, _HINTS)
        everything = ((name, row) for name in reports for row in reports[name].messages())
        listed = list(islice(everything, limit))
        missing, repaired = sum(report.missing for report in reports.values()), None
        if not as_json:
            _print(reports, listed)
        if repair and any(report.listed for report in reports.values()):
            repaired = await _repair(targets, reports, dry_run=dry_run, yes=yes)
        if as_json:
            outboxes = targets.document(reports, lambda report: {"missing": report.missing})
            print_json({**_document(reports, listed), "repaired": repaired or 0, **outboxes})
        elif repaired is not None:
            rows = [row for report in reports.values() for row in report.consumers]
            is_partial = not in_flight and (missing > repaired or any(r.in_flight for r in rows))
            echo(f"stored {counted(repaired, 'message')}; {_PARTIAL if is_partial else _RESUME}")
        elif listed:
            eprint("nothing was changed" if repair else "add --repair to deliver them")
        if missing > (repaired or 0) or not _checked(reports):
            targets.exit_code = max(targets.exit_code, Exit.PROBLEM)

    run_on_targets(context, paths, command, all_by_default=True)


def _progress_printer() -> Callable[[int, float], None]:
    printed_at = time.monotonic()

    def progress(count: int, fraction: float) -> None:
        nonlocal printed_at
        if time.monotonic() - printed_at >= _PROGRESS_INTERVAL:
            printed_at = time.monotonic()
            eprint(f"compared {counted(count, 'message')} ({fraction:.0%})")

    return progress


async def _repair(targets: Targets, reports: Reports, *, dry_run: bool, yes: bool) -> int | None:
    """Preview, confirm and apply; return the number of stored messages, or None for a dry run."""

    def change(postroom: Postroom) -> Change:
        return Operations(postroom).repair(reports[postroom.name or "" if targets.many else ""])

    names = [name for name in reports if reports[name].listed]
    previews = await targets.in_turn(lambda postroom: change(postroom).preview(), names)
    targets.print_notices({name: previews[name].warnings for name in previews}, _HINTS)
    if dry_run:
        return None
    count = sum(preview.count for preview in previews.values())
    confirm(f"Deliver {counted(count, 'missing message')}?", yes=yes)
    results = await targets.in_turn(lambda outbox: change(outbox).apply(actor=actor()), previews)
    for name, result in results.items():
        new = [notice for notice in result.warnings if notice not in previews[name].warnings]
        targets.print_notices({name: new})
    return sum(result.count for result in results.values())


def _refuse_with_clear(*options: object) -> None:
    if any(options):
        reason = "--clear-gaps compares nothing, and takes no filter but --from"
        raise InvalidUsage(reason, fix="repair first, and then run it alone")


async def _clear(
    targets: Targets, *, consumer: str | None, dry_run: bool, yes: bool, as_json: bool
) -> None:
    """List the open gaps and the lost messages, confirm, and clear them."""
    lost: dict[Postroom, dict[str, int]] = {}

    async def read(target: Target) -> tuple[Sources, list[Gap]]:
        status = await target.operations.status(*target.consumers)
        errors = [*(broker.error for broker in status.brokers), *status.consumer_databases.values()]
        for error in filter(None, errors):
            targets.warn(f"some gaps may be left out: {error}", Exit.UNREACHABLE)
        outbox = target.postroom.name
        gaps = [
            gap for gap in status.gaps if consumer in {None, consumer_of_group(outbox, gap.group)}
        ]
        checks = await target.postroom.store.loss_checks()
        lost[target.postroom] = {
            one.consumer: one.lost
            for one in checks
            if one.lost and consumer in {None, one.consumer}
        }
        return Sources(target.postroom, target.consumers), gaps

    readings = await targets.each(read)
    # A group that several outboxes share has the same gaps in each.
    gaps = list(dict.fromkeys(gap for _, own in readings.values() for gap in own))
    losses = [pair for counts in lost.values() for pair in counts.items()]
    # The same messages can be both a gap and a loss.
    count = max(sum(gap.count for gap in gaps), sum(number for _, number in losses))
    if count and not as_json:
        rows = [[gap.group, gap.topic, gap.log, gap.count] for gap in gaps]
        rows += [[name, "", "kept in the outbox", number] for name, number in losses]
        print_wide_table(["group", "topic", "where", "messages"], rows)
    is_applied = bool(count) and not dry_run
    if is_applied:
        confirm(f"Stop reporting {counted(count, 'deleted message')}?", yes=yes)

        async def write(postroom: Postroom) -> None:
            sources, own = readings[postroom.name or "" if targets.many else ""]
            await clear_gaps(await sources.open(), own, actor=actor())
            for name in lost[postroom]:
                await give_up(postroom.store, name, actor=actor())

        await targets.in_turn(write, list(readings))
    if as_json:
        print_json({"gaps": list(map(asdict, gaps)), "cleared": count if is_applied else 0})
    elif is_applied:
        echo(f"cleared the gaps of {counted(count, 'message')}")
    else:
        eprint("nothing was changed" if count else "there is no gap to clear")


def _checked(reports: Reports) -> set[str]:
    """Return the consumers that were checked in any outbox; some tenants may be idle."""
    return {
        balance.consumer
        for report in reports.values()
        for balance in report.consumers
        if balance.consumer not in report.unchecked
    }


def _document(reports: Reports, listed: list[tuple[str, MissingMessage]]) -> dict[str, Any]:
    unchecked = {name for report in reports.values() for name in report.unchecked}
    cutoffs = [report.pruned_before for report in reports.values() if report.pruned_before]
    return {
        "sent": sum(report.sent for report in reports.values()),
        "missing": sum(report.missing for report in reports.values()),
        "unchecked": sorted(unchecked - _checked(reports)),
        "pruned_before": max(cutoffs, default=None),
        "consumers": [
            outbox_field(name) | asdict(row) for name in reports for row in reports[name].consumers
        ],
        "messages": [outbox_field(name) | asdict(message) for name, message in listed],
    }


def _print(reports: Reports, listed: list[tuple[str, MissingMessage]]) -> None:
    document = _document(reports, listed)
    messages = [row | {"sent_at": format_time(row["sent_at"])} for row in document["messages"]]
    for rows in filter(None, (document["consumers"], messages)):
        columns = [name.replace("_", " ") for name in rows[0]]
        print_wide_table(columns, [list(row.values()) for row in rows])
        echo("")
    if not _checked(reports):
        echo(f"{counted(document['sent'], 'sent message')}: nothing was compared")
        return
    missing = document["missing"]
    unchecked = ", ".join(document["unchecked"])
    cutoff = document["pruned_before"]
    undecided = {
        name: sum(row[name] for row in document["consumers"]) for name in ("in_flight", "unknown")
    }
    known = sum(report.listed for report in reports.values())
    none = "no loss is certain" if any(undecided.values()) else "none missing"
    verdict = f"{missing} missing" if missing else none
    echo(
        f"{counted(document['sent'], 'sent message')}: {verdict}"
        + (f", of which --limit lists {len(listed)}" if len(listed) < known else "")
        + "".join(f"; {n} {name.replace('_', ' ')}" for name, n in undecided.items() if n)
        + (f"; nothing was compared for {unchecked}" if unchecked else "")
        + (f"; not compared before the prune cutoff {format_time(cutoff)}" if cutoff else "")
    )
