"""Any envelope gives an event or `Undecodable`."""

import gzip
import json

from hypothesis import given
from hypothesis import strategies as st

from postroom import Message
from postroom.codecs import decode
from tests.fuzz.target_envelopes import SEEDS, check


@given(st.sampled_from(SEEDS[:-1]), st.integers(0, 200), st.integers(0, 8), st.binary(max_size=8))
def test_a_damaged_envelope_gives_an_event_or_a_typed_error(seed, at, removed, inserted):
    check(seed[:at] + inserted + seed[at + removed :])


@given(
    st.dictionaries(st.text(), st.text()),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-32"]),
    st.sampled_from([bytes, gzip.compress]),
)
def test_every_encoding_gives_the_same_value(value, charset, compress):
    payload = compress(json.dumps(value, ensure_ascii=False).encode(charset))
    assert decode(Message(type="t", payload=payload, content_type=""), dict) == value
