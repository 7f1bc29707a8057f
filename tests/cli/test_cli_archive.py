"""`prune --archive` and `replay --archive`."""

import errno
import gzip
import json
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from postroom.errors import StoreUnavailable
from postroom.operations.archive import writing
from postroom.stores.sqlite import SqliteStore

PRUNE = ("prune", "--sent-older-than=0s", "--archive=old/rows")
REPLAY = ("replay", "--archive=old/rows", "--yes", "--json")
COLUMNS = "select id, key, version, type, topic, headers, payload from postroom_outbox order by seq"


def sql(statement):
    with closing(sqlite3.connect("shop.db")) as connection, connection:
        return connection.execute(statement).fetchall()


def files(shop):
    return sorted(shop.path.glob("old/rows/*"))


def archived(shop):
    lines = (
        line for path in files(shop) for line in gzip.decompress(path.read_bytes()).splitlines()
    )
    return [json.loads(line)["id"] for line in lines]


@pytest.fixture
def sent(shop, monkeypatch):
    monkeypatch.setattr(writing, "_FILE_BYTES", 500)
    binary = replace(shop.order(), payload=b"\xff\0\n", headers={"note": "ü"}, version=7)
    ids = shop.put(*(shop.order(number, key="ann") for number in range(5)), binary)
    shop.cli("relay", "--until-empty")
    return ids


@pytest.mark.parametrize("step", ["sync", "delete"])
def test_an_interrupted_prune_loses_nothing(shop, sent, monkeypatch, step):
    def fail(*_args, **_options):
        raise OSError(errno.ENOSPC, "No space left") if step == "sync" else StoreUnavailable("down")

    before = sql(COLUMNS)
    with monkeypatch.context() as patch:
        patch.setattr(*(("os.fsync",) if step == "sync" else (SqliteStore, "prune_rows")), fail)
        assert shop.cli(*PRUNE).code != 0
    assert sql(COLUMNS) == before

    assert shop.cli(*PRUNE, "--json").json["sent"] == 6
    assert archived(shop) == (sent if step == "sync" else sent[:2] + sent)
    assert not sql(COLUMNS)
    assert [shop.cli(*REPLAY, "--since=1h").json["count"] for _ in range(2)] == [6, 0]
    assert (sql(COLUMNS), shop.states()) == (before, {"ready": 6})


def test_a_row_that_is_settled_during_the_prune_is_kept(shop, sent, monkeypatch):
    def write(*arguments):
        original(*arguments)
        sql("update postroom_outbox set state = 'sent' where seq = 1")

    original = writing.write_file
    sql("update postroom_outbox set state = 'ready' where seq = 1")
    monkeypatch.setattr(writing, "write_file", write)
    shop.cli(*PRUNE)

    assert (archived(shop), sql("select id from postroom_outbox")) == (sent[1:], [(sent[0],)])


def test_old_messages_need_force_and_filters_apply(shop, sent):
    sql("update postroom_outbox set created_at = 1, settled_at = 2 where seq = 1")
    assert shop.cli(*PRUNE, "--dry-run").code == 0
    assert not files(shop)
    shop.cli("prune", "--archive=old/rows")
    assert archived(shop) == sent[:1]
    shop.cli(*PRUNE)

    assert "--allow-duplicates" in shop.cli(*REPLAY, sent[0]).err
    assert shop.cli(*REPLAY, sent[0], "--allow-duplicates").json["count"] == 1
    assert shop.cli(*REPLAY, "--since=1h", "--key=ann", "--limit=2").json["count"] == 2
    assert shop.cli(*REPLAY, "unknown").code == 4
    assert [row[0] for row in sql(COLUMNS)] == sent[:3]


@pytest.mark.usefixtures("sent")
@pytest.mark.parametrize(
    "damage",
    [
        lambda data: data[:-9],
        lambda _: gzip.compress(b"{}"),
        lambda _: gzip.compress(b'{"x":' + b"[" * 100_000),
    ],
    ids=["cut", "empty object", "nested"],
)
def test_a_damaged_file_is_refused_before_any_change(shop, damage):
    shop.cli(*PRUNE)
    last = files(shop)[-1]
    last.write_bytes(damage(last.read_bytes()))

    result = shop.cli(*REPLAY, "--since=1h")

    assert (result.code, sql(COLUMNS)) == (2, [])
    assert last.name in result.err


def test_a_message_over_the_limits_is_refused_before_any_change(shop, sent):
    shop.cli(*PRUNE)

    result = shop.cli(*REPLAY, "--since=1h", POSTROOM_LIMITS__MAX_PAYLOAD_BYTES="1")

    assert (result.code, sql(COLUMNS)) == (2, [])
    assert f"{sent[0]} cannot be replayed" in result.err


@pytest.mark.parametrize(
    ("suffix", "convert"),
    [("", gzip.decompress), (".gz", gzip.decompress), (".gz.1", bytes)],
    ids=["gunzipped", "downloaded", "renamed"],
)
@pytest.mark.soak_except("gunzipped")
def test_an_unpacked_or_renamed_file_is_read(shop, sent, suffix, convert):
    shop.cli(*PRUNE)
    first = files(shop)[0]
    changed = first.rename(first.with_suffix(suffix))
    changed.write_bytes(convert(changed.read_bytes()))

    assert shop.cli(*REPLAY, "--since=1h").json["count"] == 6
    assert [row[0] for row in sql(COLUMNS)] == sent
    assert changed.name in shop.cli("erase", "--key=ann", "--archive=old/rows", "--dry-run").err


@pytest.mark.soak
@pytest.mark.usefixtures("sent")
@pytest.mark.parametrize(
    ("name", "content", "replay_code", "erase_code"),
    [
        ("README", b"Keep these.", 0, 0),
        ("a.jsonl.gz.sha256", b"12ab", 0, 0),
        ("a.tmp", b"\x1f\x8b", 0, 1),
        ("all.tar", b"a\0", 0, 1),
        ("2025/a.jsonl.gz", b"", 0, 1),
        ("a.jsonl.xz", b"\xfd7zXZ\0", 2, 2),
        ("a.jsonl.gz", b"", 2, 2),
    ],
)
def test_what_is_not_read_is_named(shop, name, content, replay_code, erase_code):
    shop.cli(*PRUNE)
    path = shop.path / "old/rows" / name
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)

    replay = shop.cli(*REPLAY, "--since=1h")
    erase = shop.cli("erase", "--key=bob", "--archive=old/rows")

    assert (replay.code, erase.code) == (replay_code, erase_code)
    for result in (replay, erase):
        assert f"old/rows/{name.partition('/')[0]}" in result.err


@pytest.mark.usefixtures("sent")
def test_a_folder_without_files_is_no_success(shop):
    shop.cli(*PRUNE)
    (shop.path / "unmounted").mkdir()

    assert shop.cli("replay", "--archive=old", "--since=1h").code == 2
    assert shop.cli("erase", "--key=ann", "--archive=unmounted", "--yes").code == 1


def test_the_dry_run_and_the_limit_leave_out_what_the_outbox_has(shop, sent):
    shop.cli(*PRUNE)
    shop.cli(*REPLAY, sent[0], sent[5])

    assert shop.cli(*REPLAY, "--since=1h", "--dry-run").json["count"] == 4
    assert shop.cli(*REPLAY, sent[0]).json["count"] == 0
    assert [shop.cli(*REPLAY, "--since=1h", "--limit=3").json["count"] for _ in range(2)] == [3, 1]
