"""Preview a change, and apply it later to exactly those messages, if they have not changed."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import cache

from postroom._internal.clock import nearest_moment
from postroom.app import Postroom
from postroom.broker import Keeper
from postroom.consumer import Consumer
from postroom.errors import BrokerError, InvalidOperation, StoreError
from postroom.message import State
from postroom.operations.changes.change import (
    OperatorDesk,
    desk_for,
    discarded_states,
    enforce_guard,
    require_filter,
)
from postroom.operations.changes.model import Action, Applied, Preview, PreviewedMessage
from postroom.operations.changes.order import batches
from postroom.operations.changes.select import Match, Picks, PreviewSearch, count_freed, read_rows
from postroom.operations.changes.token import Pin, Place, Token, decode, encode, pin_of
from postroom.operations.dead import letters as dead_letters
from postroom.operations.dead.scan import Scope
from postroom.operations.dead.sources import (
    BrokerSource,
    DeadRef,
    StoreSource,
    message_of_row,
    ref_of,
)
from postroom.operations.groups import is_own_group
from postroom.operations.notices import Notice, broker_unreachable, counted, first_line
from postroom.operations.selection import Selection
from postroom.operations.sources import Database, Databases, open_databases
from postroom.store import Query

_BATCH = 200
"""Messages per transaction, audit record and call of `progress`."""
_MAX_ERROR = 1000
_STATES: Mapping[Action, Sequence[State]] = {
    "retry": (State.WAITING,),
    "discard_waiting": discarded_states(ready=True),
}
"""The states that an action takes, unless it takes dead messages."""


async def preview(
    postroom: Postroom,
    action: Action,
    scope: Scope,
    picks: Collection[tuple[str, str]] | None,
    limit: int,
) -> Preview:
    """Find the messages, and pin them in a token."""
    if scope.causes and action in _STATES:
        raise InvalidOperation(f"causes select dead messages, which {action} does not take")
    if action == "discard_waiting" and picks is None:
        require_filter(scope.selection)
    databases = await open_databases(postroom, scope.consumers)
    search = PreviewSearch(
        postroom=postroom,
        databases=databases,
        action=action,
        scope=scope,
        picks=None if picks is None else _by_route(picks),
        limit=limit,
    )
    found = await search.run()
    matches, token = _fitting(postroom, action, found)
    freed = await count_freed(databases, matches)
    refs, warnings, risk = [one.ref for one in matches], databases.warnings, None
    if len(matches) < len(found):
        text = f"the ids are long, so one preview takes only {counted(len(matches), 'message')}"
        warnings.append(Notice(code="truncated", message=text, level="note"))
    if action == "replay":
        warnings += dead_letters.order_warnings(refs, search.others)
        risk = dead_letters.replay_risk(refs, postroom.settings.retention.inbox)
    shown = cache(lambda error: first_line(error)[:_MAX_ERROR])  # redacting is slow
    return Preview(
        action=action,
        messages=tuple(_previewed(one, shown(one.error)) for one in matches),
        total=search.total,
        held=freed,
        duplicate_risk=risk,
        warnings=tuple(dict.fromkeys(warnings)),
        token=token,
    )


def _by_route(picks: Collection[tuple[str, str]]) -> Picks:
    found: dict[str, set[str]] = {}
    for pick in picks:
        match pick:
            case (str(route), str(message_id)):
                found.setdefault(route, set()).add(message_id)
            case _:
                raise InvalidOperation(f"a pick must be a route and an id, not {pick!r:.80}")
    return found


def _fitting(postroom: Postroom, action: Action, found: list[Match]) -> tuple[list[Match], str]:
    """Return the first matches that fit into a token, in the order of the change, and the token."""
    while True:
        # A head is deleted last, or a relay would send the messages that it held.
        ordered = found[::-1] if action == "discard_waiting" else found
        if (token := encode(postroom, Token(action, [one.pin for one in ordered]))) is not None:
            return ordered, token
        found = found[: len(found) // 2]


def _previewed(match: Match, error: str) -> PreviewedMessage:
    pin = match.pin
    return PreviewedMessage(
        id=pin.id,
        route=pin.place.route,
        key=match.ref.key,
        type=match.type,
        state=pin.state,
        error=error,
        broker=pin.place.broker,
    )


async def apply(
    postroom: Postroom,
    text: str,
    *,
    actor: str,
    consumers: Sequence[Consumer],
    allow_duplicates: bool,
    progress: Callable[[Applied], None] | None,
) -> Applied:
    """Change the pinned messages that are still as they were previewed."""
    desk, token = desk_for(postroom, actor), decode(postroom, text)
    databases = await open_databases(postroom, consumers)
    change = _ExactChange(postroom, databases, token.action, desk)
    current = await change.read(token)
    pins = _unchanged(token, current)
    if token.action == "replay":
        risk = dead_letters.replay_risk(list(pins), postroom.settings.retention.inbox)
        databases.warnings += enforce_guard(risk, allow_duplicates=allow_duplicates)

    def report(changed: int, left: int) -> Applied:
        applied = Applied(
            action=token.action,
            total=len(token.pins),
            changed=changed,
            skipped=len(token.pins) - changed - left,
            warnings=tuple(dict.fromkeys(databases.warnings)),
        )
        if progress is not None:
            progress(applied)
        return applied

    applied = report(0, left := len(pins))
    # Only a replay has an order to keep; without keys, a batch ends only when it is full.
    if token.action != "replay":
        pins = {replace(ref, key=None): pin for ref, pin in pins.items()}
    for batch in batches(pins, _BATCH):
        # Each place commits on its own, so the progress is right even if the next one fails.
        for place in dict.fromkeys(pins[ref].place for ref in batch):
            part = {ref: pins[ref] for ref in batch if pins[ref].place == place}
            changed = await change.run(place, part)
            applied = report(applied.changed + changed, left := left - len(part))
    return applied


def _unchanged(token: Token, current: Mapping[Pin, list[DeadRef]]) -> dict[DeadRef, Pin]:
    """Return the messages to change; a replay must not overtake one that is dead again."""
    keys = {(pin.place, pin.id): refs[0].key for pin, refs in current.items()}
    found: dict[DeadRef, Pin] = {}
    stopped: set[tuple[str, str]] = set()
    for pin in token.pins:
        key = keys.get((pin.place, pin.id))
        if current.get(pin):
            if (pin.place.route, key) not in stopped:
                found[current[pin].pop(0)] = pin
        elif key is not None and token.action == "replay":
            stopped.add((pin.place.route, key))
    return found


def database_of(databases: Databases, place: Place) -> Database:
    """Return the database of a token's rows; raises InvalidOperation if it was not given."""
    if place.owner is None:
        return databases.all[0]
    if place.owner not in databases.homes:
        raise InvalidOperation(
            f"the preview has messages in the database of consumer {place.owner!r:.80}",
            fix="pass the same consumers as to the preview",
        )
    return databases.homes[place.owner]


