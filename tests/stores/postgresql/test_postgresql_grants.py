"""The rights that the page names are enough, each of them is needed, and there are no others."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import asyncpg
import pytest

from postroom.desk.desk import Desk
from postroom.errors import StoreError
from postroom.message import CLAIMS, Message, State
from postroom.store import Failure, GapRecord, Kept, Query
from postroom.store.consumers import NEVER, ConsumerRecord, MoveRecord, SubscriptionRecord
from postroom.store.erasing import Subject
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Settled
from postroom.store.reconciling import LossCheck
from postroom.store.tasks import ScheduleRecord
from postroom.store.workers import Worker
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.names import identifier
from postroom.stores.postgresql.transaction import Transaction
from tests.stores.postgresql.fixtures import (
    SECOND,
    StoreFixture,
    connected,
    lease,
    message,
    put,
    run,
    sent,
)

PAGE = Path(__file__).parents[3] / "docs/drivers/postgresql.md"
EXPIRED_CLAIM = """
with claim as (insert into postroom_unique values ('', 0) on conflict do nothing)
insert into postroom_debounce values ('', '', 0) on conflict do nothing
"""
CLAIMS_LEFT = (
    "select from postroom_unique union all select from postroom_debounce where expires_at = 0"
)
GRANT = re.compile(r"^grant ([a-z, ]+) on (schema |function |)(.+) to shop_(\w+);$", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Right:
    """One right of a role."""

    role: str
    what: str
    on: str


def rights() -> list[Right]:
    """Return what the page grants, one by one."""
    return [
        Right(role=role, what=what.strip(), on=kind + name)
        for many, kind, names, role in GRANT.findall(PAGE.read_text())
        for name in names.split(", ")
        for what in many.split(",")
    ]


@dataclass(frozen=True, slots=True)
class RestrictedRole:
    """A schema, and a role that has just the rights of the page."""

    sandbox: StoreFixture
    role: str

    def address(self) -> str:
        """Return the server's address for this role."""
        server = urlsplit(self.sandbox.url)
        return server._replace(netloc=f"{self.role}@{server.hostname}:{server.port}").geturl()

    async def change(self, right: Right, verb: str) -> None:
        """Grant or revoke a right."""
        preposition = {"grant": "to", "revoke": "from"}[verb]
        on = right.on.replace("postroom.postroom_", "postroom_").replace(
            "schema postroom", f"schema {identifier(self.sandbox.schema)}"
        )
        await self.sandbox.sql(f"{verb} {right.what} on {on} {preposition} {self.role}")

    async def store(self) -> PostgresqlStore:
        """Return an open store of this role; the last one is closed."""
        for store in self.sandbox.stores[1:]:
            await store.close()
        return await self.sandbox.store(url=self.address())


@pytest.fixture
async def staff(
    sandbox: StoreFixture, request: pytest.FixtureRequest
) -> AsyncIterator[RestrictedRole]:
    """The role that the test is about."""
    kind: str = request.param
    staff = RestrictedRole(sandbox, f"postroom_{kind}_{uuid4().hex[:8]}")
    await sandbox.sql(f"create role {staff.role} login")
    # A strict database has done this for all functions.
    for function in ("wake", "seen", "behind"):
        await sandbox.sql(f"revoke execute on function postroom_{function} from public")
    for right in rights():
        if right.role == kind:
            await staff.change(right, "grant")
    yield staff
    for store in sandbox.stores[1:]:
        await store.close()
    await sandbox.sql(f"drop owned by {staff.role}")
    await sandbox.sql(f"drop role {staff.role}")


async def write(staff: RestrictedRole) -> None:
    """Do everything that a writer does; a relay sleeps and is woken."""
    await staff.sandbox.sql("select setval('postroom_asleep', 9000000000000000)")
    async with connected(staff.address()) as connection, connection.transaction():
        await put(connection, staff.sandbox.stores[0], message(uuid4().hex))
        await put(connection, staff.sandbox.stores[0], message(uuid4().hex), message(uuid4().hex))
        assert await run(connection, staff.sandbox.stores[0].claim(uuid4().bytes, SECOND)) == 1
    await woken(staff)


async def woken(staff: RestrictedRole) -> None:
    """Ask that somebody has woken the relay."""
    (asleep,) = await staff.sandbox.sql("select last_value from postroom_asleep")
    assert asleep["last_value"] == 0, "nobody was woken"


