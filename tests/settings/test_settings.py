"""Settings: one object, checked, from the file and the environment."""

import re
from dataclasses import FrozenInstanceError, replace
from datetime import timedelta
from pathlib import Path

import pytest

from postroom._internal.durations import duration
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.cli.views.template import template
from postroom.drivers import broker_of, store_of
from postroom.errors import SettingsError
from postroom.policies.route import Route
from postroom.relay import RelayOptions
from postroom.settings import Retention, Settings
from postroom.stores.sqlite import SqliteStore
from tests.support.settings_file import HUSH, load, refusal

TEMPLATE = template(Settings().store, Settings().broker)
INITIAL = Settings(
    grace=timedelta(seconds=25),
    routes=(Route(name="orders", types=("shop.order-*",), topic="shop.orders"),),
)


def test_nothing_set_means_the_defaults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)

    assert Settings.load(environ={}) == Settings()
    assert Settings().store == "sqlite:///postroom.db"


def test_the_template_sets_a_grace_period_and_a_topic_per_aggregate(tmp_path: Path) -> None:
    assert load(tmp_path, TEMPLATE) == INITIAL


def test_every_commented_line_of_the_template_is_the_default(tmp_path: Path) -> None:
    """Uncommented it still means what it meant before, so the comments tell the truth."""
    setting = re.compile(r"^# (?=\[|\w+ = )", re.MULTILINE)
    text = re.sub(r"^# (topic|consumers|cloudevents) = .*\n", "", TEMPLATE, flags=re.MULTILINE)

    loaded = load(tmp_path, setting.sub("", text))

    assert loaded == replace(INITIAL, routes=(*INITIAL.routes, Route()))


@pytest.mark.parametrize(
    "line", re.findall(r"^# (\w+ = .*)", TEMPLATE.partition("[[routes]]")[0], re.MULTILINE)
)
def test_each_line_of_the_template_can_be_uncommented_alone(tmp_path: Path, line: str) -> None:
    assert load(tmp_path, TEMPLATE.replace(f"# {line}\n", f"{line}\n", 1)) == INITIAL


@pytest.mark.parametrize(
    ("url", "written"),
    [
        ("postgresql://ann@host/shop?schema=a", "postgresql://ann@host/shop?schema=a"),
        (f"postgresql://ann:{HUSH}@host/shop?schema=a", "postgresql://ann@host/shop?schema=a"),
        (f"postgresql://ann:{HUSH}/{HUSH}@host/shop", "postgresql://ann@host/shop"),
        (f"postgresql://host/shop?password={HUSH}&schema=a", "postgresql://host/shop?schema=a"),
        (f"postgresql://host/shop?user=ann&password={HUSH}", "postgresql://host/shop?user=ann"),
        ("amqp://ann@host", "amqp://ann@host"),
        (f"amqp://:{HUSH}@host", "amqp://host"),
        ('sqlite:////srv/"a\\b".db', 'sqlite:////srv/"a\\b".db'),
    ],
)
def test_the_template_has_the_addresses_without_passwords(
    tmp_path: Path, url: str, written: str
) -> None:
    text = template(url, url)
    settings = load(tmp_path, text)

    assert (settings.store, settings.broker) == (written, written)
    assert HUSH not in text
    assert ("POSTROOM_STORE has the full URL" in text) == (url != written)


def test_the_template_shows_every_key(tmp_path: Path) -> None:
    known = re.findall(r"known here: (.*)$", refusal(tmp_path, POSTROOM_RELAY__XXXX="1"))[0]
    for name in known.split(", "):
        assert re.search(rf"\b{name.rpartition('__')[2].lower()} = ", TEMPLATE), name


def test_the_working_directory_is_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("postroom.toml").write_text("[relay]\nbatch = 7")

    assert Settings.load(environ={}).relay.batch == 7


