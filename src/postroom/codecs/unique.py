"""Check the options of a unique put, and compute the digest that the store keeps.

A unique put takes one event or `Message`. For a message from `prepare`, the options go to the later
`put`, because `prepare` refuses them.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from uuid import UUID

from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.codecs.encoding import PutOptions
from postroom.errors import InvalidMessage
from postroom.message import Message, new_id_text
from postroom.message.chain import cause_of_puts, chain_headers_of, header_of
from postroom.message.derived_ids import is_derived
from postroom.policies.route import task_name

DEFAULT_WINDOW = timedelta(hours=24)
UNTIL_START = "until_start"
DIVIDED = ":per-module"
"""Ends the name of a second claim, which says that a scope's narrower claims were taken too."""
DEBOUNCE = "debounce"
"""The header of a put with `until_start`: a name for its type and value, and its message id."""
_CLAIM = "task-claim"
"""The same for a task's other unique calls, with a third word if the claim's own call put it."""
_WINDOW_AFTER_DUE = timedelta(hours=1)
"""How long the default window lasts at least, once a scheduled message is due."""
_SHORTEST_WINDOW = timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Unique:
    """The checked `unique`, `unique_for` and `unique_per` of a put."""

    value: str
    window: timedelta | None = None
    """None for the default, and with `until_start`."""
    until_start: bool = False
    per: tuple[str, ...] | None = None
    """The headers whose values have separate claims; None if the put does not say."""

    def scopes(self, message: Message) -> list[tuple[str, bool | None]]:
        """Return the names to claim, from the type, which all releases claim, to the narrowest.

        Each comes with whether it tells puts apart that share the name before it; None if unknown.
        """
        scopes: list[tuple[str, bool | None]] = [(message.type, True)]
        module = message.headers.get("task-module")
        prefix, _, name = message.type.rpartition(":")
        if module is not None and not name.startswith(f"{module}."):
            scopes.append((f"{prefix}:{module}.{name}", True))
        elif (purpose := _purpose(message)) != message.type:
            scopes.append((purpose, True))
        if headers := self._headers_of(message):
            scopes.append((scopes[-1][0] + headers, None if self.per is None else True))
        return scopes

    def _headers_of(self, message: Message) -> str:
        names = chain_headers_of(message.headers) if self.per is None else self.per
        values = {name: header_of(message.headers, name) for name in map(str.lower, names)}
        return f" {json.dumps(values, sort_keys=True)}" if any(values.values()) else ""

    def window_of(self, message: Message) -> timedelta:
        """Return the window; the default one covers the message's delay."""
        if self.window is not None or message.deliver_at is None:
            return self.window or DEFAULT_WINDOW
        return max(DEFAULT_WINDOW, message.deliver_at - datetime.now(UTC) + _WINDOW_AFTER_DUE)

    def marked(self, message: Message) -> Message:
        """Return the message as this put writes it."""
        if self.until_start:
            return self._debounced(message)
        if task_name(message.type) is None or _claim_of(message):
            return message
        words = [self.digest(self.scopes(message)[-1][0]).hex()[:32], message.id]
        if (cause := cause_of_puts()) is not None and _claim_of(cause)[:1] == words[:1]:
            words.append("again")
        return message.with_headers({**message.headers, _CLAIM: " ".join(words)})

    def _debounced(self, message: Message) -> Message:
        name = self.digest(self.debounce_scope(message)).hex()[:32]
        # Without a key, an earlier and slower run could overwrite the result of a later one.
        key = self.digest(replace(self, per=()).debounce_scope(message)).hex()[:32]
        # A handler that runs again needs a new call: the first one may have finished.
        message_id = new_id_text() if is_derived(message.id) else message.id
        return replace(
            message,
            id=message_id,
            key=f"debounce:{key}" if message.key is None else message.key,
            headers={**message.headers, DEBOUNCE: f"{name} {message_id}"},
        )

    def debounce_scope(self, message: Message) -> str:
        """Return the name of a debounce; any chain header counts, as one more run is harmless."""
        name, module = _purpose(message), message.headers.get("task-module")
        if module is not None:
            # A task's type has its module only if the process knows another task with that name.
            name = f"{message.type.replace(f':{module}.', ':')} {module}"
        return name + self._headers_of(message)

    def digest(self, type_name: str, salt: bytes = b"") -> bytes:
        """Return the key of the claim. No release may change how it is computed."""
        name = type_name.encode()
        value = self.value.encode(errors="surrogatepass")
        return hashlib.sha256(salt + len(name).to_bytes(4) + name + value).digest()


