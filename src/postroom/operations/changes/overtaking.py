"""Warn if a consumer that lacks a replayed message would get it out of its key's order."""

from contextlib import aclosing
from functools import cache

from postroom.operations.groups import by_consumer, has_handler
from postroom.operations.notices import Notice
from postroom.operations.positions import OriginalOrder
from postroom.operations.sources import Sources
from postroom.store import Store
from postroom.store.reconciling import UNSENT


async def overtaking_warnings(sources: Sources, order: OriginalOrder) -> list[Notice]:
    """Check each known consumer or, without any, one that has none of the messages."""
    if all(row.key is None for row in order.selected()):
        return []
    # A server that is down must not make the replay incomplete.
    sources = await Sources(sources.postroom, sources.consumers).open()
    homes, warnings = await sources.inboxes(), []
    for name in sorted(homes) or [""]:
        key, home = None, homes.get(name, sources.main)
        if not home.down:
            with sources.tolerating(home):
                key = await _reordered_key(sources, name, home.store, order)
        if home.down:
            key = await _reordered_key(sources, name, None, order)
        if key is not None:
            consumer = f"consumer {name}" if name else "a consumer"
            message = (
                f"{consumer} may get messages that it lacks out of order, as for the key "
                f"{key[:100]!r}: others of that key are handled, queued or not part of this replay"
            )
            warnings.append(Notice(code="out_of_order", message=message))
    return warnings


async def _reordered_key(
    sources: Sources, name: str, inbox: Store | None, order: OriginalOrder
) -> str | None:
    consumer = next((given for given in sources.consumers if given.name == name), None)

    @cache
    def expects(route: str, topic: str, kind: str) -> bool:
        return consumer is None or has_handler(sources.postroom, consumer, route, topic, kind)

    # The keys of the last message that takes effect through the replay, and of the last that an
    # earlier replay moved out of this selection.
    delivered_key = omitted_key = key_with_several = None
    rows = order.arrivals(inbox, name, lambda row: expects(row.route, row.topic, row.type))
    async with aclosing(rows):
        async for row, has_arrived in rows:
            if row.is_selected and not has_arrived:
                if row.key == omitted_key:
                    return row.key
                if row.key == delivered_key:
                    key_with_several = row.key
                delivered_key = row.key
            elif row.key == delivered_key:
                return row.key
            elif not has_arrived and row.seq not in {None, row.position} and row.sent_at != UNSENT:
                omitted_key = row.key
    # A later message that is still queued arrives before the replay of a lost one.
    if key_with_several is not None and await _has_backlog(sources, name):
        return key_with_several
    return None


async def _has_backlog(sources: Sources, name: str) -> bool:
    return any(
        queue.ready or queue.out or queue.delayed
        for queues in (await sources.queues()).values()
        for queue in by_consumer(sources.postroom, queues)
        if name in {"", queue.group}
    )
