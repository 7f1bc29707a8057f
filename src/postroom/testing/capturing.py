"""Pass the puts on a captured store through its harness; the outbox itself knows of no test."""

import secrets
from contextlib import AbstractContextManager
from functools import cache
from weakref import WeakKeyDictionary

from postroom._internal.captures import Capture, captures
from postroom.codecs import PutOptions
from postroom.codecs.unique import Unique, debounce_name
from postroom.message import Message
from postroom.outbox import _Encoder
from postroom.statement import Statement
from postroom.store import Addressed

_salts: WeakKeyDictionary[Capture, bytes] = WeakKeyDictionary()
"""Keep the claims of a test apart from all others in its database."""
_plain_database_check = _Encoder.database_check
_plain_rows = _Encoder.rows
_plain_messages = _Encoder.messages
_plain_digest = _Encoder.digest


@cache
def intercept_puts() -> None:
    """Patch the class, to reach the outboxes that exist already.

    It stays patched, because harnesses may end in any order. Other stores are not affected.
    """
    for method in (database_check, rows, messages, digest):
        setattr(_Encoder, method.__name__, method)


def database_check(encoder: _Encoder) -> Statement | None:
    """Skip the check, because the `engine` of a harness may replace the database."""
    statement = _plain_database_check(encoder)
    return None if id(encoder.store) in captures else statement


def rows(encoder: _Encoder, messages: tuple[Message, ...]) -> list[Addressed]:
    """Return the harness's rows in place of those of the routes."""
    routed = _plain_rows(encoder, messages)
    capture = captures.get(id(encoder.store))
    return routed if capture is None else capture.redirect(routed)


def messages(
    encoder: _Encoder, events: tuple[object, ...], options: PutOptions, unique: Unique | None = None
) -> tuple[tuple[Message, ...], AbstractContextManager[object]]:
    """Record the event of each message."""
    encoded, spans = _plain_messages(encoder, events, options, unique)
    if capture := captures.get(id(encoder.store)):
        capture.encoded(events, encoded)
    return encoded, spans


def digest(encoder: _Encoder, message: Message, unique: Unique) -> bytes:
    """Return a key of the claim that no other test has."""
    if (capture := captures.get(id(encoder.store))) is None:
        return _plain_digest(encoder, message, unique)
    salt = _salts.setdefault(capture, secrets.token_bytes(16))
    if unique.until_start:
        salt += capture.debounce_starts[debounce_name(message.id, message.headers)].to_bytes(8)
    return unique.digest_of(message, salt)
