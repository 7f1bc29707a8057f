"""Encode the messages of a preview and their state as text, so that any process can apply it."""

import json
import zlib
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import groupby
from typing import Any, get_args

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.changes.model import MAX_PREVIEWED, Action
from postroom.operations.changes.refs import Location, Pin
from postroom.operations.selection import UNSTORABLE
from postroom.operations.sources import Database

MAX_TOKEN = 700_000
"""Characters; a form with the token stays under nginx's default body limit of 1 MB."""
_MAX_JSON = 8 * 2**20
"""Bytes after decompression."""
_FORMAT = 1
_AGAIN = "preview the change again"


@dataclass(frozen=True, slots=True)
class Token:
    """The content of a token."""

    action: Action
    pins: Sequence[Pin]
    """In the order of the change."""

    def by_location(self) -> dict[Location, list[Pin]]:
        """Return the pins of each location."""
        pins: dict[Location, list[Pin]] = {}
        for pin in self.pins:
            pins.setdefault(pin.location, []).append(pin)
        return pins


def encode(postroom: Postroom, token: Token) -> str | None:
    """Return the token as URL-safe text; None if it is too large."""
    runs = [
        [*location, [pin[1:] for pin in pins]]
        for location, pins in groupby(token.pins, key=lambda pin: pin.location)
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
                and (
                    action in {"replay", "discard"} or not any(pin.location.broker for pin in pins)
                )
            ):
                return outbox, Token(action, pins)
    raise ValueError("unknown format")


def _parse_run(run: Any) -> list[Pin]:
    match run:
        case [str(route), str() | None as owner, None, None, list(rows)]:
            pins = [_parse_pin(Location(route, owner), row) for row in rows]
            if not any(UNSTORABLE.search(route + pin.id) for pin in pins):
                return pins
        case [str(route), None, str(broker), str(group), list(rows)] if broker:
            return [_parse_pin(Location(route, None, broker, group), row) for row in rows]
    raise ValueError("unknown location")


def _parse_pin(location: Location, row: Any) -> Pin:
    match row:
        case [str(message_id), int(position), str(state), bool(blocks), int() | None as time]:
            return Pin(location, message_id, position, State(state), blocks, time)
    raise ValueError("unknown message")
