"""An admin page's changes: tokens, lists, controlled replays, repairs, archives and erasures.

docs/reference/operations.md: "`apply` skips a message that has changed since the preview, such as
one that was replayed and died again. A replay also skips the later messages of a skipped message's
key."
docs/reference/operations.md: "The audit log has one record per batch that affected a row."
docs/reference/operations.md: "`allow_duplicates=True` turns the error into a warning."
docs/reference/operations.md: "Both replays are also refused for a message that became due before
the latest inbox cutoff that a prune has recorded."
docs/reference/cli.md: "a consumer with `versions` skips a key whose newest message is not selected"
docs/reference/cli.md: "An expired message that is not a task becomes a dead letter again."
docs/reference/cli.md: "When a dead message's duplicate takes effect, as after `replay`, the
consumer's sweeps delete the dead row"
docs/guides/failures.md: "The header `postroom-reprocess` counts how often a message was
reprocessed."
docs/guides/reconcile.md: "Nothing is published, so no other consumer sees the repaired messages"
docs/guides/archive.md: "Sensitive messages are never archived."
docs/reference/erasure.md: "So if the key has under 4 characters, or is a number with under 8
digits, the command reports its mentions and does not erase them."
docs/reference/erasure.md: "A message that is put after the preview or the confirmation prompt is
not discarded; the command reports that it remains."

Expected output:

    previewed: ['a1', 'a2', 'b1', 'c1'] 4
    a1 died again: 4 2 ['a1=dead', 'a2=dead', 'b1=ready', 'c1=ready', 'd1=dead']
    outcome: 3 0 0 1
    applied again: 0
    picked: 1
    nothing matches: 0 []
    audit: [('eve', 'discard', 1), ('ada', 'replay', 2), ('bob', 'replay', 1)]
    scheduled: [(50, True), (2, False)]
    held: [('a', 2), ('b', 1), ('c', 0), ('w', 1)]
    the oldest: ['a1', 'b1'] 3
    discard scheduled: 52 []
    release a waiting key: 0 ['head_waiting']
    discard a head: 1 []
      then: ['b2'] ['a1=dead', 'a2=held', 'a3=held', 'c1=dead', 'w1=waiting', 'w2=held']
    retry: 1 []
      attempts: [0]
    discard ready: 4 []
      then: ['a1=dead', 'c1=dead'] a copy: duplicate
    reprocess: MessageNotFound
    groups, largest first: [3, 1]
    by cause: 1 []
    with a limit: 2 ['out_of_order']
      left: ['c']
    a fails, 5 may: failed a beyond the canary: False
    c fails, 0 may: failed c beyond the canary: True
    c fails, 1 may: None c beyond the canary: True
    replay expired: 1 []
      then: ['a1=dead', 'a1=sent', 'b1=sent', 'x1=dead']
    replay sent: 2 []
      handled: ['b1', 'a1']
    only ids are pruned: 0 2
    replay sent: DuplicateRisk
    replay dead: DuplicateRisk
    allowed: 1 ['duplicate_risk']
    reprocess ['a1']: 1 []
      handled: []
    reprocess ['a1', 'a2']: 2 []
      handled: ['a1++', 'a2+']
    reprocess ['a2']: 1 []
      handled: ['a2++']
    missing: 3 of 5
    of one key: 1
    repair: 3 ['out_of_order']
      published: 0
      in order: ['a3', 'a1', 'a2'] missing: 0
    archived in old/outbox-shop and left ['w1=scheduled']
      a2 a 2 base64
      a1 - - -
    replay: 1 []
      ff 2
    pruned: DuplicateRisk
    erase abc, mentions=None: LookupError: ask abc, not 1abc
    erase abcd, mentions=None: LookupError: ask [erased], not 1abcd
    erase 1234567, mentions=None: LookupError: ask 1234567, not 11234567
    erase 12345678, mentions=None: LookupError: ask [erased], not 112345678
    erase 42, mentions=True: LookupError: ask [erased], not 142
    erase customer-42, mentions=False: LookupError: ask customer-42, not 1customer-42
    behind an erased dead letter: ['d2'] 1 False
    put after the preview: ['late'] False
"""

