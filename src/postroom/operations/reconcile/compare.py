"""Compare an outbox's sent messages with the inboxes of its consumers."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime

from postroom._internal.tasks import task_group
from postroom._internal.user_input import suggestion
from postroom.consumer import Consumer
from postroom.consumer.derived import is_local
from postroom.errors import ConsumerNotFound, InvalidOperation
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice
from postroom.operations.reconcile.account import Account
from postroom.operations.reconcile.model import ConsumerBalance, Reconciliation
from postroom.operations.selection import Selection, matching_sent, with_spellings
from postroom.operations.sources import Sources, require_consumers, warn_of_sensitive
from postroom.store import Store
from postroom.store.reconciling import SentRow

_PAGE = 2000
Progress = Callable[[int, float], object]
"""Takes the number of messages so far, and the estimated fraction of all."""


async def compare(
    sources: Sources,
    selection: Selection,
    progress: Progress | None,
    *,
    include_in_flight: bool = False,
    backfill: bool = False,
) -> Reconciliation:
    """Read the outbox once, with one page in memory."""
    consumers = _chosen(sources, selection.consumer)
    now = await sources.main.store.now()
    outbox = sources.main.store
    histories = {database: AuditHistory(database.store) for database in sources.databases}
    await sources.each(lambda database: histories[database].update())
    accounts = [
        Account(
            sources,
            consumer,
            [histories[home] for home in (inbox, sources.main)],
            now,
            backfill=backfill or (None if selection.consumer else False),
        )
        for consumer in consumers
        for inbox in [sources.inbox(consumer.name)]
    ]
    seqs, selection = await outbox.sent_seqs(selection.since), with_spellings(selection)
    position, sent = seqs.start, 0
    while position < seqs.stop and (page := await outbox.sent_rows(position, limit=_PAGE)):
        rows = matching_sent(page, selection)
        async with task_group() as group:
            for account in accounts:
                group.create_task(account.add(rows))
        position, sent = page[-1].seq + 1, sent + len(rows)
        if progress is not None:
            progress(sent, min((position - seqs.start) / len(seqs), 1))
    async with task_group() as group:
        closings = [
            group.create_task(account.close(include_in_flight=include_in_flight))
            for account in accounts
        ]
    await _note_gaps(sources)
    warn_of_sensitive(sources, consumers, verb="compared")
    pruned_before = _note_prune(sources, histories[sources.main].sent_cutoff, selection.since)
    balances = tuple(task.result() for task in closings)
    empty = {
        account: balance
        for account, balance in zip(accounts, balances, strict=True)
        if balance.not_subscribed + balance.unknown == sent
    }
    earlier = await _rows_before_period(outbox, selection, now) if empty else ()
    unchecked = []
    for account, balance in empty.items():
        if not balance.unknown and any(map(account.can_check, earlier)):
            text = f"nothing was sent to consumer {account.name} in this period"
            sources.note("none_sent", text)
        else:
            unchecked.append(balance)
    sources.warnings += _unchecked_warnings(unchecked, consumers)
    return Reconciliation(
        sent=sent,
        consumers=balances,
        unchecked=tuple(balance.consumer for balance in unchecked),
        pruned_before=pruned_before,
        warnings=sources.notices,
        incomplete=sources.incomplete,
        _sources=sources,
        _candidates={
            account.name: account.candidates for account in accounts if account.candidates
        },
    )


async def _rows_before_period(
    outbox: Store, selection: Selection, now: datetime
) -> Sequence[SentRow]:
    """Return a sample of older matches, which tells a quiet period from a wrong outbox."""
    if selection.since is None or selection.since > now:
        return ()
    kept = await outbox.sent_seqs(None)
    rows = await outbox.sent_rows(kept.start, limit=_PAGE)
    return matching_sent(rows, replace(selection, since=None, until=selection.since))


def _unchecked_warnings(
    unchecked: Sequence[ConsumerBalance], consumers: Sequence[Consumer]
) -> list[Notice]:
    # Unknown messages have their own warning, and no broker can lose those of a local consumer.
    names = {balance.consumer for balance in unchecked if not balance.unknown}
    if len(unchecked) < len(consumers):
        names -= {consumer.name for consumer in consumers if is_local(consumer)}
    if not names:
        return []
    if all(is_local(consumer) for consumer in consumers):
        text = "nothing was compared: tasks and local routes use no broker, and need no reconcile"
        return [Notice(code="nothing_compared", message=text)]
    text = (
        f"nothing was compared for {', '.join(sorted(names))}: no sent message of this outbox "
        "matches; check the filters, and that this is the producer's application; name a "
        "consumer in another service as MODULE:CONSUMER"
    )
    return [Notice(code="nothing_compared", message=text)]


def _chosen(sources: Sources, name: str | None) -> Sequence[Consumer]:
    require_consumers(sources.consumers, "reconcile")
    chosen = [consumer for consumer in sources.consumers if name in {None, consumer.name}]
    if name is not None and not chosen:
        names = [consumer.name for consumer in sources.consumers]
        raise ConsumerNotFound(f"no given consumer is called {name!r}", fix=suggestion(name, names))
    if len({consumer.name for consumer in chosen}) < len(chosen):
        raise InvalidOperation("two consumers have the same name", fix="check one at a time")
    return chosen


def _note_prune(sources: Sources, cutoff: datetime, since: datetime | None) -> datetime | None:
    """Warn of a prune that has shortened the period, and return its cutoff."""
    was_pruned = cutoff.timestamp() > 0
    if not was_pruned or (since is not None and since >= cutoff):
        return None
    text = (
        f"messages sent before {cutoff:%Y-%m-%d %H:%M:%S %Z} were pruned, and are not compared; "
        "if they were archived, `postroom replay --archive DIR --since TIME` sends them again"
    )
    sources.warn("not_kept", text)
    return cutoff


async def _note_gaps(sources: Sources) -> None:
    """Say what a clean result does not cover."""
    postroom = sources.postroom
    sources.warnings[:] = [notice for notice in sources.warnings if notice.code != "shared_inbox"]
    if not postroom.settings.relay.keep_sent:
        text = "retention.keep_sent is false, so sent messages are deleted and cannot be compared"
        sources.warn("not_kept", text)
    for route in postroom.routes:
        if route.at_most_once:
            text = f"route {route.name} is at_most_once, and keeps no messages to compare"
            sources.note("not_kept", text)
    given = {consumer.name for consumer in sources.consumers}
    if others := sorted((await sources.inboxes()).keys() - given):
        text = f"these consumers were not named, and are not checked: {', '.join(others)}"
        sources.note("not_checked", text)