def keeper_of(postroom: Postroom, place: Place) -> Keeper:
    """Return the broker of a token's dead letters; raises InvalidOperation if there is none."""
    if not is_own_group(postroom, place.group or ""):
        raise InvalidOperation("the token has dead letters of another outbox")
    if not isinstance(broker := postroom.brokers.get(place.broker or ""), Keeper):
        raise InvalidOperation(
            f"the preview has dead letters in the broker {place.broker!r:.80}, which these "
            "settings lack",
            fix="preview the change again",
        )
    return broker


class _ExactChange:
    """Reads and changes pinned messages; a consumer's database that fails is left out."""

    def __init__(
        self, postroom: Postroom, databases: Databases, action: Action, desk: OperatorDesk
    ) -> None:
        self._postroom = postroom
        self._databases = databases
        self._action: Action = action
        self._desk = desk

    async def read(self, token: Token) -> dict[Pin, list[DeadRef]]:
        """Return the token's messages by their current pin, which duplicates in RabbitMQ share."""
        found: dict[Pin, list[DeadRef]] = {}
        for place, pins in token.by_place().items():
            read = self._rows if place.broker is None else self._letters
            for pin, ref in await read(place, pins):
                found.setdefault(pin, []).append(ref)
        return found

    async def run(self, place: Place, batch: Mapping[DeadRef, Pin]) -> int:
        """Change one batch in one place; return how many messages were changed."""
        if place.broker is None:
            return await self._change_rows(place, list(batch.values()))
        refs = list(batch)
        replay = self._action == "replay"
        return await refs[0].source.change("replay" if replay else "discard", refs, self._desk)

    async def _letters(self, place: Place, pins: Sequence[Pin]) -> list[tuple[Pin, DeadRef]]:
        warnings = self._databases.warnings
        source = BrokerSource(
            keeper_of(self._postroom, place),
            place.broker or "",
            place.group or "",
            warnings,
            self._postroom.name,
            ids={one.id for one in pins},
        )
        try:
            letters = [one async for one in source.scan(Selection())]
        except BrokerError as error:
            warnings.append(broker_unreachable(source.name, error.reason))
            return []
        return [
            (pin_of(self._action, place, one), ref_of(source, one, index))
            for index, one in enumerate(letters)
        ]

    async def _rows(self, place: Place, pins: Sequence[Pin]) -> list[tuple[Pin, DeadRef]]:
        database, found = database_of(self._databases, place), []
        source = StoreSource(database.store)
        states = _STATES.get(self._action, (State.DEAD,))
        query = Query(states=states, route=place.route, ids=[one.id for one in pins])
        if database.down:
            return []
        try:
            async for entry in read_rows(database.store, query):
                row = message_of_row(entry)
                found.append((pin_of(self._action, place, row), ref_of(source, row, entry.seq)))
        except StoreError as error:
            self._leave_out(database, error)
        return found

    async def _change_rows(self, place: Place, pins: Sequence[Pin]) -> int:
        if self._action in _STATES:
            # No query can tell a waiting row from its next failure, so read them just before.
            current = dict(await self._rows(place, pins))
            pins = [one for one in pins if one in current]
        database = database_of(self._databases, place)
        if not pins or database.down:
            return 0
        desk = self._desk.on(database.store)
        methods = {"replay": desk.replay, "retry": desk.replay, "release": desk.release}
        method = methods.get(self._action, desk.discard)
        try:
            return await method(self._query(place, pins), limit=len(pins))
        except StoreError as error:
            self._leave_out(database, error)
            return 0

    def _query(self, place: Place, pins: Sequence[Pin]) -> Query:
        """Return the query for these rows, which leaves out one that has just died again."""
        states = tuple(dict.fromkeys(one.state for one in pins))
        query = Query(states=states, route=place.route, ids=[one.id for one in pins])
        times = [one.time for one in pins if one.time is not None]
        if self._action == "discard_waiting" or len(times) < len(pins):
            return query
        before = nearest_moment(max(times) + 1)
        if self._action == "retry":
            return replace(query, due_before=before)
        return replace(query, settled_before=before)

    def _leave_out(self, database: Database, error: StoreError) -> None:
        if database.owner is None:
            raise error
        self._databases.leave_out(database, error)
