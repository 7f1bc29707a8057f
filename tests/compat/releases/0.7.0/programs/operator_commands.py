"""An operator's day on the command line: what each command changes, and its exit code.

docs/reference/cli.md: "`--yes` confirms, and is required without a terminal; `--dry-run` only
counts."
docs/reference/cli.md: "5 | not confirmed; nothing changed"
docs/reference/cli.md: "`--json` prints one document, or nothing on failure."
docs/reference/cli.md: "If no message has the id exactly as given, surrounding spaces, quotes and a
UUID's case are ignored."
docs/reference/cli.md: "`held release [ID...]` unblocks parked keys; the messages that blocked them
stay dead, to replay or discard."
docs/reference/cli.md: "Retries waiting messages now, with reset attempts"
docs/reference/cli.md: "If a pause leaves messages, `--until-empty` exits with 1 and lists the pause
under `paused`."
docs/reference/cli.md: "Pruning the ids of messages that can still be replayed needs
`--allow-duplicates`."
docs/reference/cli.md: "The cause is the error's first line without its variable parts, so `no order
41` and `no order 42` are one group."
docs/guides/erase.md: "`--unsent keep` | The messages are delivered, including those that waited
behind an erased dead message. The exit code is 1"
docs/reference/cli.md: "`--limit N`, oldest first: by default 100 for lists, and all for changes."

Expected output:

    status: 3 (no output)
    init: 0
    init: 0 migrations=[]
    run missing:consumer: 2 (no output)
    status --max-age soon: 2 (no output)
    show unknown: 4 (no output)
    dead list --from nobody: 4 (no output)
    replay --yes: 2 (no output)
    discard --limit 5 --yes: 2 (no output)
    rehearse: 1
    rehearse --sample 0: 0
    run: 0 sent=7 failed=1 dead=3 stored=3 waiting=3 bills: 0a/1/-
    status --check: 1 health=degraded
    doctor: 1
    find --route default --limit 3: 0
      ['s3', 's2', 's1']
    find --state dead --state waiting: 0
      ['d1', 'd2', 'd3', 'w1']
    dead groups: 0 total=1
      [3]
    show 0a: handled []
    show d1: dead ['dead']
    show h1: waiting ['behind']
    show w1: waiting ['retry']
    show s1: ['scheduled']
    show s3: 0 payload_hidden=True
      the payload is shown: False
    dead replay d1: 5 (no output)
    dead replay --from billing --dry-run: 0 action=replay count=3 dry_run=True
      forecast: 3 0 0
    dead discard --from billing --key 43 --yes: 0 action=discard count=1
    held release d2 --yes: 0 count=1
    dead replay d1 --yes: 0 count=1
    retry --yes: 0 count=1
    run: 0 sent=0 failed=0 dead=0 stored=0 waiting=3 bills: d1/1/- h1/1/- h2/1/- w1/1/-
    dead list: 0
      ['d2']
    discard s1 --yes: 0 count=1
    cancel 019421bc-aa7b-7000-8000-00000000000a: 1 outcome=not_running
    replay --since 1h --key 43 --yes: 0 count=1
    reprocess --from billing --since 1h --key 40 --yes: 0 count=1
    pause billing --reason stocktaking: 0 changed=True
    pause billing: 0 changed=False
    run: 1 sent=1 failed=0 dead=0 stored=1 waiting=2 bills: none
      paused: True
    resume billing: 0 changed=True
    run: 0 sent=0 failed=0 dead=0 stored=0 waiting=2 bills: 0a/1/1
    reconcile: 0 missing=0
    erase --key customer-46 --yes: 2 (no output)
    erase --key customer-46 --unsent keep --yes: 1 complete=False
    erase --key customer-46 --unsent discard --yes: 0 complete=True
    prune: 0 sent=0 inbox=0
    prune --inbox-older-than 1ms: 2 (no output)
    prune --sent-older-than 1ms --dry-run: 0 sent=12 inbox=0
    prune --inbox-older-than 1ms --force: 0 sent=0 inbox=6
    replay --since 1h --yes: 2 (no output)
    audit: prune erase resume pause reprocess replay discard retry replay release discard
    consume bulk --until-empty: 0 dead=105
    find: 0 count=50
    dead list --from bulk: 0 count=100 total=105
    dead groups --from bulk: 0 count=20 total=25
    dead discard --from bulk --limit 2 --yes: 0 count=2
    dead discard --from bulk --yes: 0 count=103
"""

import json
import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from shell import forked, sql

from postroom import Backoff, Postroom, RetryPolicy, Route, Settings
from postroom.connections import sqlite3_transactions

UUID = "019421bc-aa7b-7000-8000-00000000000a"
routes = (Route(name="bulk", types=["bulk"], consumers=["bulk"]),)
app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db", routes=routes))
begin = sqlite3_transactions("shop.db")
billing = app.consumer(
    "billing",
    begin=begin,
    mode="store-first",
    keep_handled=True,
    on_dead="park",
    errors={LookupError: "dead"},
    retry=RetryPolicy(backoff=Backoff(initial="1h", maximum="1h")),
)
bulk = app.consumer("bulk", begin=begin, broker=None, errors={LookupError: "dead"})


@billing.on("order", into=str)
def bill(fault, context):
    message = context.message
    if fault == "missing" and not Path("repaired").exists():
        raise LookupError(f"no order {message.key}")
    if fault == "down" and not Path("repaired").exists():
        raise OSError("the printer is down")
    rerun = message.headers.get("postroom-reprocess", "-")
    line = f"{message.id[-2:]}/{context.attempt}/{rerun}"
    context.connection.execute("insert into bills values (?)", [line])


