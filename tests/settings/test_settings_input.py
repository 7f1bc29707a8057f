"""Settings accept common spellings, or name the cause."""

from dataclasses import replace
from datetime import timedelta

import pytest

from postroom._internal.durations import duration
from postroom._internal.user_input import size
from postroom.cli.views.template import template
from postroom.errors import SettingsError
from postroom.settings import Settings
from tests.support.settings_file import HUSH, load, refusal

DEFAULT_BROKER = "sqlite:///postroom-broker.db"


@pytest.mark.parametrize(
    "text",
    ["90min", "1h 30m", "1H30M", " 1.5 hours\r", "1 hour and 30 minutes", "PT1H30M", "PT90M"],
)
def test_duration_spellings(text):
    assert duration(text) == timedelta(minutes=90)


@pytest.mark.parametrize("text", ["6M", "P1M", "1 month", "1y", "1M 2d"])
def test_months_are_never_read_as_minutes(tmp_path, text):
    assert "months and years" in refusal(tmp_path, POSTROOM_RETENTION__SENT=text)


@pytest.mark.parametrize(
    ("text", "count"),
    [("1mb", 10**6), ("1.5 KB", 1500), ("1Gi", 2**30), ("512 bytes", 512), ("1_000", 1000)],
)
def test_size_spellings(text, count):
    assert size(text) == count


@pytest.mark.parametrize(
    ("text", "value"), [("True", True), ("1", True), ("yes", True), ("OFF", False), ("0", False)]
)
def test_boolean_spellings(tmp_path, text, value):
    assert load(tmp_path, POSTROOM_RETENTION__AUTOMATIC=text).retention.automatic is value


@pytest.mark.parametrize("text", ["WARNING", "warn ", '"warning"'])
def test_choice_spellings(tmp_path, text):
    assert load(tmp_path, POSTROOM_LOG__LEVEL=text).log.level == "warning"


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("retention.sent = 7", 'sent = "7d"'),
        ("retention.inbox = 'forever'", 'inbox = "30d"'),
        ("retention.automatic = True", "true or false, in lower case"),
        ("retention.sent = 7 days", "quotes"),
        ("limits.max_payload_bytes = '1M'", "1MB or 1MiB"),
        ("relay.poll = '0s'", "above zero"),
        ("grace = 25", 'grace = "25s"'),
    ],
)
def test_the_hint_fits_the_mistake(tmp_path, text, hint):
    assert hint in refusal(tmp_path, text)


@pytest.mark.parametrize(("name", "key"), [("DATABASE_URL", "store"), ("AMQP_URL", "broker")])
def test_a_misnamed_url_variable_is_reported(tmp_path, caplog, name, key):
    environ = {f"POSTROOM_{name}": f"x://ann:{HUSH}@host"}
    problem = f"POSTROOM_{name}: unknown variable; did you mean POSTROOM_{key.upper()}?"

    assert refusal(tmp_path, **environ) == problem
    load(tmp_path, f"{key} = 'memory:'", **environ)
    assert caplog.messages == [problem]


def test_unrelated_variables_are_ignored(tmp_path):
    names = ("RELAY_PORT", "BROKER_PORT", "DB_PORT", "RELAY_SERVICE_HOST", "TRACE")

    assert load(tmp_path, **{f"POSTROOM_{name}": "tcp://a:1" for name in names}) == Settings()


def test_grace_is_read_and_validated(tmp_path):
    assert load(tmp_path).grace == timedelta(seconds=25)
    assert load(tmp_path, "grace = '5s'").grace == timedelta(seconds=5)
    assert load(tmp_path, "grace = '5s'", POSTROOM_GRACE="0s").grace == timedelta(0)
    with pytest.raises(SettingsError, match="grace"):
        Settings(grace=timedelta(seconds=-1))


def test_the_broker_is_implicit_until_something_names_it(tmp_path):
    implicit = load(tmp_path, template("postgresql://db/shop", Settings().broker))

    assert implicit.broker_is_implicit
    assert Settings.load(tmp_path / "postroom.toml", {}).broker_is_implicit
    assert not replace(implicit, broker=DEFAULT_BROKER).broker_is_implicit
    assert not load(tmp_path, POSTROOM_BROKER=DEFAULT_BROKER).broker_is_implicit
    assert not load(tmp_path, template("postgresql://db/shop", DEFAULT_BROKER)).broker_is_implicit


def test_numbers_may_be_quoted():
    document = {"relay": {"batch": "250", "probe": {"factor": " 2.5"}}}

    relay = Settings.from_mapping(document, environ={}).relay

    assert (relay.batch, relay.probe.factor) == (250, 2.5)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("batch\u00a0= 500", "NO-BREAK SPACE"),
        ("batch =\u00a0500", "NO-BREAK SPACE"),
        ("batch = 500\u200b", "ZERO WIDTH SPACE"),
        ('"batch\u00a0" = 500', "NO-BREAK SPACE"),
        ('lease = "15s\u200b"', "ZERO WIDTH SPACE"),
        ("lease = \u201c15s\u201d", "LEFT DOUBLE QUOTATION MARK"),
    ],
)
def test_a_character_that_is_hard_to_see_is_named(tmp_path, line, name):
    (tmp_path / "postroom.toml").write_text(f"[relay]\n{line}\n", "utf-8")

    with pytest.raises(SettingsError, match=name):
        Settings.load(tmp_path / "postroom.toml", {})


@pytest.mark.parametrize(
    "text",
    ["x = " + "[" * 100_000 + "]" * 100_000, "a." * 100_000 + "a = 1", "x = " + "1" * 100_000],
    ids=["arrays", "keys", "digits"],
)
def test_a_file_past_the_parsers_limits_is_refused_with_its_name(tmp_path, text):
    with pytest.raises(SettingsError, match=r"postroom\.toml: a value is nested too deeply"):
        load(tmp_path, text)
