"""NATS headers, and the URLs of Kafka, NATS and Redis."""

from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom.brokers.kafka import url as kafka
from postroom.brokers.nats import url as nats
from postroom.brokers.nats.headers import quoted
from postroom.brokers.redis import url as redis
from tests.fuzz import target_broker_urls, target_nats_headers

TEXT = st.text(min_size=1, max_size=20)
SERVER = st.builds(
    "{}:{}".format, st.sampled_from(["a", "b-1.example", "[::1]"]), st.integers(1, 65_535)
)


@st.composite
def mutated(draw, seeds):
    """Draw the start of one seed and the end of another, with any bytes between."""
    one, other = (draw(st.sampled_from(seeds))[:200] for _ in range(2))
    end, start = draw(st.integers(0, len(one))), draw(st.integers(0, len(other)))
    return one[:end] + draw(st.binary(max_size=4)) + other[start:]


@given(mutated(target_nats_headers.SEEDS))
def test_any_nats_headers_are_read_and_survive_a_copy(data):
    target_nats_headers.check(data)


def test_many_blanks_in_a_header_are_quoted_in_linear_time():
    blanks = " " * 2_000_000  # hours if quadratic

    assert quoted(f"%{blanks}x  ") == f"%25{blanks}x%20%20".encode()


@given(mutated(target_broker_urls.SEEDS))
def test_any_url_gives_an_address_or_value_error(data):
    target_broker_urls.check(data)


@pytest.mark.parametrize(("parse", "scheme"), [(kafka.parse, "kafka"), (nats.parse, "nats")])
@given(user=TEXT, password=TEXT, servers=st.lists(SERVER, min_size=1, max_size=4))
def test_every_form_of_a_server_list_is_read(parse, scheme, user, password, servers):
    start = f"{scheme}://{quote(user, safe='')}:{quote(password, safe='')}@"

    for separator in (",", ", ", f",{start}", f", {scheme}://"):
        found = parse(start + separator.join(servers), {})

        assert (found.username, found.password, list(found.servers)) == (user, password, servers)


@given(TEXT, TEXT, SERVER, st.integers(0, 99))
def test_redis_takes_login_and_database_from_the_query_too(user, password, server, database):
    name, secret = quote(user, safe=""), quote(password, safe="")

    for rest in (
        f"{name}:{secret}@{server}/{database}",
        f"{server}?username={name}&password={secret}&db={database}",
    ):
        found = redis.parse(f"redis://{rest}", {})

        assert (found.username, found.password, found.database) == (user, password, database)
