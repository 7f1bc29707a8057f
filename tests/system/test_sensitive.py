"""A secret in a sensitive message appears in no output, and in no table once it is done."""

import asyncio
import gzip
import sqlite3
import sys
import traceback
from contextlib import closing
from dataclasses import replace
from importlib import import_module

import pytest

from postroom import Message, Postroom, Settings
from postroom.connections.failures.redaction import redact_error
from postroom.consumer.failures import hide_if_sensitive, reason_of
from postroom.errors import HandlerTimeout
from postroom.message import SENSITIVE
from postroom.policies.retry import RetryAfter
from tests.cli.conftest import empty_shop, shop
from tests.tracing.traces import traces
from tests.web.visitor import LISTS, console_of, visiting

__all__ = ["empty_shop", "shop", "traces"]

MARKER = "zq7marker"
MAIL = """
from dataclasses import dataclass
from datetime import timedelta

from postroom import Backoff, Consumer, RetryPolicy, message
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

@message("shop.reset", sensitive=True)
@dataclass
class Reset:
    code: str

    def __post_init__(self):
        if self.code.endswith("!"):
            raise ValueError(self.code)

consumer = Consumer(
    "mail",
    begin=sqlite3_transactions("shop.db"),
    store=SqliteStore("shop.db"),
    retry=RetryPolicy(max_attempts=2, backoff=Backoff(initial=timedelta(milliseconds=1))),
    keep_handled=True,
    on_dead="continue",
    {options}
)
is_broken, codes = True, []

@consumer.on(Reset, transaction={transaction})
def send(event, context):
    if is_broken:
        try:
            int(event.code)
        except ValueError as error:
            raise KeyError(event.code) from error
    codes.append(event.code)
    context.put({{"done": True}}, type="shop.mailed")
"""
CONSUMER = "mail:consumer"
RUN = ("run", CONSUMER, "--until-empty")
NAMED = ("--consumer", CONSUMER)


def reset(code=MARKER):
    payload = b'{"code": "%b"}' % code.encode()
    return Message(type="shop.reset", key="ann", payload=payload, headers={SENSITIVE: "true"})


def dump(*names):
    lines = []
    for name in names:
        with closing(sqlite3.connect(name)) as connection:
            lines += connection.iterdump()
    return "\n".join(lines)


def has_payload(name):
    return MARKER.encode().hex().upper() in dump(name)


@pytest.fixture
def mail_with(shop, monkeypatch):
    def load(options="", *, transaction=True):
        (shop.path / "mail.py").write_text(MAIL.format(options=options, transaction=transaction))
        monkeypatch.syspath_prepend(shop.path)
        return import_module("mail")

    yield load
    sys.modules.pop("mail", None)


async def console_pages(consumer, ids, **options):
    async with (
        Postroom(Settings.load("postroom.toml", {})) as postroom,
        visiting(console_of(postroom, consumer, **options)) as visitor,
    ):
        pages = [await visitor.get(name) for name in LISTS]
        pages += [await visitor.get("message", id=message_id) for message_id in ids]
    assert "The payload is hidden" in pages[-1].text
    return [page.response.text for page in pages]


def command_output(shop, ids):
    commands = [
        ("status", CONSUMER),
        ("find", CONSUMER),
        ("rehearse", CONSUMER),
        ("reconcile", CONSUMER),
        ("audit",),
        ("dead", "list", *NAMED),
        ("dead", "groups", *NAMED),
        ("dead", "replay", "--from=mail", "--dry-run", *NAMED),
        ("dead", "discard", "--from=mail", "--dry-run", *NAMED),
        ("held", "list", *NAMED),
        ("erase", "--key=ann", "--dry-run", *NAMED),
        *(("show", message_id, CONSUMER) for message_id in ids),
        *(("dead", "show", message_id, "--from=mail", *NAMED) for message_id in ids),
    ]
    results = [shop.cli(*command, *style) for command in commands for style in ((), ("--json",))]
    assert [result for result in results if result.code > 1] == []
    assert results[-1].json["payload_hidden"] is True
    return [result.out + result.err for result in results]


