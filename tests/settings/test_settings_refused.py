"""What settings are refused, with which words, and what no words repeat."""

import re
from datetime import timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom._internal.clock import LONGEST
from postroom._internal.redact import redacted
from postroom.errors import SettingsError
from postroom.policies.retry import Backoff
from postroom.settings import Retention, Settings
from tests.support.settings_file import HUSH, load, refusal


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("stor = 'x'", "postroom.toml: unknown key 'stor' at the top level; did you mean 'store'?"),
        (
            "[relay]\nleas = '1s'",
            "postroom.toml: unknown key 'leas' in [relay]; did you mean 'lease'?",
        ),
        (
            "[relay]\nkeep_sent = false",
            "postroom.toml: unknown key 'keep_sent' in [relay]; it belongs to [retention]",
        ),
        (
            "[log]\ninitial = '1s'",
            (
                "postroom.toml: unknown key 'initial' in [log]; "
                "it belongs to [relay.probe] or [routes.retry]"
            ),
        ),
        (
            "[relay]\non_dead = 'park'",
            "postroom.toml: unknown key 'on_dead' in [relay]; it belongs to [[routes]]",
        ),
        (
            "[log]\nstore = 'x'",
            "postroom.toml: unknown key 'store' in [log]; it belongs to the top, before all tables",
        ),
        (
            "[[routes]]\nname = 'a'\n[[routes]]\nname = 'b'\n[routes.retry]\nmax_attempt = 1",
            (
                "postroom.toml: unknown key 'max_attempt' in [routes[1].retry]; "
                "did you mean 'max_attempts'?"
            ),
        ),
        (
            "[log]\nxyz = 1",
            "postroom.toml: unknown key 'xyz' in [log]; known here: format, level",
        ),
    ],
)
def test_an_unknown_key_is_refused_with_a_suggestion(
    tmp_path: Path, text: str, expected: str
) -> None:
    assert refusal(tmp_path, text) == expected


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("POSTROOM_RELAY__LEASES", "POSTROOM_RELAY__LEASE"),
        ("POSTROOM_RELAY_LEASE", "POSTROOM_RELAY__LEASE"),
        ("POSTROOM_STOER", "POSTROOM_STORE"),
    ],
)
def test_an_unknown_variable_is_refused_with_a_suggestion(
    tmp_path: Path, name: str, meant: str
) -> None:
    assert (
        refusal(tmp_path, "", **{name: "1s"}) == f"{name}: unknown variable; did you mean {meant}?"
    )


def test_variables_of_others_with_our_prefix_are_left_alone(tmp_path: Path) -> None:
    """Kubernetes sets these beside a service that is called postroom."""
    names = ("PORT", "PORT_80_TCP", "PORT_80_TCP_ADDR", "SERVICE_HOST", "SERVICE_PORT")

    load(tmp_path, "", **{f"POSTROOM_{name}": "10.0.0.1" for name in names})


def test_a_variable_for_an_outbox_with_a_dot_in_its_name_is_refused(tmp_path: Path) -> None:
    environ = {"POSTROOM_OUTBOXES__ACME.EU": "memory:"}

    assert "the outbox name 'acme.eu'" in refusal(tmp_path, "outboxes.acme = 'memory:'", **environ)


