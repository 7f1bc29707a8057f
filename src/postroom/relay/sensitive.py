"""Divide a settle, so that sensitive rows are deleted although the other sent rows are kept."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from postroom.message import is_sensitive
from postroom.store.outcome import Sent, Settled


class SettleCall(NamedTuple):
    """The arguments of one `Store.settle`."""

    settled: Sequence[Settled]
    keep: bool


def settle_calls(settled: Sequence[Settled]) -> list[SettleCall]:
    """Return the calls, in order, that keep all sent rows except the sensitive ones.

    No row is settled before an earlier row of its key, so a crash between two calls leaves what a
    smaller batch would have left. That takes more than two calls only if a key has both kinds.
    """
    if all(is_sensitive(row.entry.message) for row in settled if isinstance(row.outcome, Sent)):
        return [SettleCall(settled, keep=False)]
    # The calls are numbered from the last, which also takes most failures; the even ones keep.
    calls: dict[int, list[Settled]] = defaultdict(list)
    call_of_key: dict[str | None, int] = {}
    for row in sorted(settled, key=lambda row: row.entry.seq, reverse=True):
        message = row.entry.message
        number = call_of_key.get(message.key, 0)
        if isinstance(row.outcome, Sent) and is_sensitive(message) == (number % 2 == 0):
            number += 1
        if message.key is not None:
            call_of_key[message.key] = number
        calls[number].append(row)
    return [
        SettleCall(calls[number][::-1], keep=number % 2 == 0)
        for number in sorted(calls, reverse=True)
    ]
