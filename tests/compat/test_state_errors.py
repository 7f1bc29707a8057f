"""The error texts that stand for a state, which other releases read from the database."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from postroom import Consumer, Message
from postroom.consumer.failures import CancelledByRequest, FailurePolicy, LeaseLostError
from postroom.consumer.stored.handovers import INTERRUPTED
from postroom.consumer.versions import VersionGapError
from postroom.relay.plan import EXPIRED
from postroom.store import reserved_rows
from postroom.store.workers import HandOver
from postroom.stores.memory import MemoryStore

LOCKED = (
    "another transaction has locked its inbox row: look for a slow handler, a frozen process or a "
    "transaction that stays open"
)


def stored(error):
    return FailurePolicy().store(error, 1).error


def test_the_written_texts_are_those_of_earlier_releases():
    store = MemoryStore()
    handlers = Consumer("billing", begin=store.begin, store=store).handlers
    unknown = stored(handlers.unknown_type(Message(type="t", payload=b"")))
    gap = VersionGapError("k", 3, too_large=False).waiting(timedelta(0)).error

    assert unknown == "no handler takes t"
    assert reserved_rows.lacks_handler(unknown)
    assert gap == "waits for version 2 of k"
    assert reserved_rows.waits_for_version(gap)
    assert stored(CancelledByRequest("m", "ann")) == "cancelled by ann"
    assert stored(LeaseLostError()) == "the process lost its lease during the call"
    assert HandOver(None, "w").error == "its handler is still running in w"
    assert INTERRUPTED.error == "its handler was interrupted"
    assert EXPIRED.error == "expired while it waited"


@pytest.mark.parametrize(
    ("error", "is_failure", "has_peer"),
    [
        ("it waits for another worker's attempt at it", False, True),
        ("it waits for a running message of its key", False, False),
        ("its handler is still running", False, False),
        ("its handler is still running in w", False, False),
        ("its handler was interrupted", False, False),
        ("it was identified again, and waits for its turn", False, False),
        (LOCKED, True, True),
        ("ValueError: its handler was interrupted", True, False),
    ],
)
def test_stored_texts_are_recognized(error, is_failure, has_peer):
    row = SimpleNamespace(error=error)

    assert reserved_rows.waits_without_failure(row) is not is_failure
    assert reserved_rows.met_other_attempt(row) is has_peer