async def plan(staff: RestrictedRole) -> None:
    """Cancel one message and move another; a relay sleeps and is woken."""
    store, later = staff.sandbox.stores[0], staff.sandbox.clock.now() + timedelta(days=1)
    ids = [uuid4().hex for _ in range(2)]
    headers = {CLAIMS: bytes(32).hex()}
    await staff.sandbox.put(
        *(replace(message(one), deliver_at=later, headers=headers) for one in ids)
    )
    await staff.sandbox.sql("select setval('postroom_asleep', 9000000000000000)")
    async with connected(staff.address()) as connection, connection.transaction():
        assert [await run(connection, one) for one in store.free_claims(ids[:1])] == [1, 0]
        assert await run(connection, store.cancel(ids[:1])) == 1
        assert await run(connection, store.move(ids, later)) == 1
        await debounce(connection, store)
    await woken(staff)


async def debounce(connection, store: PostgresqlStore) -> None:
    """Run the statements of a debounced put, except for its insert."""
    digest = uuid4().bytes
    joins = store.join_call(digest, "none", Message(type="t", payload=b""), timedelta(0))
    for statement in (*joins, store.schedule_call("none", "m")):
        assert await run(connection, statement) == 0
    assert await run(connection, store.assign_call(digest, message("m"), SECOND)) == 1


async def consume(staff: RestrictedRole) -> None:
    """Do everything that a consumer does; a relay sleeps and is woken."""
    store, seen = staff.sandbox.stores[0], uuid4().hex
    early = Retry(delay=SECOND, error="", blocks=False)
    another = store.mark("shipping", uuid4().hex)
    await staff.sandbox.sql("select setval('postroom_asleep', 9000000000000000)")
    async with connected(staff.address()) as connection, connection.transaction():
        for statement in (
            store.start("shipping", seen, 0, most=2),
            store.start("shipping", seen, 0, most=2),
            store.mark("shipping", seen, key=seen),
            another,
            store.unmark(another),
            store.advance("shipping", seen, 1),
            store.advance("shipping", seen, 2, gapless_from=1),
            store.retain("shipping", SECOND),
            store.passed("shipping", seen, 2),
            store.keep([Kept("shipping", message(seen + "2", seen), early)]),
            store.hurry("shipping", seen),
            store.claim(uuid4().bytes, SECOND),
        ):
            assert await run(connection, statement) == 1, statement.name
        await debounce(connection, store)
        assert await run(connection, store.mark("shipping", seen)) == 0
        assert await run(connection, store.owned(Lane("none", 0, 0))) == 0
    await woken(staff)


def failure(sandbox: StoreFixture) -> Failure:
    """Return a failure that happens now."""
    return Failure(
        message_id="m", route="default", at=sandbox.clock.now(), outcome="dead", error=""
    )


async def relay(staff: RestrictedRole) -> None:
    """Do everything that a relay does."""
    sandbox, name = staff.sandbox, uuid4().hex
    store = await staff.store()
    for table in ("outbox", "lane", "relay"):
        await sandbox.sql(f"delete from postroom_{table}")  # noqa: S608
    lanes = await lease(store, name)
    assert not await store.started("billing", name)
    await sandbox.put(*(message(f"{name}{n}", key=str(n)) for n in range(8)))
    await sandbox.put(message(f"{name}next", key="0"))
    first, second, third, fourth, *_ = await sandbox.look(store, lanes)
    await store.settle(
        lanes,
        [
            Settled(first, Retry(delay=SECOND, error="")),
            Settled(second, Dead(error="", blocks=False)),
            *sent(third),
        ],
        keep=True,
    )
    await store.settle(lanes, sent(fourth), keep=False)
    behind = [entry for entry in await sandbox.look(store, lanes) if entry.behind]
    assert await store.hold(lanes, behind) == 1
    sandbox.clock.advance(2)
    await sandbox.sql("update postroom_outbox set state = 'scheduled', due_at = 1 where key = '7'")
    swept = await store.sweep(lanes, limit=9, orphans=True)
    assert (swept.due, swept.scheduled) == (1, 1)
    assert store._listener is not None
    await sandbox.sql("select setval('postroom_asleep', 0)")
    assert await store._listener._listen()
    await Transaction(store._listener._connection, store._sql, None, 9).rows("sleep", length=1)
    await store._keep_marks(lanes)
    await store.stats()
    await store.take_tokens(name, interval=SECOND, burst=1, wanted=1)
    await store.record_failures([failure(sandbox)])
    server = await store.server(max_age=0)
    await store.record_server(name, server, previous=name, pause=False)
    assert await sandbox.sql("select from postroom_server where previous = $1", name)
    now = sandbox.clock.now()
    schedule = new_schedule(name, now)
    assert await store.advance_schedule(schedule, [], [])
    assert await store.advance_schedule(replace(schedule, revision=1), [], [])
    await sandbox.sql("select setval('postroom_asleep', 9000000000000000)")
    tick = Kept("tasks", message(uuid4().hex))
    (schedule,) = [each for each in await store.schedules() if each.name == name]
    assert await store.advance_schedule(schedule, [tick], [])
    await woken(staff)
    await beat(store, name, now)
    await record_consumer(store, name, moves=False)
    assert await store.pause(name, actor="postroom", reason="")
    await record_gap(store, name)
    check = LossCheck(consumer=name, shares_database=True, checked_until=1, checked_at=1)
    assert await store.save_loss_check(check, previous=None, lost=[third.seq])
    assert await store.save_loss_check(replace(check, checked_at=2), previous=1)
    await store.forget_losses(name, [third.seq])
    await store.give(lanes[:1])
    await store.leave(name)
    await prune_automatically(sandbox, store)