@pytest.mark.parametrize(
    ("options", "transaction"),
    [
        pytest.param("", True, id="direct"),
        pytest.param('mode="broker"', True, id="broker"),
        pytest.param('mode="store-first", batch=10', True, id="batch"),
        pytest.param("", False, id="call"),
    ],
)
@pytest.mark.soak_cases("batch", "call")
def test_a_failing_message_is_hidden_until_a_retry_deletes_it(
    shop, mail_with, traces, options, transaction
):
    mail = mail_with(options, transaction=transaction)
    ids = shop.put(reset(), reset(f"{MARKER}!"))

    failed = shop.cli(*RUN, POSTROOM_LOG__LEVEL="debug")
    assert failed.code == 0, failed.err
    spans = [span.to_json() for span in traces.named()]
    pages = asyncio.run(console_pages(mail.consumer, ids))
    outputs = [failed.out, failed.err, *spans, *pages, *command_output(shop, ids)]

    assert [text for text in (*outputs, dump("shop.db", "broker.db")) if MARKER in text] == []
    for text in (failed.err, "".join(spans), "".join(pages)):
        assert "KeyError" in text
    assert "in send" in failed.err

    mail.is_broken = False
    for action, message_id in zip(("replay", "discard"), ids, strict=True):
        assert shop.cli("dead", action, message_id, "--from=mail", "--yes", *NAMED).code == 0
    assert shop.cli(*RUN).code == 0

    assert mail.codes == [MARKER]
    assert not has_payload("shop.db")
    assert not has_payload("broker.db")
    (follow_up,) = shop.cli("find", "--type=shop.mailed", "--json").json["messages"]
    assert SENSITIVE not in follow_up["headers"]


def test_a_redact_function_cannot_show_it(shop, mail_with):
    ids = shop.put(reset())

    def redact(message, _user):
        return replace(message, headers={})

    pages = asyncio.run(console_pages(mail_with().consumer, ids, redact=redact))

    assert MARKER not in "".join(pages)


def test_reconcile_and_replay_say_what_they_leave_out(shop, mail_with):
    mail_with().is_broken = False
    shop.put(reset())
    shop.cli(*RUN)

    compared = shop.cli("reconcile", CONSUMER, "--json")
    replayed = shop.cli("replay", "--since=1h", "--dry-run", *NAMED)

    assert (compared.code, compared.json["missing"], compared.json["unchecked"]) == (1, 0, ["mail"])
    assert "cannot be compared: shop.reset" in compared.err
    assert "cannot be replayed: shop.reset" in replayed.err


def test_a_row_that_an_older_relay_kept_is_pruned_but_not_archived(shop):
    hidden, ordinary = shop.put(reset(), shop.order())
    with closing(sqlite3.connect("shop.db")) as connection, connection:
        connection.execute("update postroom_outbox set state = 'sent', settled_at = created_at")

    shown = shop.cli("show", hidden)
    pruned = shop.cli("prune", "--sent-older-than=0s", "--archive=old", "--json")

    (archive,) = [gzip.decompress(path.read_bytes()).decode() for path in shop.path.glob("old/*")]
    assert "The payload is hidden" in shown.out
    assert (ordinary in archive, hidden in archive, pruned.json["sent"]) == (True, False, 2)
    assert not has_payload("shop.db")


def test_the_embedded_broker_keeps_it_until_its_last_group_is_done(shop, mail_with):
    mail_with().is_broken = False
    shop.subscribe("audit", "shop.reset")
    shop.put(reset())
    shop.cli(*RUN)
    assert has_payload("broker.db")

    async def acknowledge(broker):
        async with broker.subscribe(["shop.reset"], group="audit", prefetch=1) as deliveries:
            await (await anext(deliveries)).ack()

    shop.broker(acknowledge)

    assert not has_payload("broker.db")


def test_repr_hides_only_a_sensitive_payload():
    assert "payload=<hidden>, id=" in repr(reset())
    assert MARKER in repr(reset().with_headers({}))


def test_groups_notes_and_causes_lose_their_texts():
    member = RetryAfter(1, MARKER)
    member.add_note(MARKER)
    member.__context__ = OSError(MARKER)
    timeout = HandlerTimeout("too slow")
    timeout.__cause__ = timeout.__context__ = member.__context__
    group = ExceptionGroup(MARKER, [member, timeout])

    hide_if_sensitive(group, [reset()])

    printed = "".join(traceback.format_exception(redact_error(group)))
    assert MARKER not in printed + reason_of(group) + reason_of(member)
    assert all(text in printed for text in ("RetryAfter", "OSError", "too slow"))
