"""Encode the messages of a preview and their state as text, so that any process can apply it."""

import json
import zlib
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import groupby
from typing import Any, NamedTuple, get_args

from postroom._internal.clock import to_micros
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.changes.model import MAX_PREVIEWED, Action
from postroom.operations.dead.sources import DeadMessage
from postroom.operations.search import UNSTORABLE
from postroom.operations.sources import Database

MAX_TOKEN = 700_000
"""Characters; a form with the token stays under nginx's default body limit of 1 MB."""
_MAX_JSON = 8 * 2**20
"""Bytes after decompression."""
_FORMAT = 1
_AGAIN = "preview the change again"


class Place(NamedTuple):
    """One route in a database, or one group in a broker."""

    route: str
    owner: str | None = None
    """A consumer whose own database has the rows; None for the configured database."""
    broker: str | None = None
    group: str | None = None


class Pin(NamedTuple):
    """A message in the state in which it was previewed."""

    place: Place
    id: str
    position: int
    """Its seq, or its position in the broker."""
    state: State
    blocks: bool
    time: int | None
    """When it died or is due, in microseconds."""


@dataclass(frozen=True, slots=True)
class Token:
    """The content of a token."""

    action: Action
    pins: Sequence[Pin]
    """In the order of the change."""

    def by_place(self) -> dict[Place, list[Pin]]:
        """Return the pins of each place."""
        found: dict[Place, list[Pin]] = {}
        for pin in self.pins:
            found.setdefault(pin.place, []).append(pin)
        return found


def pin_of(action: Action, place: Place, found: DeadMessage) -> Pin:
    """Return the pin of a message, which stays equal while the action still applies to it."""
    entry = found.entry
    state = State.DEAD if entry is None else entry.state
    time = found.dead_at if entry is None or state is State.DEAD else entry.due_at
    if action == "discard_waiting" and state is not State.SCHEDULED:
        time = None  # or a message with a short backoff could never be discarded
    return Pin(
        place=place,
        id=found.message.id,
        position=entry.seq if entry else found.position or 0,
        state=state,
        blocks=entry is not None and entry.blocks,
        time=None if time is None else to_micros(time),
    )


def encode(postroom: Postroom, token: Token) -> str | None:
    """Return the token as URL-safe text; None if it is too large."""
    runs = [
        [*place, [pin[1:] for pin in pins]]
        for place, pins in groupby(token.pins, key=lambda one: one.place)
    ]
    data = json.dumps([_FORMAT, _outbox(postroom), token.action, runs], separators=(",", ":"))
    text = urlsafe_b64encode(zlib.compress(data.encode())).decode().rstrip("=")
    return text if len(data) <= _MAX_JSON and len(text) <= MAX_TOKEN else None


def decode(postroom: Postroom, text: str) -> Token:
    """Return the content; raises InvalidOperation if it is damaged or of another outbox."""
    try:
        outbox, token = _parse(json.loads(_decompressed(text)))
    except (ValueError, zlib.error, RecursionError) as error:
        raise InvalidOperation("the token of the preview is damaged", fix=_AGAIN) from error
    if outbox != _outbox(postroom):
        raise InvalidOperation("the token is from a preview of another outbox", fix=_AGAIN)
    return token


def _outbox(postroom: Postroom) -> str:
    url = Database(postroom.store).url or redacted(postroom.settings.store)
    return sha256(ascii((postroom.name, url)).encode()).hexdigest()[:16]


def _decompressed(text: str) -> bytes:
    if len(text) > MAX_TOKEN:
        raise ValueError("too long")
    packed = b64decode(text + "=" * (-len(text) % 4), altchars="-_", validate=True)
    stream = zlib.decompressobj()
    data = stream.decompress(packed, _MAX_JSON + 1)
    if not stream.eof or stream.unused_data:
        raise ValueError("incomplete or too large")
    return data


def _parse(data: Any) -> tuple[str, Token]:
    match data:
        case [version, str(outbox), action, list(runs)] if version == _FORMAT:
            pins = [pin for run in runs for pin in _parse_run(run)]
            if (
                action in get_args(Action)
                and len(pins) <= MAX_PREVIEWED
                and (action in {"replay", "discard"} or not any(one.place.broker for one in pins))
            ):
                return outbox, Token(action, pins)
    raise ValueError("unknown format")


def _parse_run(run: Any) -> list[Pin]:
    match run:
        case [str(route), str() | None as owner, None, None, list(rows)]:
            pins = [_parse_pin(Place(route, owner), row) for row in rows]
            if not any(UNSTORABLE.search(route + one.id) for one in pins):
                return pins
        case [str(route), None, str(broker), str(group), list(rows)] if broker:
            return [_parse_pin(Place(route, None, broker, group), row) for row in rows]
    raise ValueError("unknown place")


def _parse_pin(place: Place, row: Any) -> Pin:
    match row:
        case [str(message_id), int(position), str(state), bool(blocks), int() | None as time]:
            return Pin(place, message_id, position, State(state), blocks, time)
    raise ValueError("unknown message")
