"""Settings, URLs and other systems' messages work, or get an error that names the cause.

docs/explain/guarantees.md: "Input in common formats either works or gets an error that names the
cause."
docs/reference/settings.md: "numbers with the units `us`, `ms`, `s`, `m`, `h`, `d` or `w`, which may
be spelled out (`1h30m`, `1h 30m`, `90min`, `7 days`), or ISO 8601 (`PT15S`)"
docs/reference/settings.md: "`kB`, `MB` and `GB` are powers of 1000"
docs/reference/formats.md: "UTF-8; UTF-8, UTF-16 and UTF-32 with a byte order mark"
docs/guides/evolving-messages.md: "The dead letter's reason names the invalid field."

Expected output:

    durations: [5400.0, 5400.0, 5400.0, 604800.0, 15.0]
    sizes: [1048576, 1048576, 1048576, 1500000]
    refused, and named: graze
    refused, and named: grace
    refused, and named: busy_timout
    refused, and named: pigeon
    read: ['bom', 'utf-16', 'gzip', 'plain text']
    the dead letter names the field: True
"""

import asyncio
import gzip
from dataclasses import dataclass

from postroom import Message, Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.errors import SettingsError
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite+pysqlite:///shop.db", broker="memory:"))
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"))
read = []


@dataclass
class Order:
    remark: str


@billing.on("order", into=Order)
def bill(order):
    read.append(order.remark)


def limit_of(size):
    return Settings.from_mapping({"limits": {"max_payload_bytes": size}}).limits.max_payload_bytes


async def main():
    durations = ["1h30m", "1h 30m", "90min", "7 days", "PT15S"]
    graces = [Settings.from_mapping({"grace": text}).grace for text in durations]
    print("durations:", [grace.total_seconds() for grace in graces])
    print("sizes:", [limit_of(size) for size in [1048576, "1MiB", "1Mi", "1.5 MB"]])
    for cause, document in {
        "graze": {"graze": "5s"},
        "grace": {"grace": "soon"},
        "busy_timout": {"store": "sqlite:///shop.db?busy_timout=2s"},
        "pigeon": {"store": "pigeon:///shop.db"},
    }.items():
        try:
            async with Postroom(Settings.from_mapping(document)):
                print("accepted:", cause)
        except SettingsError as error:
            print("refused, and named:" if cause in str(error) else "refused:", cause)

    compressed = gzip.compress(b'{"remark": "gzip"}')
    async with app:
        await app.store.migrate()
        await deliver(
            billing,
            Message(type="order", payload='{"remark": "bom"}'.encode("utf-8-sig")),
            Message(type="order", payload='{"remark": "utf-16"}'.encode("utf-16")),
            Message(type="order", payload=compressed, headers={"content-encoding": "gzip"}),
            Message(type="order", payload=b'{"remark": "plain text"}', content_type="text/plain"),
            Message(type="order", payload=b'{"remark": []}'),
        )
        [dead] = await app.store.find(Query(states=[State.DEAD]), limit=10)
    print("read:", read)
    print("the dead letter names the field:", "remark" in dead.error)


asyncio.run(main())