def _purpose(message: Message) -> str:
    """Tell webhooks apart, and Celery's tasks, which each share one type."""
    headers = message.headers
    match message.type.split(":"):
        case ["postroom", _, "webhook"] if "event" in headers:
            return f"{message.type} {headers['event']} {headers.get('endpoint', message.key)}"
        case ["postroom", _, "task"] if "task" in headers:
            return f"{message.type} {headers['task']}"
    return message.type


def _claim_of(message: Message) -> list[str]:
    words = message.headers.get(_CLAIM, "").split()
    return words if words[1:2] == [message.id] else []  # headers may be copied


def continues_claim(message: Message) -> bool:
    """Return whether a task has deferred it with the `unique` value of its own running call."""
    return _claim_of(message)[2:] == ["again"]


def debounce_name(message_id: str, headers: Mapping[str, str]) -> str | None:
    """Return what all debounced puts of one value share; None also for copied headers."""
    name, _, owner = headers.get(DEBOUNCE, "").partition(" ")
    return name if owner and owner == message_id else None


def pop_unique(options: PutOptions, event_count: int) -> Unique | None:
    """Remove the options of a unique put; raises InvalidMessage for wrong ones."""
    window = options.pop("unique_for", None)
    per: object = options.pop("unique_per", None)
    if (window, per) != (None, None) and "unique" not in options:
        raise InvalidMessage("unique_for and unique_per have no effect without unique")
    value: object = options.pop("unique", None)
    if value is None or isinstance(value, Unique):
        return value
    if event_count > 1:
        raise InvalidMessage(
            f"a unique put takes one event, not {event_count}; put each with its own value, or put "
            "the others only if the first put returns a message"
        )
    if not (isinstance(per, list | tuple | None) and all(type(name) is str for name in per or ())):
        raise InvalidMessage('unique_per must be a list of header names, such as ["tenant"]')
    unique = Unique(value=_text(value), per=None if per is None else tuple(per))
    if window == UNTIL_START:
        return replace(unique, until_start=True)
    return unique if window is None else replace(unique, window=_window(window))


def _text(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | UUID | int):
        raise InvalidMessage(
            "unique must be a string, a UUID or an int that identifies the event, such as "
            f'"paid:7", not {type(value).__name__}'
        )
    if value == "":
        raise InvalidMessage("unique is empty; pass None for a put that is not unique")
    try:
        return str.__str__(value) if isinstance(value, str) else str(value)
    except ValueError as error:  # exceeds Python's digit limit for int to str conversion
        raise InvalidMessage(f"unique: {error}") from error


def _window(given: Duration) -> timedelta:
    if isinstance(given, bool) or not isinstance(given, timedelta | int | float | str):
        raise InvalidMessage(
            'unique_for must be a timedelta, seconds, or text such as "1h", not '
            + type(given).__name__
        )
    try:
        window = to_timedelta("unique_for", given, InvalidMessage)
    except InvalidMessage as error:
        raise InvalidMessage(f'{error}; for a debounce, write "{UNTIL_START}"') from None
    try:
        check_span("unique_for", window, least=_SHORTEST_WINDOW)
    except ValueError as error:
        raise InvalidMessage(str(error)) from None
    return window
