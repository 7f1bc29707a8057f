"""`Lists` across sources and databases, and the index of dead rows behind it."""

import asyncio
import random
from dataclasses import replace
from datetime import UTC, datetime
from uuid import UUID

import pytest

from postroom import Consumer, Message
from postroom.connections import sqlite3_transactions
from postroom.errors import InvalidOperation, StoreUnavailable
from postroom.operations import Selection
from postroom.operations.dead.causes import CauseCache, cause_of
from postroom.operations.lists import Lists
from postroom.store import Addressed, Kept
from postroom.store.outcome import Dead
from postroom.stores.sqlite import SqliteStore
from tests.operations.system import ACTOR, DAY
from tests.stores.listing import ids
from tests.support.dead_letters import dead, named, write

MANY = """
insert into postroom_outbox (seq, id, route, lane, state, created_at, settled_at, type, topic,
    content_type, error, payload)
with recursive series (n) as (select 1 union all select n + 1 from series where n < 60)
select n * 1000, 'm' || n, 'default', 0, 'dead', 1, 1 + n * 37 % 61, 't' || (n % 7), '', '',
    char(97 + n % 3) || ' of order ' || (n * 1000), x'' from series
"""


@pytest.fixture
def reads(system, monkeypatch):
    """The number of rows of each narrow read."""
    read, counts = system.postroom.store.dead_rows, []

    async def counting(first, last):
        rows = await read(first, last)
        counts.append(len(rows.seqs))
        return rows

    monkeypatch.setattr(system.postroom.store, "dead_rows", counting)
    monkeypatch.setattr("postroom.operations.dead.index._READ", 10)
    return counts


async def test_dead_messages_of_all_sources_are_filtered_as_in_dead_groups(system):
    mail = await named(system, "mail", "mail.db")
    first = dead(system, "broken", key="k")
    letter = await system.dead_letter()
    middle = datetime.now(UTC)
    own = dead(system, "broken", consumer="mail", file="mail.db")
    (refused,) = await system.dead()
    lists = Lists(system.postroom, [mail])

    for selection, expected in (
        (Selection(), [refused, own, letter, first]),
        (Selection(consumer="billing"), [letter, first]),
        (Selection(consumer="mail"), [own]),
        (Selection(route="default"), [refused]),
        (Selection(type="bill"), [letter]),
        (Selection(key="k"), [first]),
        (Selection(ids=[own.upper(), letter]), [own, letter]),
        (Selection(since=middle), [refused, own]),
        (Selection(until=middle), [letter, first]),
    ):
        found = await lists.dead(selection)
        assert ids(found.messages) == expected
        assert found.groups == await system.operations.dead_groups(selection, consumers=[mail])


async def test_a_cause_selects_the_messages_but_not_the_groups(system):
    system.sql(MANY)
    lists = Lists(system.postroom)
    everything = await lists.dead(limit=100)
    group = everything.groups.groups[1]

    page = await lists.dead(cause=group.id.upper(), offset=15, limit=10)
    unknown = await lists.dead(cause="nonsense")

    times = [one.dead_at for one in everything.messages]
    assert (len(times), times) == (60, sorted(times, reverse=True))
    assert list(page.messages) == [one for one in everything.messages if one.error[0] == "b"][15:]
    assert (page.total, unknown.total, unknown.messages) == (20, 0, ())
    assert page.groups == unknown.groups == await system.operations.dead_groups()


async def test_only_changed_blocks_are_read_again(system, reads):
    system.sql(MANY)
    lists = Lists(system.postroom)
    await asyncio.gather(lists.dead(), lists.dead())
    assert (sum(reads), max(reads)) == (60, 13)
    reads.clear()

    new = dead(system, "new")
    await system.operations.discard_dead(Selection(ids=["m1"])).apply(actor=ACTOR)
    found = await lists.dead()

    assert reads == [3, 4]
    assert (found.messages[0].message.id, found.total) == (new, 60)


async def test_a_change_in_sql_is_noticed_without_an_audit_record(system, monkeypatch):
    dead(system, "before")
    lists = Lists(system.postroom)
    await lists.dead()

    system.sql("update postroom_outbox set error = 'after', settled_at = settled_at + 1")
    monkeypatch.setattr("postroom.operations.dead.index._VERIFY_AFTER", 0)

    assert [one.cause for one in (await lists.dead()).groups.groups] == ["after"]


async def test_a_failed_refresh_loses_no_row(system, reads, monkeypatch):
    system.sql(MANY)
    lists, read = Lists(system.postroom), system.postroom.store.dead_rows

    async def failing(first, last):
        if len(reads) == 3:
            reads.append(0)
            raise StoreUnavailable("down")
        return await read(first, last)

    monkeypatch.setattr(system.postroom.store, "dead_rows", failing)
    with pytest.raises(StoreUnavailable):
        await lists.dead()

    assert (await lists.dead()).groups == await system.operations.dead_groups()


