"""An exact name wins over a pattern, and the most specific pattern over the others.

docs/guides/existing-system.md: "`@audit.on("loan.*")` takes a pattern: `*` is one word between
dots, and `#` any number of words. If several handlers match a type, an exact name wins, and
otherwise the most specific pattern."
docs/guides/existing-system.md: "list the topics in `Source(topics=[...])`."

Expected output:

    loan.opened: ['loan.opened', 'loan.opened']
    loan.closed: ['loan.*', 'loan.*']
    loan.rate.changed: ['loan.*.changed', 'loan.*.changed']
    loan.rate.fixed: ['loan.*.*', 'loan.*.*']
    loan.rate.fixed.again: ['loan.#', 'loan.#']
    loan: ['loan.#', 'loan.#']
    loans.opened: ['#', '#']
    card.opened: ['#', '#']
    only loan.*: ['loan.opened', 'loan.closed']
"""

import asyncio
from collections import defaultdict

from shell import eventually

from postroom import Postroom, Settings, Source
from postroom.connections import sqlite3_transactions
from postroom.errors import UnknownType

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
source = Source(topics=["ledger"])
general_first = app.consumer("general-first", begin=begin, source=source)
specific_first = app.consumer("specific-first", begin=begin, source=source)
narrow = app.consumer("narrow", begin=begin, source=source, errors={UnknownType: "ignore"})
PATTERNS = ["#", "loan.#", "loan.*.*", "loan.*.changed", "loan.*", "loan.opened"]
TYPES = [
    "loan.opened",
    "loan.closed",
    "loan.rate.changed",
    "loan.rate.fixed",
    "loan.rate.fixed.again",
    "loan",
    "loans.opened",
    "card.opened",
]
matched, narrow_types = defaultdict(list), []


def register(consumer, pattern):
    @consumer.on(pattern)
    def record(received):
        matched[received.type].append(pattern)


@narrow.on("loan.*")
def record_narrow(received):
    narrow_types.append(received.type)


async def main():
    for general, specific in zip(PATTERNS, reversed(PATTERNS), strict=True):
        register(general_first, general)
        register(specific_first, specific)
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for type_name in [*TYPES, "loan.last"]:
                app.put(connection, {}, type=type_name, topic="ledger", key="7")
        async with (
            app.running_consumer(general_first),
            app.running_consumer(specific_first),
            app.running_consumer(narrow),
            app.running_relay(),
        ):
            await eventually(lambda: len(matched["loan.last"]) == 2 and "loan.last" in narrow_types)
    for type_name in TYPES:
        print(f"{type_name}:", matched[type_name])
    print("only loan.*:", narrow_types[:-1])


asyncio.run(main())
