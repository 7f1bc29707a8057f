"""Order dead messages for a replay and split them into batches, so that each key keeps its order.

The order of a source is not enough: a message that was replayed and died again has moved behind
the later messages of its key.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from postroom.message import made_at
from postroom.operations.changes.model import Action
from postroom.operations.changes.refs import MessageRef
from postroom.operations.dead.sources import NEVER
from postroom.store import consumer_of

MAX_BATCH = 1000
"""Messages per transaction, which keeps locks short."""
Key = tuple[str, str | None]
"""A route and an ordering key."""


def in_key_order(refs: Iterable[MessageRef]) -> list[MessageRef]:
    """Return the messages oldest first, with those of each key in their original order."""
    ordered = sorted(refs, key=_age)
    for places in _places_by_key(ordered).values():
        if len(places) > 1:
            own = _original_order([ordered[place] for place in places])
            # A parked message keeps its seq, so the others of its key would be held behind it.
            own.sort(key=lambda one: not one.blocks)
            for place, ref in zip(places, own, strict=True):
                ordered[place] = ref
    return ordered


def in_action_order(action: Action, refs: list[MessageRef]) -> list[MessageRef]:
    """Return the order of a change. A head is deleted last, or what it held would be sent."""
    return refs[::-1] if action == "discard_waiting" else refs


def batches(
    refs: Iterable[MessageRef], size: int, *, keep_order: bool = True
) -> Iterator[list[MessageRef]]:
    """Split ordered messages into batches of at most `size`.

    A source replays a batch in its own order, so a batch also ends before a message that would
    overtake an earlier one of its key.
    """
    batch: list[MessageRef] = []
    latest: dict[Key, MessageRef] = {}
    for ref in refs:
        before = latest.get((ref.route, ref.key))
        if batch and before and (before.source is not ref.source or before.index > ref.index):
            yield batch
            batch, latest = [], {}
        batch.append(ref)
        if keep_order and ref.key is not None:
            latest[ref.route, ref.key] = ref
        if len(batch) == size:
            yield batch
            batch, latest = [], {}
    if batch:
        yield batch


def overtaken(replayed: Sequence[MessageRef], others: Sequence[MessageRef]) -> set[MessageRef]:
    """Return those of the `others` that precede a replayed message of their key."""
    found: set[MessageRef] = set()
    own_places = _places_by_key(replayed) if others else {}
    for key, places in _places_by_key(others).items():
        if own := {replayed[place] for place in own_places.get(key, ())}:
            ordered = _original_order([*own, *(others[place] for place in places)])
            while ordered[-1] not in own:
                ordered.pop()
            found.update(one for one in ordered if one not in own)
    return found


def _places_by_key(refs: Sequence[MessageRef]) -> dict[Key, list[int]]:
    places: dict[Key, list[int]] = defaultdict(list)
    for place, ref in enumerate(refs):
        if ref.key is not None:
            places[ref.route, ref.key].append(place)
    return places


def _age(ref: MessageRef) -> tuple[datetime, int]:
    return ref.since, ref.index


def _original_order(refs: Sequence[MessageRef]) -> list[MessageRef]:
    """Sort the messages of one key by the best evidence that all of them have."""
    ordered = sorted(refs, key=_age)
    if all(one.version is not None for one in refs):
        return sorted(ordered, key=lambda one: one.version or 0)
    if consumer_of(refs[0].route) is None or not all(made_at(one.id) for one in refs):
        return ordered
    if all(one.source is refs[0].source for one in refs):
        # A consumer stores many messages at once, with the same time.
        return sorted(ordered, key=lambda one: (one.since, made_at(one.id) or NEVER))
    return sorted(ordered, key=lambda one: made_at(one.id) or NEVER)