@bulk.on("bulk", into=int)
def refuse(number):
    raise LookupError("cause " + "abcdefghijklmnopqrstuvwxy"[number % 25] * 3 + "s")


def put_orders():
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    with begin() as connection:
        for message_id, key, fault in [
            (UUID, "40", ""),
            ("d1", "41", "missing"),
            ("h1", "41", ""),
            ("d2", "42", "missing"),
            ("h2", "42", ""),
            ("d3", "43", "missing"),
            ("w1", "44", "down"),
        ]:
            app.put(connection, fault, type="order", id=message_id, key=key)
        for message_id, key in [("s1", "45"), ("s2", "customer-46")]:
            app.put(connection, "", type="order", id=message_id, key=key, deliver_at=tomorrow)
        secret = {"postroom-sensitive": "true"}
        app.put(connection, "s3cret", type="order", id="s3", headers=secret, deliver_at=tomorrow)


def put_bulk():
    with begin() as connection:
        app.put(connection, *range(105), type="bulk")


def postroom(line, *names):
    """Print the exit code and these keys of the result, and return the result."""
    result = forked(f"postroom {line} --json")
    document = json.loads(result.stdout or "{}")
    values = [f"{name}={document[name]}" for name in names]
    print(f"{line}: {result.returncode}", *values, *["(no output)"] * (not result.stdout))
    return document


def run():
    result = forked("postroom run billing --until-empty --json")
    totals = json.loads(result.stdout)
    bills = sorted(sql("shop.db", "select line from bills"))
    sql("shop.db", "delete from bills")
    counts = [f"{name}={totals[name]}" for name in ["sent", "failed", "dead", "stored", "waiting"]]
    print(f"run: {result.returncode}", *counts, "bills:", *bills or ["none"])
    return totals


def ids(document):
    return [found["id"][-2:] for found in document["messages"]]


def errors():
    postroom("status")
    postroom("init")
    postroom("init", "migrations")
    postroom("run missing:consumer")
    postroom("status --max-age soon")
    postroom("show unknown")
    postroom("dead list --from nobody")
    postroom("replay --yes")
    postroom("discard --limit 5 --yes")
    postroom("rehearse")
    postroom("rehearse --sample 0")


def inspecting():
    postroom("status --check", "health")
    postroom("doctor")
    print(" ", ids(postroom("find --route default --limit 3")))
    print(" ", sorted(ids(postroom("find --state dead --state waiting"))))
    print(" ", [group["count"] for group in postroom("dead groups", "total")["groups"]])
    for message_id in [f"""' "{UUID.upper()}" '""", "d1", "h1", "w1", "s1"]:
        shown = json.loads(forked(f"postroom show {message_id} --json").stdout)
        states = [one["state"] for one in shown["consumers"] if one["consumer"] == "billing"]
        print(f"show {shown['id'][-2:]}:", *states, [wait["code"] for wait in shown["waits"][:1]])
    hidden = postroom("show s3", "payload_hidden")
    print(
        "  the payload is shown:",
        "s3cret" in json.dumps(hidden) + forked("postroom show s3").stdout,
    )


def repairing():
    postroom("dead replay d1")
    preview = postroom("dead replay --from billing --dry-run", "action", "count", "dry_run")
    (forecast,) = preview["consumers"]
    print("  forecast:", *(forecast[name] for name in ["run", "duplicate", "unknown"]))
    postroom("dead discard --from billing --key 43 --yes", "action", "count")
    postroom("held release d2 --yes", "count")
    Path("repaired").touch()
    postroom("dead replay d1 --yes", "count")
    postroom("retry --yes", "count")
    run()
    print(" ", ids(postroom("dead list")))
    postroom("discard s1 --yes", "count")
    postroom(f"cancel {UUID}", "outcome")
    postroom("replay --since 1h --key 43 --yes", "count")
    postroom("reprocess --from billing --since 1h --key 40 --yes", "count")
    postroom("pause billing --reason stocktaking", "changed")
    postroom("pause billing", "changed")
    print("  paused:", bool(run()["paused"]))
    postroom("resume billing", "changed")
    run()
    postroom("reconcile", "missing")


def removing():
    postroom("erase --key customer-46 --yes")
    postroom("erase --key customer-46 --unsent keep --yes", "complete")
    postroom("erase --key customer-46 --unsent discard --yes", "complete")
    postroom("prune", "sent", "inbox")
    postroom("prune --inbox-older-than 1ms")
    postroom("prune --sent-older-than 1ms --dry-run", "sent", "inbox")
    postroom("prune --inbox-older-than 1ms --force", "sent", "inbox")
    postroom("replay --since 1h --yes")
    records = json.loads(forked("postroom audit --json").stdout)["records"]
    print("audit:", *(record["action"] for record in records))


def limits():
    forked("python program.py bulk").check_returncode()
    postroom("consume bulk --until-empty", "dead")
    postroom("find", "count")
    postroom("dead list --from bulk", "count", "total")
    postroom("dead groups --from bulk", "count", "total")
    postroom("dead discard --from bulk --limit 2 --yes", "count")
    postroom("dead discard --from bulk --yes", "count")


def main():
    os.environ["POSTROOM_APP"] = "program:app"
    errors()
    sql("shop.db", "create table bills (line)")
    forked("python program.py orders").check_returncode()
    run()
    inspecting()
    repairing()
    removing()
    limits()


if __name__ == "__main__":
    {"": main, "orders": put_orders, "bulk": put_bulk}["".join(sys.argv[1:])]()
