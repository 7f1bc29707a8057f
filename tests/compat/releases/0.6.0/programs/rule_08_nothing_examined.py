"""`reconcile` and `rehearse` fail if they have examined nothing, and an archive names other files.

docs/explain/guarantees.md: "`reconcile` and `rehearse` report it, and a command that reads an
archive names the files that it leaves out."
docs/guides/reconcile.md: "The command exits with 1 if a message is missing or nothing could be
compared"
docs/guides/evolving-messages.md: "The command fails if it finds nothing to decode, unless you pass
`--sample 0`."

Expected output:

    reconcile: exit code 1
    rehearse: exit code 1
    archived messages to replay: 1
    not_read names the other file: True
"""

import asyncio
from datetime import timedelta
from pathlib import Path

from shell import postroom

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")


@app.consumer("billing", begin=begin).on("order.placed")
def bill(_order):
    pass


async def main():
    async with app:
        await app.store.migrate()
        for command in ["reconcile", "rehearse"]:
            result = postroom("--app", "program:app", command, check=False)
            print(f"{command}: exit code", result.returncode)

        with begin() as connection:
            app.put(connection, {}, type="order.placed", id="o-1")
        await app.relay().step()
        operations = Operations(app)
        await operations.prune(sent_older_than=timedelta(0), archive="archive").apply(actor="ops")
        await asyncio.to_thread(Path("archive/older.zip").write_bytes, b"PK")
        preview = await operations.replay_sent(Selection(ids=["o-1"]), archive="archive").preview()
    notices = [notice.message for notice in preview.warnings if notice.code == "not_read"]
    print("archived messages to replay:", preview.count)
    print("not_read names the other file:", "older.zip" in " ".join(notices))


if __name__ == "__main__":
    asyncio.run(main())
