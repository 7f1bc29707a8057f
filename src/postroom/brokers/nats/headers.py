"""Encode any text as NATS headers without loss, and parse arbitrary header bytes.

NATS only requires `Name: value` lines. But clients in other languages trim whitespace and support
only ASCII names, so anything else is escaped as %XX, and escaped user headers get a prefix.
"""

import re
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

from postroom.brokers.mapping import decode_text
from postroom.errors import RefusedForGood
from postroom.message.cloudevents import Binding

VERSION_LINE = b"NATS/1.0\r\n"
MAX_BYTES = 65_535
"""JetStream's limit on the total size of a message's headers, in bytes."""

_TOKEN_CHARACTERS = "!#$&'*+-.^_`|~"  # noqa: S105 - the "token" characters of RFC 9110
_PLAIN_NAME = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_PLAIN_VALUE = re.compile(r"(?:[^\x00-\x20\x7f](?:[^\x00-\x1f\x7f]*[^\x00-\x20\x7f])?)?")
_NEEDS_ESCAPE = re.compile(rb"[\x00-\x1f\x7f%]|^ +|(?<! ) +$")  # the lookbehind keeps it linear

ESCAPE_PREFIX = "postroom-header-"
"""Prefix for a header whose name or value NATS cannot carry; both are then escaped as %XX."""
_EVENTS = Binding("ce-")
_SPECIAL = (ESCAPE_PREFIX, "nats-", "ce-")
_STATUS = frozenset({"status", "description"})
"""Header names that clients use for the server's status line."""


def quoted(text: str) -> bytes:
    """Encode a value as UTF-8, with %XX for control characters, `%` and surrounding spaces."""
    data = text.encode()
    return data if _is_plain(text) and "%" not in text else _NEEDS_ESCAPE.sub(_escaped, data)


def _is_plain(text: str) -> bool:
    """Recognize nearly all plain values, ten times faster than the regular expression."""
    return text.isprintable() and text.strip(" ") == text


def unquoted(data: bytes) -> str:
    """Reverse `quoted`; invalid UTF-8 becomes backslash escapes."""
    return decode_text(unquote_to_bytes(data) if b"%" in data else data)


def line(name: bytes, value: bytes) -> bytes:
    """Return one header line."""
    return b"%b: %b\r\n" % (name, value)


def user_line(name: str, value: str, reserved: frozenset[str]) -> bytes:
    """Encode a user header, under its own name if both name and value are plain.

    CloudEvents attributes are encoded as the CloudEvents NATS binding specifies.
    """
    if _EVENTS.sent(name) is not None:
        return line(name.encode(), quote(value, safe=_EVENT_CHARACTERS).encode())
    start = _plain(name, reserved)
    if start is not None and (_is_plain(value) or _PLAIN_VALUE.fullmatch(value)):
        return b"%b: %b\r\n" % (start, value.encode())
    return line(
        ESCAPE_PREFIX.encode() + quote(name, safe=_TOKEN_CHARACTERS).encode(), quoted(value)
    )


def exact_line(name: str, value: object) -> bytes:
    """Encode a header without escapes. Raises RefusedForGood if NATS cannot carry it like that."""
    if name.lower().startswith("nats-"):
        fix = "use put(..., id=...)" if name.lower() == "nats-msg-id" else "remove it"
        raise RefusedForGood(f"the header {name} is an instruction to the NATS server; {fix}")
    if not _PLAIN_NAME.fullmatch(name):
        raise RefusedForGood(f"NATS cannot carry a header named {name[:80]!r}; rename it")
    if not (isinstance(value, str) and _PLAIN_VALUE.fullmatch(value)):
        raise RefusedForGood(
            f"NATS cannot carry the header {name}; use text without control characters and "
            "surrounding spaces"
        )
    return line(name.encode(), value.encode())


@lru_cache(maxsize=4096)
def _plain(name: str, reserved: frozenset[str]) -> bytes | None:
    lower = name.lower()
    if lower in reserved or lower in _STATUS or lower.startswith(_SPECIAL):
        return None
    return name.encode() if _PLAIN_NAME.fullmatch(name) else None


def user_name(name: bytes) -> str | None:
    """Return the original name of an escaped header, or None for any other header."""
    start = ESCAPE_PREFIX.encode()
    return unquoted(name.removeprefix(start)) if name.startswith(start) else None


_EVENT_CHARACTERS = "".join(sign for sign in map(chr, range(0x21, 0x7F)) if sign not in '"%')


def event_attribute(name: bytes, value: bytes) -> tuple[str, str] | None:
    """Return a CloudEvents attribute as a Postroom header, or None for any other header.

    Names are case-insensitive. Quoted values with backslash escapes, from earlier versions of the
    binding, are accepted too.
    """
    found = _EVENTS.received(decode_text(name).lower())
    if found is None:
        return None
    if len(value) > 1 and value.startswith(b'"') and value.endswith(b'"'):
        value = _BACKSLASHED.sub(rb"\1", value[1:-1])
    return found, unquoted(value)


_BACKSLASHED = re.compile(rb"\\(.)", re.DOTALL)

Lines = list[tuple[bytes, bytes]]


def parsed(raw: bytes) -> Lines:
    """Return names and values in order, omitting lines that are not `Name: value`."""
    found: Lines = []
    for each in raw.split(b"\r\n")[1:]:
        name, colon, value = each.partition(b":")
        if colon:
            found.append((name.strip(b" \t"), value.strip(b" \t")))
    return found


def block(lines: bytes) -> bytes:
    """Return the header block for these lines. Raises RefusedForGood if it is too large."""
    whole = VERSION_LINE + lines + b"\r\n"
    if len(whole) > MAX_BYTES:
        raise RefusedForGood(
            f"its headers have {len(whole)} bytes, but JetStream allows {MAX_BYTES}"
        )
    return whole


def _escaped(match: re.Match[bytes]) -> bytes:
    return b"".join(b"%%%02X" % byte for byte in match[0])
