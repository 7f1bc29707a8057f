"""Reserve the tokens of a rate limit. A pure function, shared by all stores.

A bucket is one number: the time of its last reserved token. Tokens are reserved slightly ahead, so
that processes take turns and the round trip to the database does not lower the rate.
"""

from typing import NamedTuple

_AHEAD = 1_000_000
_CHUNK = 50_000
"""One call reserves the tokens of at most this many microseconds ahead."""


class Reservation(NamedTuple):
    """The result of `Store.take_tokens`, and the bucket's new state."""

    tokens: int
    delay: int
    last: int


def reserve(last: int, now: int, *, interval: int, burst: int, wanted: int) -> Reservation:
    """Reserve tokens; all times are microseconds."""
    if last > now + 2 * _AHEAD:  # the clock was set back
        last = now
    first = max(last + interval, now - (burst - 1) * interval)
    if first > now + _AHEAD or not wanted:
        return Reservation(0, max(first - now - _AHEAD, 0), last)
    tokens = min(wanted, (max(now - first, 0) + _CHUNK) // interval + 1)
    return Reservation(tokens, first - now, first + (tokens - 1) * interval)
