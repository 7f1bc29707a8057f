"""What `rehearse` passes and fails, and what `reconcile` counts and repairs.

docs/reference/matching.md: "The `ids` rule is misspelled: it finds nothing in the whole sample,
which has a field of nearly that name"
docs/reference/matching.md: "Any other rule that finds nothing gets a warning, because its fallback
may be intended."
docs/reference/cli.md: "The results `ok`, `duplicate` and `ignored` pass; `undecodable`,
`no_handler`, `unidentified` and `id_conflict` fail."
docs/guides/evolving-messages.md: "`rehearse` runs no handler, and changes nothing."
docs/guides/reconcile.md: "A backlog of 500 can hide up to 500 missing messages."
docs/guides/reconcile.md: "Nothing is published, so no other consumer sees the repaired messages,
and a late copy from the broker is a duplicate."
docs/reference/operations.md: "`apply` skips a message that has changed since the preview"
docs/reference/cli.md: "With `--canary 5 --rate 50/s`, `dead replay` tries five messages and, if all
succeed, the rest"

Expected output:

    unchanged: exit code 0 ('ok', 'type')
    correct ids rule: exit code 0 ('ok', 'type')
    misspelled ids rule: exit code 1 ('unidentified', 'type')
    ids rule without a similar field: exit code 0 ('ok', 'type')
    misspelled key rule: exit code 0 ('ok', 'type')
    a new required field: exit code 1 ('undecodable', 'type')
    rehearse handled: [] and left 3
    with a backlog: {'handled': 1, 'in_flight': 2, 'dead': 1, 'discarded': 1}
    including it: {'handled': 1, 'missing': 2, 'dead': 1, 'discarded': 1}
    repaired: {'handled': 1, 'stored': 2, 'dead': 1, 'discarded': 1}
    with the broker's copies: [1, 4, 5]
    dead after a discard of m2 and the changed m6: ['m6', 'm7', 'm8', 'm9']
    canary, still failing: 1 0 1 failed
    canary, corrected: 4 4 0 None
"""

import asyncio
import json
import os
import sys
from dataclasses import dataclass
from datetime import timedelta

from shell import DEADLINE, drain, eventually, forked

from postroom import Postroom, Query, Settings, State, ids
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, ReplayControl, Selection

begin = sqlite3_transactions("shop.db")
handled, failing = [], set()


@dataclass
class Order:
    number: int


@dataclass
class PricedOrder:
    cents: int


def application(*, into=Order, **options):
    app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"), observers=[])
    billing = app.consumer(
        "billing", begin=begin, errors={LookupError: "dead"}, poll="20ms", **options
    )

    @billing.on("order", into=into)
    def bill(order):
        if order.number in failing:
            raise LookupError
        handled.append(order.number)

    return app


VARIANTS = {
    "unchanged": {},
    "correct ids rule": {"ids": ids.body("eventId")},
    "misspelled ids rule": {"ids": ids.body("eventID")},
    "ids rule without a similar field": {"ids": ids.body("reference")},
    "misspelled key rule": {"key_from": ids.body("Number")},
    "a new required field": {"into": PricedOrder},
}


def put(app, numbers):
    with begin() as connection:
        for number in numbers:
            app.put(
                connection,
                {"number": number, "eventId": f"e{number}"},
                type="order",
                id=f"m{number}",
            )


def rehearsals():
    forked("VARIANT=unchanged postroom --app program:app init").check_returncode()
    forked("python program.py put").check_returncode()
    for variant in VARIANTS:
        result = forked(f"VARIANT='{variant}' postroom --app program:app rehearse --json")
        types = {(one["result"], one["matched_by"]) for one in json.loads(result.stdout)["types"]}
        print(f"{variant}: exit code {result.returncode}", *sorted(map(str, types)))


async def balance(operations, **options):
    report = await operations.reconcile(**options)
    (billing,) = report.consumers
    names = ["handled", "missing", "in_flight", "stored", "dead", "discarded"]
    return report, {name: getattr(billing, name) for name in names if getattr(billing, name)}


async def has_none(app, query):
    return not await app.store.find(query, limit=1)


async def repairs():
    async with application() as app:
        operations, (billing,) = Operations(app), app.consumers
        print(
            "rehearse handled:",
            handled,
            "and left",
            len(await app.store.find(Query(states=[State.READY]), limit=9)),
        )
        failing.update([2, 3])
        await drain(app)
        await operations.discard_dead(Selection(ids=["m3"])).apply(actor="ada")
        put(app, [4, 5])
        async with app.running_relay():
            await eventually(lambda: has_none(app, Query(states=[State.READY])))
        print("with a backlog:", (await balance(operations))[1])
        report, counts = await balance(operations, include_in_flight=True)
        print("including it:", counts)
        await operations.repair(report).apply(actor="ada")
        print("repaired:", (await balance(operations))[1])
        await drain(app)
        print("with the broker's copies:", sorted(handled))

        failing.update(range(6, 10))
        put(app, range(6, 10))
        await drain(app)
        preview = await operations.preview("discard", Selection(ids=["m2", "m6"]))
        await operations.replay_dead(Selection(ids=["m6"])).apply(actor="ada")
        await drain(app)
        await operations.apply(preview.token, actor="ada")
        dead = (await operations.dead_letters()).messages
        print(
            "dead after a discard of m2 and the changed m6:", sorted(one.message.id for one in dead)
        )

        control = ReplayControl(canary=1, timeout=timedelta(seconds=DEADLINE))
        async with app.running_consumer(billing):
            await eventually(app.store.workers)
            for title in ["still failing", "corrected"]:
                change = operations.replay_dead(Selection(consumer="billing"), control=control)
                progress = (await change.apply(actor="ada")).progress
                print(
                    f"canary, {title}:",
                    progress.replayed,
                    progress.succeeded,
                    progress.failed,
                    progress.stopped,
                )
                failing.clear()


if __name__ != "__main__":
    app = application(**VARIANTS[os.environ["VARIANT"]])
elif sys.argv[1:]:
    put(application(), [1, 2, 3])
else:
    rehearsals()
    asyncio.run(repairs())