def new_schedule(name: str, now: datetime) -> ScheduleRecord:
    return ScheduleRecord(
        name=name,
        consumer="tasks",
        expression="* * * * *",
        timezone="UTC",
        created_at=now,
        covered_until=now,
    )


async def resume_task(owner: PostgresqlStore, desk: PostgresqlStore, now: datetime) -> None:
    schedule = new_schedule(uuid4().hex, now)
    assert await owner.advance_schedule(schedule, [], [])
    assert await desk.schedules()
    assert await desk.advance_schedule(replace(schedule, revision=1), [], [])


async def beat(store: PostgresqlStore, name: str, now: datetime) -> None:
    """Send the heartbeats of a consumer."""
    worker = Worker(
        name=name,
        consumer="tasks",
        host="web-1",
        pid=1,
        version="0.5.0",
        concurrency=1,
        state="running",
        started_at=now,
        seen_at=now,
        valid_seconds=9,
    )
    await store.record_worker(worker, forget=["another"])


async def record_consumer(store: PostgresqlStore, name: str, *, moves: bool) -> None:
    """Write a consumer's record, and then replace each of its rows."""
    for version in ("first", "second"):
        subscription = SubscriptionRecord(type=version, topic="t", handler="h", uses_inbox=True)
        move = MoveRecord(old=name, new=version, is_arrival=False, started_at=NEVER)
        record = ConsumerRecord(
            name=name, group=version, subscriptions=[subscription], moves=[move] * moves
        )
        await store.change_consumer(name, lambda *_, record=record: record)


async def keep_records(owner: PostgresqlStore, desk: PostgresqlStore, name: str) -> None:
    """Record a move, give up a lost message, and clear a gap."""
    await record_consumer(desk, name, moves=True)
    check = LossCheck(consumer=name, shares_database=True, checked_until=1, checked_at=1)
    assert await owner.save_loss_check(check, previous=None)
    assert await desk.save_loss_check(replace(check, checked_at=2), previous=1)
    await desk.forget_losses(name, [0])
    await record_gap(desk, name)


async def record_gap(store: PostgresqlStore, name: str) -> None:
    gap = GapRecord(group=name, topic="t", log="", start=1, end=2, is_certain=True, is_cleared=True)
    await store.record_gap(gap, actor="ada")
    assert gap in await store.gaps()


async def prune_automatically(sandbox: StoreFixture, store: PostgresqlStore) -> None:
    """Prune as a relay with `retention.automatic` does."""
    await sandbox.sql("update postroom_outbox set settled_at = 1 where state = 'sent'")
    await sandbox.sql("insert into postroom_position values (0, 0) on conflict do nothing")
    await sandbox.sql(EXPIRED_CLAIM)
    await sandbox.sql("delete from postroom_prune")
    await store.retention_of("shipping")
    async with sandbox.connected() as connection:
        await run(connection, store.advance("shipping", uuid4().hex, 1))
        for _ in range(150):
            await run(connection, store.mark("shipping", uuid4().hex))
            sandbox.clock.advance(1)
    assert all(await Desk(store, actor="relay").prune_old(sent=SECOND, inbox=SECOND, limit=9))
    assert not await sandbox.sql("select from postroom_position")
    assert not await sandbox.sql("select from postroom_version")
    assert not await sandbox.sql(CLAIMS_LEFT)