import asyncio
import gzip
import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from shell import drain, eventually

from postroom import Backoff, IgnoreStale, Inbox, Message, Postroom, Query, RetryPolicy, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions
from postroom.errors import OperationError
from postroom.operations import Lists, Operations, ReplayControl, Search, Selection
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

BILLING = Selection(consumer="billing")
HOURLY = RetryPolicy(backoff=Backoff(initial="1h", maximum="1h"))
# A later release may add warnings.
CODES = """duplicate_risk id_stays_used out_of_order overtakes_dead not_parked not_kept head_waiting
    mentions_kept messages_left not_archived unknown_route was_cancelled"""
handled, faults = [], {}


@asynccontextmanager
async def shop(clock=None, **options):
    handled.clear()
    faults.clear()
    timed = {"clock": clock} if clock else {}
    store, broker = MemoryStore(**timed), MemoryBroker(**timed)
    app = Postroom(Settings(), store=store, broker=broker, observers=[])
    options = {"errors": {LookupError: "dead"}, "retry": HOURLY, "poll": "20ms"} | options
    billing = app.consumer("billing", begin=store.begin, **timed, **options)

    @billing.on("order")
    def bill(received):
        if received.id in faults:
            raise faults[received.id]
        handled.append(received.id + "+" * int(received.headers.get("postroom-reprocess", 0)))

    async with app:
        await drain(app)
        yield app, billing, Operations(app)


def order(message_id, **fields):
    """The key is the id's first letter."""
    fields = {"type": "order", "key": message_id[0], "payload": b"{}"} | fields
    return Message(id=message_id, **fields)


def put(app, *messages):
    with app.store.begin() as transaction:
        app.put(transaction, *messages)


async def kill(billing, *message_ids):
    faults.update(dict.fromkeys(message_ids, LookupError("no such order")))
    await deliver(billing, *map(order, message_ids))


async def rows(app):
    return sorted(
        f"{one.message.id}={one.state}" for one in await app.store.find(Query(), limit=99)
    )


def codes(result):
    return sorted({notice.code for notice in result.warnings} & set(CODES.split()))


async def report(title, change):
    try:
        preview = await change.preview()
        result = await change.apply(actor="ada")
    except OperationError as error:
        print(f"{title}: {type(error).__name__}")
    else:
        print(f"{title}: {result.count}", codes(preview))


async def tokens():
    async with shop() as (app, billing, operations):
        await kill(billing, "a1", "a2", "b1", "c1")
        preview = await operations.preview("replay", BILLING)
        print("previewed:", [one.id for one in preview.messages], preview.total)
        await operations.replay_dead(Selection(ids=["a1"])).apply(actor="bob")
        await drain(app)
        await kill(billing, "d1")
        del faults["b1"]
        applied = await Operations(app).apply(preview.token, actor="ada")
        print("a1 died again:", applied.total, applied.changed, await rows(app))
        await drain(app)
        outcome = await operations.outcome(preview.token)
        print("outcome:", outcome.dead, outcome.waiting, outcome.pending, outcome.finished)
        print("applied again:", (await operations.apply(preview.token, actor="ada")).changed)
        picked = await operations.preview("discard", picks=[("inbox:billing", "d1")])
        print("picked:", (await operations.apply(picked.token, actor="eve")).changed)
        await report("nothing matches", operations.replay_dead(Selection(key="z")))
        print("audit:", [(one.actor, one.action, one.count) for one in await operations.audit()])


