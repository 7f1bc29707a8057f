"""Run every kind of write that a store has."""

from postroom.message import State
from postroom.store import Failure, Query, inbox_route
from postroom.testing.conformance.stage import ALL, SECOND, dead, message, retry, sent

SHIPPING = inbox_route("shipping")


async def relay_and_operate(stage, rows):
    """Run every kind of write that the store has; return what each did."""
    store, now = stage.store, stage.clock.now()
    operator = {"limit": ALL, "actor": "", "dry_run": False}
    lanes = await stage.lease(routes={"default": True, SHIPPING: True})

    async def ready():
        return [e for e in await stage.read(lanes) if e.message.id in rows]

    head, *rest = await ready()
    await stage.settle(lanes, retry(head))
    done = {"held": await store.hold(lanes, rest)}
    stage.clock.advance(2)
    swept = await store.sweep(lanes, limit=ALL, orphans=True)
    done["swept"] = swept.due, swept.scheduled
    await stage.settle(lanes, dead(head, blocks=True))
    done["released"] = await store.release(Query(ids=rows), **operator)
    await store.sweep(lanes, limit=ALL, orphans=True)
    done["sent"] = len(await stage.settle(lanes, *map(sent, await ready())))
    done["replayed"] = await stage.replay(Query(ids=rows, states=[State.SENT]))
    *kept, last = await ready() or [None]
    done["deleted"] = len(await stage.settle(lanes, sent(last), keep=False)) if last else 0
    await stage.settle(lanes, *map(sent, kept))
    done["discarded"] = await store.discard(Query(ids=rows), **operator)
    failure = Failure(message_id="0", route="default", at=now, outcome="dead", error="")
    await store.record_failures([failure] * 21)
    before = now + 9 * SECOND
    done["pruned"] = await store.prune(sent_before=before, inbox_before=before, **operator)
    await store.give(lanes)
    await store.leave("relay-1")
    return done


async def prepare(stage, count):
    rows = [str(number) for number in range(count)]
    due = message("due", deliver_at=stage.clock.now() + SECOND)
    await stage.put(*(message(one, key="k") for one in rows), due)
    for statement in (
        stage.store.mark("shipping", "old"),
        stage.store.start("shipping", "old", 1, most=1),
        stage.store.advance("shipping", "old", 1),
    ):
        await stage.run(statement)
    return [*rows, "due"]


def expected(count):
    return {
        "held": count - 1,
        "swept": (1, 1),
        "released": 1,
        "sent": count,
        "replayed": count,
        "deleted": 1,
        "discarded": 1,
        "pruned": (count - 1, 1),
    }