async def test_a_group_stays_listed_while_its_first_message_is_replayed(system, monkeypatch):
    first, second = dead(system, "broken"), dead(system, "broken")
    read = system.postroom.store.entries_at

    async def late(seqs):
        system.sql("update postroom_outbox set state = 'ready' where id = ?", first)
        return await read(seqs)

    monkeypatch.setattr(system.postroom.store, "entries_at", late)
    found = await Lists(system.postroom).dead()

    assert ids(found.messages) == [one.example_id for one in found.groups.groups] == [second]


@pytest.mark.parametrize(
    "change",
    [
        "error = cast(x'6162ff5c0a63' as text)",
        "error = x'6162ff0a63'",
        "error = null",
        "type = x'ff'",
        "settled_at = 'yesterday'",
        "settled_at = null",
    ],
)
async def test_a_row_of_another_program_is_listed(system, change):
    message_id = dead(system, "broken")
    system.sql(f"update postroom_outbox set {change}")  # noqa: S608

    found = await Lists(system.postroom).dead()

    assert (ids(found.messages), found.groups) == (
        [message_id],
        await system.operations.dead_groups(),
    )


async def test_each_row_of_several_databases_counts_once(system):
    (system.path / "alias.db").symlink_to(system.path / "shop.db")
    consumers = [await named(system, "billing", "alias.db"), await named(system, "mail", "mail.db")]
    store, due = system.postroom.store, datetime.now(UTC) + DAY
    for number, consumer in enumerate([*consumers, consumers[0]]):
        head = Message(id=f"head{number}", type="order", key=f"k{number}", payload=b"")
        later = replace(head, id=f"later{number}", deliver_at=due - number * DAY / 4)
        file = consumer.store.path.name
        write(system, store.keep([Kept(consumer.name, head, Dead("broken", blocks=True))]), file)
        write(system, store.insert([Addressed("default", later)]), file)
        await consumer.store.record("replay", actor=str(number), detail="", count=1)
    lists = Lists(system.postroom, consumers)

    assert ids((await lists.dead()).messages) == ["head2", "head1", "head0"]
    assert [one.key for one in (await lists.held()).items] == ["k0", "k1", "k2"]
    assert ids((await lists.scheduled()).items) == ["later2", "later1", "later0"]
    pages = [await lists.audit(offset=offset, limit=2) for offset in (0, 2)]
    assert [([one.actor for one in page.items], page.more) for page in pages] == [
        (["2", "1"], True),
        (["0"], False),
    ]


@pytest.mark.parametrize("file", ["no/folder.db", "no-tables.db"])
async def test_a_consumers_database_that_is_down_is_a_warning(system, file):
    store = SqliteStore(system.path / file)
    mail = Consumer("mail", begin=sqlite3_transactions(store.path), store=store)
    head = await system.parked("k")
    lists = Lists(system.postroom, [mail])

    found, held = await lists.dead(), await lists.held()
    selected = await lists.dead(Selection(consumer="mail"))

    assert ids(found.messages) == ids(one.head for one in held.items) == [head]
    assert not selected.messages
    for one in (found.groups, selected.groups, held, await lists.scheduled(), await lists.audit()):
        assert [warning.code for warning in one.warnings] == ["store_unreachable"]


async def test_invalid_arguments_are_refused(system):
    lists = Lists(system.postroom)

    for method in (lists.dead, lists.held, lists.scheduled):
        for given in ({"offset": -1}, {"limit": 0}, {"offset": "1"}, {"selection": "all"}):
            with pytest.raises(InvalidOperation, match=next(iter(given))):
                await method(**given)
        with pytest.raises(InvalidOperation, match="NUL"):
            await method(Selection(key="\0"))
    assert not (await lists.held(offset=10**30, limit=10**30)).items


PIECES = (
    *("{}", "{}", "{}", " ", " ", "'", '"', "(", ")", "=", ": ", "/", "-", ".", "@", "_", "%", "a"),
    *("HTTP ", "status", "errno ", "KeyError: ", "Error", "column ", "1 Jan ", ".v", "https://"),
    *("password", "pw", "secre", "t=", "503 Service Unavailable", "x=amqp%3A%2F%2Fann", "é", "٣"),
)


@pytest.mark.parametrize("templates", [300, pytest.param(50_000, marks=pytest.mark.soak)])
def test_the_cache_gives_the_causes_of_cause_of(templates, monkeypatch):
    monkeypatch.setattr("postroom.operations.dead.causes._COMPILE_AT", 3)
    chance = random.Random(1)  # noqa: S311

    def uuid():
        digits = chance.choice(("0123456789abcdef", "abcdef", "0123456789"))
        return UUID("".join(chance.choices(digits, k=32)), version=4)

    def number(length):
        return lambda: "".join(chance.choices("0345", k=length))

    makers = [uuid, lambda: uuid().hex, *map(number, (3, 4, 5, 32, 43))]
    for _ in range(templates):
        template = "".join(chance.choices(PIECES, k=chance.randint(1, 8)))
        values, cache = chance.choices(makers, k=8), CauseCache()
        for _ in range(6):
            line = template.format(*(one() for one in values))
            assert cache.cause_of(line) == cause_of(line), line
