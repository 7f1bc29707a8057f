"""Step 2 of a change: refuse what could repeat an effect or delete too much; warn about order."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from postroom import ids
from postroom._internal.clock import span
from postroom.connections.handlers.commit_guard import ENDED_BY_HANDLER
from postroom.consumer import Consumer
from postroom.errors import DuplicateRisk, InvalidOperation
from postroom.operations.changes.hooks import hook_risks, hook_warnings
from postroom.operations.changes.order import overtaken
from postroom.operations.changes.refs import MessageRef
from postroom.operations.dead.scan import Scope
from postroom.operations.dead.sources import NEVER, BrokerSource
from postroom.operations.history import prune_cutoffs
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import Selection, scan_rows
from postroom.operations.sources import Sources
from postroom.store import Query, Store, consumer_of

_GENERATED_IDS = (ids.own, ids.native, ids.position, ids.every_delivery)
_NAMED_CAUSES = 5
_AUDIT_RECORDS = 1000


def enforce(risk: str | None, *, allow_duplicates: bool) -> list[Notice]:
    """Raise DuplicateRisk for a risk or, if it is allowed, return it as a warning."""
    if risk is None:
        return []
    if not allow_duplicates:
        raise DuplicateRisk(risk, fix="pass allow_duplicates=True to accept that")
    return [Notice(code="duplicate_risk", message=risk)]


def require_filter(selection: Selection) -> None:
    """Refuse a selection that would discard all waiting messages."""
    filters = (selection.ids, selection.type, selection.key, selection.route)
    if selection.consumer is None and not any(filters):
        raise InvalidOperation(
            "the selection would discard all waiting messages",
            fix="set ids, consumer, type, key or route",
        )


def require_owner(scope: Scope, consumers: Sequence[Consumer]) -> None:
    """Refuse a discard with `consumers` in place of a filter: they only add databases."""
    given = scope.selection
    tasks = (task for consumer in consumers for task in consumer.handlers.tasks.values())
    is_task = any(given.type in {task.name, task.message_type} for task in tasks)
    if consumers and not (scope.causes or given.ids or given.consumer or given.route or is_task):
        raise InvalidOperation(
            "this would also delete the dead messages of every other consumer and route: a "
            "consumer's object or application adds its database, but is no filter",
            fix=f"select the consumer too: --from {consumers[0].name}, or "
            "Selection(consumer=...) in Python",
        )


def require_bounds(selection: Selection) -> None:
    """Refuse to send or handle the whole history again."""
    if not selection.ids and selection.since is None:
        raise InvalidOperation("the selection covers the whole history", fix="set ids or since")


class DuplicateWindow(NamedTuple):
    """Consumers recognize duplicates of the messages since `start`."""

    start: datetime
    limit: str
    """What sets the start, as errors print it after "older than"."""
    pruned_before: datetime = NEVER
    """The latest cutoff that a prune has recorded."""


async def duplicate_window(sources: Sources) -> DuplicateWindow:
    """Use the latest cutoff of a prune in any known database, or `retention.inbox` if later.

    The retention stands in for the databases that were not named.
    """
    cutoffs = await prune_cutoffs(sources)
    cutoff, consumer = (cutoffs[0].before, cutoffs[0].consumer) if cutoffs else (NEVER, "")
    retention = sources.postroom.settings.retention.inbox
    assumed = await sources.main.store.now() - retention
    if cutoff <= assumed:
        return DuplicateWindow(assumed, f"{span(retention)} (retention.inbox)", cutoff)
    owner = consumer or "all consumers"
    limit = f"{cutoff.astimezone(UTC):%Y-%m-%d %H:%M:%SZ} (the cutoff of a prune for {owner})"
    return DuplicateWindow(cutoff, limit, cutoff)


async def replay_risk(sources: Sources, refs: Sequence[MessageRef]) -> str | None:
    """Return why a replay of dead messages could repeat an effect, or add one to a hook's."""
    risks = [await _pruned_id_risk(sources, refs), *hook_risks(refs)]
    return "; ".join(filter(None, risks)) or None


async def _pruned_id_risk(sources: Sources, refs: Iterable[MessageRef]) -> str | None:
    """A consumer's dead rows are exempt, because it never handled them."""
    times = [
        ref.since
        for ref in refs
        if isinstance(ref.source, BrokerSource) or consumer_of(ref.route) is None
    ]
    if not times:
        return None
    window = await duplicate_window(sources)
    return age_risk(sum(since < window.start for since in times), window)