def test_routes_by_the_environment_are_refused(tmp_path: Path) -> None:
    assert "routes are set in postroom.toml" in refusal(tmp_path, POSTROOM_ROUTES__0__NAME="a")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "[relay]\nlease = 15",
            'postroom.toml: relay.lease: expected a duration, not 15; for example lease = "15s"',
        ),
        (
            "[relay]\nlease = '15'",
            (
                "postroom.toml: relay.lease: expected a duration, not '15'; "
                'for example lease = "15s"'
            ),
        ),
        (
            "[relay]\nbatch = 'many'",
            (
                "postroom.toml: relay.batch: expected a positive integer, not 'many'; "
                "for example batch = 500"
            ),
        ),
        (
            "[relay]\nbatch = true",
            (
                "postroom.toml: relay.batch: expected a positive integer, not True; "
                "for example batch = 500"
            ),
        ),
        (
            "[[routes]]\non_dead = 'stop'",
            (
                "postroom.toml: routes[0].on_dead: expected one of 'continue', 'park', not 'stop'; "
                'for example on_dead = "continue"'
            ),
        ),
        (
            "[[routes]]\ntypes = 'shop.*'",
            (
                "postroom.toml: routes[0].types: expected a list of strings, not 'shop.*'; "
                'for example types = ["shop.*"]'
            ),
        ),
        ("relay = 5", "postroom.toml: relay: expected a table, for example [relay]"),
        (
            "[routes]\nname = 'a'",
            "postroom.toml: routes: expected a list of tables, for example [[routes]]",
        ),
        (
            "store = 5",
            (
                "postroom.toml: store: expected a URL, not a value of type int; "
                'for example store = "sqlite:///postroom.db"'
            ),
        ),
    ],
)
def test_a_wrong_kind_is_refused_with_file_key_and_example(
    tmp_path: Path, text: str, expected: str
) -> None:
    assert refusal(tmp_path, text) == expected


def test_a_wrong_variable_is_named(tmp_path: Path) -> None:
    assert refusal(tmp_path, POSTROOM_RELAY__BATCH="many") == (
        "POSTROOM_RELAY__BATCH: expected a positive integer, not 'many'; for example batch = 500"
    )


@pytest.mark.parametrize(
    "text",
    [
        'renewal = "8s"',
        'lease = "10s"',
        'publish_timeout = "11s"',
        'probe = { initial = "1m", maximum = "1s" }',
        "probe = { jitter = 1.5 }",
        'poll = "0s"',
    ],
)
def test_times_that_cannot_work_are_refused(tmp_path: Path, text: str) -> None:
    assert refusal(tmp_path, f"[relay]\n{text}").startswith("postroom.toml: relay")


def test_an_error_of_a_combination_names_the_variables(tmp_path: Path) -> None:
    assert refusal(tmp_path, POSTROOM_RELAY__LEASE="8s").startswith(
        "postroom.toml: relay, POSTROOM_RELAY__LEASE: renewal must be"
    )


def test_an_inbox_shorter_than_what_can_be_replayed_is_refused(tmp_path: Path) -> None:
    assert "retention.inbox must be at least" in refusal(tmp_path, "[retention]\ninbox = '1d'")


def test_two_routes_of_one_name_are_refused(tmp_path: Path) -> None:
    text = "[[routes]]\nname = 'a'\n[[routes]]\nname = 'a'"

    assert (
        refusal(tmp_path, text)
        == "postroom.toml: routes: two routes have the same name; give each its own `name`"
    )


def test_a_route_does_not_take_the_name_of_an_inbox(tmp_path: Path) -> None:
    said = refusal(tmp_path, '[[routes]]\nname = "inbox:billing"\n')

    assert said.startswith("postroom.toml: routes: a route cannot be called 'inbox:billing'")


def test_a_file_that_is_not_toml_is_refused(tmp_path: Path) -> None:
    assert refusal(tmp_path, "store =").startswith("postroom.toml: not valid TOML: ")


def test_text_without_quotes_is_told_from_other_mistakes(tmp_path: Path) -> None:
    quotes = 'put strings in quotes: store = "sqlite:///shop.db"'

    assert refusal(tmp_path, "store = sqlite:///shop.db").endswith(quotes)
    assert refusal(tmp_path, "[relay]\npoll = 50ms").endswith(quotes)
    assert quotes not in refusal(tmp_path, "[retention]\nautomatic = true\nsent =")


def test_a_file_that_is_not_utf8_or_a_directory_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "postroom.toml"
    path.write_bytes(b"\xff\xfe")

    with pytest.raises(SettingsError, match="not UTF-8"):
        Settings.load(path, {})
    with pytest.raises(SettingsError, match="cannot be read"):
        Settings.load(tmp_path, {})


def test_a_byte_order_mark_is_no_obstacle(tmp_path: Path) -> None:
    path = tmp_path / "postroom.toml"
    path.write_text("[relay]\nbatch = 3", encoding="utf-8-sig")

    assert Settings.load(path, {}).relay.batch == 3