async def lists_and_limits():
    async with shop(on_dead="park") as (app, billing, operations):
        await kill(billing, "a1", "b1", "c1")
        faults["w1"] = OSError()
        await deliver(billing, *map(order, ["a2", "a3", "b2", "w1", "w2"]))
        await drain(app)
        tomorrow = datetime.now(UTC) + timedelta(days=1)
        put(app, *(order(f"s{number}", deliver_at=tomorrow) for number in range(52)))
        lists = Lists(app)
        pages = [await lists.scheduled(), await lists.scheduled(offset=50)]
        print("scheduled:", [(len(page.items), page.more) for page in pages])
        print("held:", sorted((one.key, one.held) for one in (await lists.held()).items))
        oldest = await operations.dead_letters(limit=2)
        print("the oldest:", [one.message.id for one in oldest.messages], oldest.total)
        await report("discard scheduled", operations.discard_waiting(Selection(key="s")))
        await report("release a waiting key", operations.release(Selection(key="w")))
        await report("discard a head", operations.discard_dead(Selection(ids=["b1"])))
        async with app.running_consumer(billing):
            await eventually(lambda: handled)
        print("  then:", handled, await rows(app))
        await report("retry", operations.retry_waiting(BILLING))
        print("  attempts:", [one.attempts for one in await operations.message("w1")])
        await report("discard ready", operations.discard_waiting(BILLING))
        print("  then:", await rows(app), "a copy:", *await deliver(billing, order("w1")))
        await report("reprocess", operations.reprocess(Selection(consumer="billing", ids=["b2"])))


async def causes():
    async with shop() as (_, billing, operations):
        errors = ["no order 41", "no order 42\nsecond line", "no order 7", "no customer 7"]
        for message_id, error in zip("abcd", errors, strict=True):
            faults[message_id] = LookupError(error)
            await deliver(billing, order(message_id))
        groups = (await operations.dead_groups()).groups
        print("groups, largest first:", [group.count for group in groups])
        await report("by cause", operations.discard_dead(BILLING, causes=[groups[1].id]))
        await report("with a limit", operations.replay_dead(BILLING, limit=2))
        print("  left:", [one.message.id for one in (await operations.dead_letters()).messages])


async def controlled_replays():
    for broken, allowed in [("a", 5), ("c", 0), ("c", 1)]:
        async with shop() as (app, billing, operations):
            await kill(billing, *"abcde")
            for message_id in set("abcde") - {broken}:
                del faults[message_id]
            control = ReplayControl(canary=2, max_failures=allowed, timeout=timedelta(seconds=80))
            async with app.running_consumer(billing):
                await eventually(app.store.workers)
                result = await operations.replay_dead(BILLING, control=control).apply(actor="ada")
            progress = result.progress
            print(f"{broken} fails, {allowed} may:", progress.stopped, progress.failed_id, end=" ")
            print("beyond the canary:", progress.replayed > 2)


async def replays():
    clock = ManualClock()
    async with shop(clock) as (app, _, operations):
        faults["a1"] = LookupError()
        put(app, order("a1"), order("b1"))
        put(app, order("x1", key=None, expires_at=clock.now() + timedelta(seconds=5)))
        clock.advance(10)
        await drain(app)
        await report("replay expired", operations.replay_dead(Selection(route="default")))
        await drain(app)
        print("  then:", await rows(app))
        faults.clear()
        await report("replay sent", operations.replay_sent(Selection(ids=["a1", "b1"])))
        await drain(app)
        print("  handled:", handled)
        clock.advance(timedelta(days=2))
        hour = timedelta(hours=1)
        pruned = await operations.prune(inbox_older_than=hour, allow_duplicates=True).apply(
            actor="ada"
        )
        print("only ids are pruned:", pruned.sent, pruned.inbox)
        await report("replay sent", operations.replay_sent(Selection(ids=["b1"])))
        await report("replay dead", operations.replay_dead(Selection(ids=["x1"])))
        allowed = operations.replay_sent(Selection(ids=["b1"]), allow_duplicates=True)
        await report("allowed", allowed)


async def reprocessing():
    options = {"mode": "store-first", "keep_handled": True, "versions": IgnoreStale()}
    async with shop(**options) as (app, _, operations):
        put(app, order("a1", version=1), order("a2", version=2))
        await drain(app)
        for message_ids in [["a1"], ["a1", "a2"], ["a2"]]:
            handled.clear()
            selection = Selection(consumer="billing", ids=message_ids)
            await report(f"reprocess {message_ids}", operations.reprocess(selection))
            await drain(app)
            print("  handled:", handled)


