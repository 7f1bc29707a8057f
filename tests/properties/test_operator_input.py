"""Durations, sizes, store URLs, redaction and log escaping, on generated input."""

import json
import logging
from datetime import timedelta
from urllib.parse import quote

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from postroom._internal.durations import duration
from postroom._internal.redact import redacted
from postroom._internal.user_input import size
from postroom.observe.logs import Line, handler
from postroom.stores.postgresql.url import parse_url
from tests.fuzz import target_durations, target_redaction, target_sizes, target_store_urls

COUNTS = st.integers(1, 9999)
BLANKS = st.sampled_from(["", " "])
CASES = st.sampled_from([str.lower, str.upper, str.title])
HOSTS = st.lists(st.tuples(st.sampled_from(["a", "b.test", "[::1]"]), COUNTS), min_size=1)
SECRETS = st.text(min_size=1).map(lambda text: quote(text, safe=""))


@pytest.mark.parametrize(
    "target", [target_durations, target_redaction, target_sizes, target_store_urls]
)
@given(data=st.data())
def test_damaged_input_gives_a_value_or_a_typed_error(target, data):
    seed = data.draw(st.sampled_from(target.SEEDS))
    cut = data.draw(st.integers(0, len(seed)))

    target.check(seed[:cut] + data.draw(st.binary(max_size=8)) + seed[cut + 1 :])


@given(COUNTS, COUNTS, BLANKS, CASES)
def test_a_duration_is_the_sum_of_its_parts(days, minutes, blank, case):
    text = case(blank.join([str(days), "days", str(minutes), "min"]))

    assert duration(text) == timedelta(days=days, minutes=minutes)


@given(COUNTS, st.sampled_from([("kb", 1000), ("mb", 10**6), ("kib", 1024)]), BLANKS, CASES)
def test_a_size_is_a_multiple_of_its_unit(count, unit, blank, case):
    assert size(case(f"{count}{blank}{unit[0]}")) == count * unit[1]


@given(HOSTS, SECRETS)
def test_a_store_url_keeps_its_hosts_and_password(hosts, secret):
    listed = ",".join(f"{host}:{port}" for host, port in hosts)

    parsed = parse_url(f"postgresql+asyncpg://u:{secret}@{listed}/db?ssl=true", {})

    assert parsed.hosts == tuple((host.strip("[]"), port) for host, port in hosts)
    assert parsed.dsn == f"postgresql://u:{secret}@/db?sslmode=require"


@pytest.mark.parametrize(
    "url",
    [
        "amqp://u:***@h1,h2:5673/vhost",
        "amqp://u:***@h1;amqp://u:***@h2",
        "nats://u:***@a,nats://u:***@b",
        "nats://a:4222,tls://***@b, nats://u:***@c",
        "kafka://a,b?sasl.password=***&sasl.oauthbearer.config=***&acks=all",
        "amqp://h/?management=https%3A%2F%2F***%40h",
        "postgresql://a,b/db?sslpassword=***&sslmode=require",
    ],
)
@given(secret=SECRETS)
def test_redaction_hides_the_secrets_and_keeps_the_hosts(url, secret):
    assert redacted(url.replace("***", secret)) == url


@given(st.text("@:/;=?,#%", max_size=6))
@example("@")
def test_an_unescaped_secret_in_an_option_is_hidden_whole(middle):
    assert "zx" not in redacted(f"redis://h:6379/0?password=zx{middle}zx")


@given(st.text())
@example("a\x9b\u2028b")
@example("a\u202eb\U000e0041")
def test_log_lines_are_printable_and_lossless(key):
    record = logging.makeLogRecord({"msg": Line("dead", {"key": key})})

    lines = [record.getMessage(), handler().format(record), handler(style="json").format(record)]

    assert all(line.isprintable() for line in lines)
    assert json.loads(lines[-1])["key"] == key
