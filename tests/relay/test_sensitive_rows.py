"""A sensitive row is deleted once it is sent, although the relay keeps the other rows."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom import events
from postroom.errors import InvalidMessage, StoreUnavailable
from postroom.message import SENSITIVE, Entry, State, is_sensitive
from postroom.relay.sensitive import settle_calls
from postroom.store.external import check_message
from postroom.store.outcome import Dead, Retry, Sent, Settled
from tests.relay.conftest import note

OUTCOMES = (Sent(), Dead("broken", blocks=False), Retry(timedelta(1), "later"))


def secret(payload, key="k"):
    return note(payload, key).with_headers({SENSITIVE: "true"})


async def kept(stage):
    return [(row.message.payload, row.state) for row in await stage.rows()]


async def test_only_the_sensitive_rows_are_deleted(stage):
    stage.commit(note("1"), secret("2"), note("3"), secret("4", None), note("5", None))

    await stage.settle_down(stage.relay())

    assert stage.arrived("k") == ["1", "2", "3"]
    assert await kept(stage) == [(payload, State.SENT) for payload in (b"1", b"3", b"5")]
    assert len(stage.seen(events.Sent)) == 5
    assert not stage.seen(events.SettleRefused)


async def test_a_settle_that_fails_halfway_is_completed_without_a_duplicate(stage, monkeypatch):
    stage.commit(secret("1", "a"), note("2", "b"))
    settle, failures = stage.store.settle, [StoreUnavailable("down")]

    async def fail_once(lanes, settled, *, keep):
        if keep and failures:
            raise failures.pop()
        return await settle(lanes, settled, keep=keep)

    monkeypatch.setattr(stage.store, "settle", fail_once)
    relay = stage.relay()
    with pytest.raises(StoreUnavailable):
        await relay.step()
    await stage.settle_down(relay)

    assert sorted(stage.arrived()) == ["1", "2"]
    assert await kept(stage) == [(b"2", State.SENT)]


@given(st.lists(st.tuples(st.sampled_from("ab-"), st.booleans(), st.sampled_from(OUTCOMES))))
def test_the_calls_settle_each_key_in_order(rows):
    settled = []
    for seq, (key, sensitive, outcome) in enumerate(rows):
        message = (secret if sensitive else note)("", None if key == "-" else key)
        entry = Entry(seq=seq, route="default", lane=0, state=State.READY, message=message)
        settled.append(Settled(entry, outcome))

    calls = settle_calls(settled)

    entries = [row.entry for call in calls for row in call.settled]
    assert sorted(entry.seq for entry in entries) == list(range(len(rows)))
    for key in "ab":
        seqs = [entry.seq for entry in entries if entry.message.key == key]
        assert seqs == sorted(seqs)
    for call in calls:
        sent = [row.entry.message for row in call.settled if row.outcome == Sent()]
        assert all(is_sensitive(message) != call.keep for message in sent)


def test_an_external_route_refuses_it():
    with pytest.raises(InvalidMessage, match=r"test\.noted is sensitive"):
        check_message(secret("1"), "debezium")