async def repairs():
    async with shop() as (app, billing, operations):
        put(app, *map(order, ["a1", "a2", "a3", "b1"]), order("u1", type="unheard"))
        await app.relay().step()
        # Another program reads the group's queue.
        async with app.broker.subscribe(["order"], group="billing", prefetch=4) as deliveries:
            for _ in range(4):
                await (await anext(deliveries)).ack()
        await deliver(billing, order("a3"))
        found = await operations.reconcile()
        print("missing:", found.missing, "of", found.sent)
        only_b = await operations.reconcile(Selection(key="b"))
        print("of one key:", only_b.missing)
        await report("repair", operations.repair(found))
        print("  published:", sum(one.ready for one in await app.broker.queues() if one.group))
        await drain(app)
        print("  in order:", [one for one in handled if one < "b"], end=" ")
        print("missing:", (await operations.reconcile()).missing)


def archive_files():
    return list(Path("old").rglob("*.gz"))


async def archives():
    settings = {"store": "sqlite:///shop.db", "broker": "memory:", "outbox_name": "shop"}
    moment = timedelta(milliseconds=1)
    async with Postroom(Settings.from_mapping(settings), observers=[]) as app:
        await app.store.migrate()
        operations = Operations(app)
        secret = order("s1", headers={"postroom-sensitive": "true"})
        later = order("w1", deliver_at=datetime.now(UTC) + timedelta(days=1))
        with sqlite3_transactions("shop.db")() as connection:
            app.put(connection, order("a2", payload=b"\xff", version=2), order("a1", key=None))
            app.put(connection, secret, later)
        await drain(app)
        await asyncio.sleep(0.01)
        await operations.prune(sent_older_than=moment, archive=Path("old")).apply(actor="ada")
        (path,) = archive_files()
        print("archived in", path.parent, "and left", await rows(app))
        lines = [json.loads(line) for line in gzip.decompress(path.read_bytes()).splitlines()]
        for line in sorted(lines, key=lambda line: line["position"]):
            print(" ", *(line.get(name, "-") for name in ["id", "key", "version", "encoding"]))
        await report("replay", operations.replay_sent(Selection(ids=["a2"]), archive=Path("old")))
        (entry,) = await operations.message("a2")
        print(" ", entry.message.payload.hex(), entry.message.version)
        with sqlite3_transactions("shop.db")() as connection:
            Inbox(app.store, "billing").first(connection, "a1")
        await asyncio.sleep(0.01)
        await operations.prune(inbox_older_than=moment, allow_duplicates=True).apply(actor="ada")
        await report("pruned", operations.replay_sent(Selection(ids=["a1"]), archive=Path("old")))


async def erasures():
    cases = [("abc", None), ("abcd", None), ("1234567", None), ("12345678", None)]
    for key, mentions in [*cases, ("42", True), ("customer-42", False)]:
        async with shop() as (app, billing, operations):
            faults["other"] = LookupError(f"ask {key}, not 1{key}")
            await deliver(billing, order("other"))
            await operations.erase(key, mentions=mentions).apply(actor="ada")
            (entry,) = await operations.message("other")
            print(f"erase {key}, mentions={mentions}:", entry.error.splitlines()[0])
    async with shop(on_dead="park") as (app, billing, operations):
        key = "customer-42"
        faults["d1"] = LookupError()
        await deliver(billing, order("d1", key=key), order("d2", key=key))
        result = await operations.erase(key, unsent="keep").apply(actor="ada")
        await drain(app)
        print("behind an erased dead letter:", handled, result.remaining, result.complete)
        put(app, order("early", key=key), order(f"welcome-{key}"))
        change = operations.erase(key, unsent="discard")
        await change.preview()
        put(app, order("late", key=key))
        result = await change.apply(actor="ada")
        left = (await operations.find(Search(key=key))).entries
        print("put after the preview:", [one.message.id for one in left], result.complete)


for part in [
    tokens,
    lists_and_limits,
    causes,
    controlled_replays,
    replays,
    reprocessing,
    repairs,
    archives,
    erasures,
]:
    asyncio.run(part())