async def attend(staff: RestrictedRole) -> None:
    """Do everything that people do."""
    sandbox = staff.sandbox
    owner = sandbox.stores[0]
    lanes = await lease(owner, "owner")
    await sandbox.put(*(message(uuid4().hex, key=str(n)) for n in range(5)))
    entries = await sandbox.look(owner, lanes)
    dead = [Settled(one, Dead(error="", blocks=number < 2)) for number, one in enumerate(entries)]
    await owner.settle(lanes, [*dead[:4], *sent(*entries[4:])], keep=True)
    async with sandbox.connected() as connection:
        await run(connection, owner.mark("shipping", uuid4().hex))
    await owner.record_failures([failure(sandbox)])
    sandbox.clock.advance(9)

    desk = await staff.store()
    await desk.stats()
    await desk.retention_of("shipping")
    await keep_records(owner, desk, uuid4().hex)
    await owner.record_server("shipping", await owner.server(max_age=0), previous=None, pause=False)
    assert await desk.server_records()
    await resume_task(owner, desk, sandbox.clock.now())
    await beat(owner, "shipping", sandbox.clock.now())
    assert await desk.workers()
    await desk.request_cancel("shipping", "m", actor="ada")
    await desk._delete_workers(["shipping"])  # as `erase` does for a lost worker with the key
    await sandbox.sql(EXPIRED_CLAIM)
    assert await desk.replay(Query(ids=[entries[0].message.id]), limit=1, **ADA) == 1
    assert await desk.release(Query(ids=[entries[1].message.id]), limit=1, **ADA) == 1
    assert await desk.replay(Query(ids=[entries[2].message.id]), limit=1, **ADA) == 1
    (moved,) = await desk.find(Query(ids=[entries[2].message.id]), limit=1)
    assert await desk.first_seqs([moved.seq])
    assert await desk.discard(Query(ids=[entries[3].message.id]), limit=1, **ADA) == 1
    assert await desk.find(Query(states=[State.DEAD]), limit=9)
    assert await desk.failures("m")
    subject = Subject(uuid4().hex, mentions=True)
    async with sandbox.connected() as connection:
        await run(connection, owner.start("shipping", subject.key, 0, most=2))
        await run(connection, owner.mark("shipping", subject.key))
    assert await desk.erase_traces(subject, only_by_id=False, **ADA) == {"mentions": 2}
    now = sandbox.clock.now() + timedelta(seconds=1)
    sent_rows, inbox_rows = await desk.prune(sent_before=now, inbox_before=now, limit=1, **ADA)
    assert sent_rows
    assert inbox_rows
    assert not await desk.failures("m")
    assert not await sandbox.sql(CLAIMS_LEFT)
    await sandbox.sql("select setval('postroom_asleep', 9000000000000000)")
    assert (
        await desk.redeliver("shipping", [Kept("shipping", message(uuid4().hex))], actor="ada") == 1
    )
    await woken(staff)
    assert await desk.audit(limit=9)
    assert await desk.pause(route := uuid4().hex, actor="ada", reason="")
    assert await desk.resume(route, actor="ada", reason="")


REFUSED = (
    *(StoreError, asyncpg.InsufficientPrivilegeError, asyncpg.UndefinedTableError),
    # Newer servers say nothing where the sequence may not be read: nobody is woken.
    AssertionError,
)
ADA: dict[str, Any] = {"actor": "ada", "dry_run": False}
WORK: dict[str, Callable[[RestrictedRole], Awaitable[None]]] = {
    "writer": write,
    "planner": plan,
    "consumer": consume,
    "relay": relay,
    "desk": attend,
}


@pytest.mark.parametrize(("staff", "kind"), [(kind, kind) for kind in WORK], indirect=["staff"])
async def test_the_rights_of_a_role_are_enough(staff: RestrictedRole, kind: str) -> None:
    await WORK[kind](staff)


@pytest.mark.parametrize(("staff", "kind"), [(kind, kind) for kind in WORK], indirect=["staff"])
@pytest.mark.soak
async def test_every_right_of_a_role_is_needed(staff: RestrictedRole, kind: str) -> None:
    spare = []
    for right in rights():
        if right.role != kind:
            continue
        await staff.change(right, "revoke")
        try:
            await WORK[kind](staff)
        except REFUSED:
            pass
        else:
            spare.append(right)
        await staff.change(right, "grant")

    assert spare == []


@pytest.mark.parametrize("staff", ["writer"], indirect=True)
async def test_a_writer_cannot_read_what_others_wrote(staff: RestrictedRole) -> None:
    async with connected(staff.address()) as connection:
        with pytest.raises(asyncpg.InsufficientPrivilegeError):
            await connection.fetch(
                f"select * from {identifier(staff.sandbox.schema)}.postroom_outbox"  # noqa: S608
            )