def age_risk(old: int, window: DuplicateWindow) -> str | None:
    """Return the risk of replaying this many messages from before the window."""
    if not old:
        return None
    return (
        f"{counted(old, 'message')} older than {window.limit}: a consumer "
        "that handled a duplicate may have pruned its id, and would repeat the effect"
    )


async def resend_risk(sources: Sources, queries: Sequence[Query]) -> str | None:
    """Return why publishing these sent messages again could repeat an effect."""
    postroom = sources.postroom
    window = await duplicate_window(sources)
    cutoff = window.start
    for query in queries:
        old = replace(query, settled_before=min(cutoff, query.settled_before or cutoff))
        if await postroom.store.replay(old, limit=1, actor="", dry_run=True):
            return (
                f"some messages are older than {window.limit}: "
                "consumers may have pruned their ids, and would repeat the effects"
            )
    if (message_id := await _published_before(postroom.store, queries, window)) is not None:
        return (
            f"message {message_id} is older than {window.limit} and may have "
            "been sent before: consumers may have pruned its id, and would repeat the effect"
        )
    return None


async def _published_before(
    store: Store, queries: Sequence[Query], window: DuplicateWindow
) -> str | None:
    """Return the id of a message that may have been sent for the first time before the window.

    A replay or a resend after a crash renews the time of sending, but the dropped duplicate does
    not renew the inbox id.
    """
    records = await store.audit(limit=_AUDIT_RECORDS)
    replays = [record.at for record in records if record.action == "replay"]
    if len(records) == _AUDIT_RECORDS:
        replays.append(records[-1].at)  # older records may be replays
    replayed_before = min(window.start, max(replays, default=NEVER))
    due_before = max(replayed_before, window.pruned_before)
    if due_before == NEVER:
        return None
    for query in queries:
        old = replace(query, created_before=min(due_before, query.created_before or due_before))
        async for entry in scan_rows(store, old):
            if entry.message.deliver_at is None or entry.message.deliver_at < due_before:
                return entry.message.id
    return None


def prune_risk(*, sent: timedelta, inbox: timedelta | None) -> str | None:
    """Return why pruning at these ages would let a replay repeat an effect."""
    if inbox is None or inbox >= sent:
        return None
    return (
        f"inbox ids would be pruned after {span(inbox)}, but sent messages are kept for "
        f"{span(sent)}: replayed, they would take effect twice"
    )


def discard_warnings(refs: Sequence[MessageRef], consumers: Sequence[Consumer]) -> Iterator[Notice]:
    """Warn if the ids come from the producer's data, so that a corrected message has the same."""
    names = {consumer_of(ref.route) for ref in refs if not isinstance(ref.source, BrokerSource)}
    for consumer in consumers:
        if consumer.name in names and consumer.ids not in _GENERATED_IDS:
            message = (
                f"{consumer.name} drops later messages with a discarded id, even corrected ones; "
                "if the producer will send one again with the same id, keep its dead letter"
            )
            yield Notice(code="id_stays_used", message=message)


def replay_warnings(
    refs: Sequence[MessageRef], other_causes: Mapping[MessageRef, str]
) -> Iterator[Notice]:
    """Warn if a replay may repeat a handler's own commit, or break the order of a key."""
    yield from hook_warnings(refs)
    if committed := [ref.id for ref in refs if ref.wait_reason == "committed"]:
        message = (
            f"{ENDED_BY_HANDLER} for {counted(len(committed), 'message')} (first: "
            f"{committed[0][:100]}): a replay repeats what it has committed, so check its writes"
        )
        yield Notice(code="handler_committed", message=message)
    # Successors that were handled leave no row to check.
    if keys := [ref.key for ref in refs if ref.key is not None and not ref.blocks]:
        others = " (and others)" if len(set(keys)) > 1 else ""
        message = (
            f"the replay may be out of order for the key {keys[0][:100]!r}{others}: its dead "
            "letter is not parked, so any later messages run before the replayed one"
        )
        yield Notice(code="out_of_order", message=message)
    if earlier := overtaken(refs, list(other_causes)):
        causes = sorted({other_causes[ref] for ref in earlier})
        named = ", ".join(causes[:_NAMED_CAUSES]) + (", ..." if causes[_NAMED_CAUSES:] else "")
        message = (
            f"the replay would overtake {counted(len(earlier), 'earlier dead message')} of the "
            f"same keys outside the selection (causes: {named})"
        )
        yield Notice(code="overtakes_dead", message=message)
