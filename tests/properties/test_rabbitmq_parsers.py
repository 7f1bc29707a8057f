"""The AMQP parsers return a value or raise their own error, whatever the input."""

import tracemalloc
from urllib.parse import quote

from hypothesis import given
from hypothesis import strategies as st

from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.url import normalized, parse
from tests.fuzz import target_amqp_tables as tables
from tests.fuzz import target_amqp_url as urls

NAMES = st.sampled_from([b"x-death", b"time", b"routing-keys", b"postroom-position", b"CC", b"a"])
VALUES = st.recursive(
    st.builds(lambda kind, data: bytes([kind]) + data, st.sampled_from(b"tbIlfdDTVS"), st.binary())
    | st.text().map(frames.text_value)
    | st.integers(-(2**63), 2**63 - 1).map(frames.number_value),
    lambda inner: (
        st.lists(inner).map(lambda items: tables.sized(b"A", b"".join(items)))
        | st.dictionaries(NAMES, inner).map(lambda table: b"F" + frames.pack_table(table))
    ),
    max_leaves=10,
)


@st.composite
def damaged(draw, seeds):
    seed = draw(st.sampled_from(seeds))
    at = draw(st.integers(0, len(seed)))
    return seed[:at] + draw(st.binary(max_size=4)) + seed[at + draw(st.integers(0, 4)) :]


@given(st.dictionaries(NAMES, VALUES))
def test_any_table_is_read_or_malformed(table):
    tables.check(frames.pack_table(table)[4:])


@given(damaged(tables.SEEDS))
def test_damaged_frames_are_read_or_refused(data):
    tables.check(data)


def test_a_frame_full_of_nesting_takes_bounded_memory():
    value = tables.nested(26_000)
    tracemalloc.start()
    try:
        frames.as_text(value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 32 * 2**20


@given(damaged(urls.SEEDS))
def test_a_damaged_url_is_parsed_or_refused(data):
    urls.check(data)


@given(
    names=st.tuples(st.text(), st.text(), st.text(min_size=1)),
    ports=st.lists(st.integers(1, 65535), min_size=1, max_size=4),
)
def test_an_escaped_cluster_url_round_trips(names, ports):
    user, password, vhost = (quote(name, safe="") for name in names)
    url = ";".join(f"amqp://{user}:{password}@host:{port}/{vhost}" for port in ports)

    nodes = parse(normalized(url), {}).nodes

    assert [node.port for node in nodes] == ports
    assert {(node.username, node.password, node.vhost) for node in nodes} == {names}
