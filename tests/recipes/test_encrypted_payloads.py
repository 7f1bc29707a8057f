"""examples/recipes/encrypted_payloads.py."""

import shutil
import sys
from dataclasses import replace
from uuid import uuid4

import pydantic
import pytest

from examples.recipes.encrypted_payloads import HEADER, NotAuthentic, UnknownKey, encrypted
from postroom import Codec, events, message
from postroom.codecs import decode, encode
from postroom.errors import Undecodable, UnknownType
from tests.recipes.reports import errors_of, handled_customers, report_class
from tests.support.manual import ROOT, blocks, follow

OLD = {"old": b"1" * 32}
NEW = {"new": b"2" * 32}
APPLICATION = """
from dataclasses import dataclass

from encrypted_payloads import encrypted
from postroom import Postroom, message

app = Postroom.from_url("sqlite:///shop.db", broker="sqlite:///broker.db")
clinic = app.consumer("clinic", errors={{ValueError: "dead"}})

@message({name!r}, codec=encrypted({keys}, current={current!r}), sensitive={sensitive})
@dataclass
class Diagnosed:
    diagnosis: str

@clinic.on(Diagnosed)
def refuse(event):
    raise ValueError(event.diagnosis)

def put():
    with app.begin() as session:
        (sent,) = app.put(session, Diagnosed("measles"))
    session.get_bind().dispose()
    return sent.id
"""


def reports_with(keys, **options):
    return report_class(encrypted(keys, current=list(keys)[-1], **options))


@pytest.fixture
def deploy(empty_shop, monkeypatch):
    """Return a function that writes the application, and returns its command line."""
    shutil.copy(ROOT / "examples/recipes/encrypted_payloads.py", empty_shop.path)
    monkeypatch.setattr(sys, "path", [str(empty_shop.path), *sys.path])
    modules = []
    name = uuid4().hex  # `show` also looks at the classes that earlier tests have loaded

    def write(keys, *, sensitive=False):
        module = f"clinic_{len(modules)}"
        modules.append(module)
        source = APPLICATION.format(
            name=name, keys=keys, current=list(keys)[-1], sensitive=sensitive
        )
        (empty_shop.path / f"{module}.py").write_text(source)
        return lambda *arguments: empty_shop.cli(f"--app={module}:app", *arguments)

    yield write
    for module in (*modules, "encrypted_payloads"):
        sys.modules.pop(module, None)


def test_the_payload_is_unreadable_and_differs_each_time():
    report = reports_with(OLD)

    first, second = encode(report("ada", "measles")), encode(report("ada", "measles"))

    assert b"measles" not in first.payload
    assert first.payload != second.payload
    assert decode(first, report) == report("ada", "measles")


def test_each_step_of_a_rotation_reads_the_messages_of_its_neighbours():
    steps = [reports_with(keys) for keys in (OLD, NEW | OLD, OLD | NEW, NEW)]

    sent = [encode(report("ada")) for report in steps]

    assert [each.headers[HEADER] for each in sent] == ["old", "old", "new", "new"]
    for step in range(3):
        assert decode(sent[step], steps[step + 1]).customer == "ada"
        assert decode(sent[step + 1], steps[step]).customer == "ada"


@pytest.mark.parametrize(
    "change", [{"payload": b""}, {"payload": b"0" * 60}, {"type": "other"}, {"headers": {}}]
)
def test_a_changed_message_is_refused(change):
    report = reports_with(OLD)

    changed = replace(encode(report("ada")), **change)

    with pytest.raises(NotAuthentic):
        decode(changed, report)


def test_older_plain_messages_are_read_only_on_request():
    plain = encode(report_class(None)("ada"))

    assert decode(plain, reports_with(OLD, accept_plain=True)).customer == "ada"
    with pytest.raises(NotAuthentic, match="accept_plain"):
        decode(plain, reports_with(OLD))


def test_the_guides_change_for_a_pydantic_model():
    source = (ROOT / "examples/recipes/encrypted_payloads.py").read_text()
    changed = source.replace("msgspec.json.encode(event)", "event.model_dump_json().encode()")
    recipe = {}
    exec(changed, recipe)  # noqa: S102 - our own file

    @message("recipes.model", codec=recipe["encrypted"](OLD, current="old"))
    class Report(pydantic.BaseModel):
        customer: str

    assert decode(encode(Report(customer="ada")), Report) == Report(customer="ada")


def test_the_current_key_must_exist():
    with pytest.raises(ValueError, match="'new' is not among"):
        encrypted(OLD, current="new")


async def test_no_ignore_rule_drops_a_message_with_an_unknown_key(simple):
    errors = {UnknownType: "ignore", Undecodable: "ignore"}

    await handled_customers(simple, reports_with(OLD), [reports_with(NEW)("ada")], errors=errors)

    assert "'new' is unknown" in errors_of(simple, events.DeadLettered)[0]


async def test_with_the_retry_rule_a_message_waits_for_its_key(simple):
    before, after = encrypted(OLD, current="old"), encrypted(OLD | NEW, current="old")

    def decode_during_deploy(received):
        return (after if simple.count(events.HandlerFailed) else before).decode(received)

    report = report_class(Codec(decode=decode_during_deploy))
    errors = {UnknownKey: "retry", UnknownType: "ignore"}

    customers = await handled_customers(simple, report, [reports_with(NEW)("ada")], errors=errors)

    assert (customers, simple.count(events.HandlerFailed)) == (["ada"], 1)


@pytest.mark.parametrize("sensitive", [False, True])
def test_only_a_sensitive_class_keeps_the_plain_text_from_operators(deploy, sensitive):
    postroom = deploy(OLD, sensitive=sensitive)
    postroom("init")
    message_id = sys.modules["clinic_0"].put()

    shown = postroom("show", message_id).out
    postroom("run", "--until-empty")
    dead_letters = postroom("dead", "list", "--json").out

    assert message_id in dead_letters
    assert ("measles" in shown, "measles" in dead_letters) == (not sensitive, not sensitive)


def test_rehearse_fails_without_a_key_until_no_stored_message_needs_it(deploy):
    postroom, without_old_key = deploy(OLD, sensitive=True), deploy(NEW, sensitive=True)
    postroom("init")
    sys.modules["clinic_0"].put()
    postroom("run", "--until-empty")

    with_dead_letter = without_old_key("rehearse")
    postroom("dead", "discard", "--from", "clinic", "--all", "--yes")

    assert with_dead_letter.code == 1
    assert "UnknownKey" in with_dead_letter.out
    assert without_old_key("rehearse", "--sample", "0").code == 0


@pytest.mark.soak
@pytest.mark.slow
def test_the_opening_of_the_guide(tmp_path):
    program, commands, *_ = blocks("docs/guides/recipes.md")
    commands = replace(commands, text=commands.text.replace("~/postroom", f"'{ROOT}'"))

    follow([program, commands], tmp_path)

    assert b"measles" not in b"".join(path.read_bytes() for path in tmp_path.glob("*.db*"))