def test_no_error_repeats_a_password(tmp_path: Path) -> None:
    address = f"amqp://ann:{HUSH}@host/"
    told = [
        refusal(tmp_path, f"store = ['{address}']"),
        refusal(tmp_path, f"[relay]\nlease = '{address}'"),
        refusal(tmp_path, POSTROOM_RELAY__LEASE=address),
        refusal(tmp_path, POSTROOM_STORE="", POSTROOM_BROKER=address),
        refusal(tmp_path, f"store = '{address}"),
        repr(Settings(store=address, broker=address)),
    ]

    assert HUSH not in " ".join(told)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("sqlite:///postroom.db", "sqlite:///postroom.db"),
        ("sqlite:////srv/a@b.db", "sqlite:////srv/a@b.db"),
        (f"amqp://ann:{HUSH}@host:5672/v?heartbeat=5", "amqp://ann:***@host:5672/v?heartbeat=5"),
        (f"postgresql://u:a/b@{HUSH}#?@host/db", "postgresql://u:***@host/db"),
        ("postgresql://postgres@host/db", "postgresql://postgres@host/db"),
        (f"nats://{HUSH}@host", "nats://***@host"),
        (f"redis://:{HUSH}@host/0", "redis://***@host/0"),
        (f"https://host/?api_key={HUSH}&x=1", "https://host/?api_key=***&x=1"),
        (
            f"Endpoint=sb://x/;SharedAccessKeyName=root;SharedAccessKey={HUSH}=",
            "Endpoint=sb://x/;SharedAccessKeyName=***;SharedAccessKey=***",
        ),
        (f"cannot reach amqp://u:{HUSH}@h: refused", "cannot reach amqp://u:***@h: refused"),
        (f"amqp://u:a'{HUSH}@h: refused", "amqp://u:***@h: refused"),
        (f'amqp://u:a"{HUSH}@h', "amqp://u:***@h"),
        (f"amqp://u:a {HUSH}@h", "amqp://u:***@h"),
        (f"no amqp://u:a b{HUSH}@h, nats://v:{HUSH} c@k", "no amqp://u:***@h, nats://v:***@k"),
        ("amqp://h:5672/v, see\nann@x and nats://k", "amqp://h:5672/v, see\nann@x and nats://k"),
        ("amqp://h/v was told to ann@x", "amqp://h/v was told to ann@x"),
        (f"host=h password='{HUSH}' x=1", "host=h password=*** x=1"),
        (f"'nats://h?token=a'{HUSH}'", "'nats://h?token=***'"),
    ],
)
def test_redacted_hides_secrets_and_keeps_the_rest(text: str, shown: str) -> None:
    assert redacted(text) == shown


@given(password=st.text(st.characters(codec="utf-8", exclude_characters="\r\n"), min_size=6))
def test_redacted_hides_any_password_of_one_line(password: str) -> None:
    if not re.search(r"[\s'\"].*://", password):
        shown = redacted(f"postgresql://ann:{password}@db.example/shop")
        assert shown == "postgresql://ann:***@db.example/shop"


def test_absurd_times_are_refused(tmp_path: Path) -> None:
    """Such a time could be added to no moment: it broke only what used it first."""
    assert refusal(tmp_path, '[retention]\nsent = "1000000d"\n') == (
        "postroom.toml: retention.sent: 1000000d is too long; the maximum is 36500d"
    )
    assert "the maximum is 36500d" in refusal(tmp_path, POSTROOM_RELAY__LEASE="9" * 400 + "w")
    assert load(tmp_path, '[retention]\ninbox = "36500d"\n').retention.inbox == LONGEST


def test_absurd_times_are_refused_in_code() -> None:
    with pytest.raises(ValueError, match=r"retention\.inbox must be from 0 s to 36500 days"):
        Retention(inbox=timedelta.max)
    with pytest.raises(ValueError, match=r"backoff\.maximum must be"):
        Backoff(maximum=timedelta.max)