def test_the_paths_in_a_file_begin_in_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command that cron runs in another folder would find, or make, another database."""
    home, elsewhere = tmp_path / "a shop?", tmp_path / "elsewhere"
    for folder in (home, elsewhere):
        folder.mkdir()
    file = home / "postroom.toml"
    file.write_text(
        """
        store = "sqlite:///data/shop.db?busy_timeout=2s"
        [brokers]
        archive = "sqlite:////srv/archive.db"
        audit = "sqlite:///audit.db"
        """
    )
    monkeypatch.chdir(elsewhere)

    settings = Settings.load(file, {"POSTROOM_BROKERS__AUDIT": "sqlite:///mine.db"})

    store, broker = store_of(settings), broker_of(settings)
    assert isinstance(store, SqliteStore)
    assert isinstance(broker, EmbeddedBroker)
    assert (store.path, broker.path) == (home / "data/shop.db", home / "postroom-broker.db")
    assert settings.brokers == {
        "archive": "sqlite:////srv/archive.db",
        "audit": "sqlite:///mine.db",
    }


@pytest.mark.parametrize("path", ["~/shop.db", ":memory:", "", ":memory:?busy_timeout=2s"])
def test_what_is_no_relative_path_stays_as_it_is(tmp_path: Path, path: str) -> None:
    file = tmp_path / "postroom.toml"
    file.write_text(f'store = "sqlite:///{path}"')

    assert Settings.load(file, {}).store == f"sqlite:///{path}"


def test_a_file_that_is_a_link_leaves_the_paths_where_the_link_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/postroom.toml").write_text('store = "sqlite:///shop.db"')
    (tmp_path / "postroom.toml").symlink_to("data/postroom.toml")
    monkeypatch.chdir(tmp_path)

    assert Settings.load(environ={}).store == "sqlite:///shop.db"


def test_a_named_file_must_exist(tmp_path: Path) -> None:
    for path, environ in ((tmp_path / "no.toml", {}), (None, {"POSTROOM_CONFIG": "no.toml"})):
        with pytest.raises(SettingsError, match=r"no\.toml: no such file"):
            Settings.load(path, environ)


def test_everything_in_the_file_is_read(tmp_path: Path) -> None:
    settings = load(
        tmp_path,
        """
        store = "sqlite:////srv/shop.db"
        [relay]
        lease = "1m"
        renewal = "20s"
        max_batch_bytes = "2MiB"
        probe = { initial = "50ms" }
        [retention]
        keep_sent = false
        sent = "2d"
        inbox = "1w"
        [[routes]]
        name = "mail"
        types = ["mail.*"]
        topic = "outgoing"
        on_dead = "continue"
        at_most_once = true
        retry = { max_attempts = 3, initial = "2s", factor = 3 }
        [log]
        format = "json"
        level = "debug"
        """,
    )

    assert settings.store == "sqlite:////srv/shop.db"
    assert (settings.relay.lease, settings.relay.renewal) == (
        timedelta(minutes=1),
        timedelta(seconds=20),
    )
    assert settings.relay.max_batch_bytes == 2 * 1024 * 1024
    assert settings.relay.probe.initial == timedelta(milliseconds=50)
    assert settings.relay.probe.maximum == RelayOptions().probe.maximum
    assert not settings.relay.keep_sent
    assert settings.retention == Retention(sent=timedelta(days=2), inbox=timedelta(weeks=1))
    (route,) = settings.routes
    assert (route.name, route.types, route.topic) == ("mail", ("mail.*",), "outgoing")
    assert (route.on_dead, route.at_most_once) == ("continue", True)
    assert (route.retry.max_attempts, route.retry.backoff.factor) == (3, 3.0)
    assert route.retry.backoff.initial == timedelta(seconds=2)
    assert (settings.log.format, settings.log.level) == ("json", "debug")


def test_the_environment_comes_before_the_file(tmp_path: Path) -> None:
    settings = load(
        tmp_path,
        '[relay]\nlease = "30s"\nbatch = 5',
        POSTROOM_STORE="sqlite:///other.db",
        POSTROOM_RELAY__LEASE="40s",
        POSTROOM_RELAY__PROBE__JITTER="0.5",
        POSTROOM_RETENTION__KEEP_SENT="false",
        POSTROOM_LIMITS__MAX_PAYLOAD_BYTES="64KiB",
        POSTROOM_LOG__FORMAT="json",
    )

    assert settings.store == "sqlite:///other.db"
    assert settings.relay.lease == timedelta(seconds=40)
    assert settings.relay.batch == 5
    assert settings.relay.probe.jitter == 0.5
    assert not settings.relay.keep_sent
    assert settings.limits.max_payload_bytes == 65_536
    assert settings.log.format == "json"


def test_further_brokers_have_names_in_the_file_and_in_the_environment(tmp_path: Path) -> None:
    text = """
        [brokers]
        audit = "kafka://one"
        mail = "amqp://two"
        [[routes]]
        name = "trail"
        types = ["audit.*"]
        broker = "late"
    """

    settings = load(
        tmp_path, text, POSTROOM_BROKERS__AUDIT="kafka://here", POSTROOM_BROKERS__LATE="nats://x"
    )

    assert settings.by_broker == {
        "default": Settings().broker,
        "audit": "kafka://here",
        "mail": "amqp://two",
        "late": "nats://x",
    }
    assert settings.origins["brokers.audit"] == "POSTROOM_BROKERS__AUDIT"
    assert settings.origins["brokers.mail"].endswith("postroom.toml: brokers.mail")
    assert "kafka" not in repr(settings)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "[brokers]\naudit = 'kafka://h'\n[[routes]]\nbroker = 'audti'",
            (
                "postroom.toml: routes: 'default' goes to the broker 'audti', which has no "
                'URL: under [brokers], add audti = "kafka://host"; '
                "did you mean 'audit'?"
            ),
        ),
        (
            "[brokers]\ndefault = 'kafka://h'",
            "postroom.toml: brokers: 'default' is reserved for the URL in `broker`",
        ),
        (
            "[brokers]\naudit-log = 'kafka://h'",
            (
                "postroom.toml: brokers: 'audit-log' must consist of lowercase letters, "
                "digits and _, "
                "such as 'audit'"
            ),
        ),
        (
            "[brokers]\naudit = 5",
            (
                "postroom.toml: brokers.audit: expected a URL, not a value of type int; "
                'for example audit = "sqlite:///postroom.db"'
            ),
        ),
        ("brokers = 'x'", "postroom.toml: brokers: expected a table, for example [brokers]"),
    ],
)
def test_a_broker_that_cannot_be_named_is_refused(tmp_path: Path, text: str, expected: str) -> None:
    assert refusal(tmp_path, text) == expected


def test_settings_never_change() -> None:
    with pytest.raises(FrozenInstanceError):
        Settings().store = "memory:"  # type: ignore[misc]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("15s", timedelta(seconds=15)),
        ("500ms", timedelta(milliseconds=500)),
        ("7d", timedelta(days=7)),
        ("1h30m", timedelta(minutes=90)),
        ("1.5h", timedelta(minutes=90)),
        ("2w", timedelta(weeks=2)),
        ("0s", timedelta(0)),
    ],
)
def test_durations(text: str, expected: timedelta) -> None:
    assert duration(text) == expected


@pytest.mark.parametrize("text", ["", "15", "s", "1 5s", "-1s", "1,5s", "1x", "٣s", "9" * 30 + "d"])
def test_what_is_not_a_duration_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"duration|too long"):
        duration(text)
