"""Each kind of mistake on the command line, its exit code, and the commands' filters and guards.

docs/reference/cli.md: "4 | no such message or consumer group"
docs/reference/cli.md: "5 | not confirmed; nothing changed"
docs/reference/cli.md: "3 | an unreachable, locked, read-only or unmigrated store or broker"
docs/reference/cli.md: "If a database or broker is down, `dead`, `held`, `audit`, `status` and the
changing commands warn, do the rest, and exit with 3; `find` and `show` only warn."
docs/reference/cli.md: "`dead` has only `--since`; `held`, `retry` and `discard` have neither."
docs/reference/cli.md: "If routes that this relay does not serve have unsent messages, it lists them
and exits with 1."
docs/reference/cli.md: "It exits with 1 unless all succeed."
docs/reference/cli.md: "These still work, hidden from the help."
docs/guides/archive.md: "Messages that the outbox already has are skipped, so you can repeat an
interrupted replay."
docs/guides/erase.md: "names each file of `prune --archive DIR` that has messages of the key, and
exits with 1 if there is such a file."
docs/guides/reconcile.md: "The command exits with 1 if a message is missing or nothing could be
compared"

Expected output:

    status --check --max-age 1ms: 1 health=degraded
    run --until-empty: 0 sent=6 handled=2 duplicates=0 failed=1 dead=2 stored=2
    pause nosuch: 4 (no output)
    resume nosuch: 4 (no output)
    pause --route nosuch: 2 (no output)
    pause --task nosuch: 2 (no output)
    trigger nosuch: 2 (no output)
    cancel nosuch: 4 (no output)
    dead show nosuch: 4 (no output)
    dead replay nosuch --yes: 4 (no output)
    dead discard --from nosuch --yes: 4 (no output)
    held list --from nosuch: 4 (no output)
    held release nosuch --yes: 4 (no output)
    retry nosuch --yes: 4 (no output)
    discard nosuch --yes: 4 (no output)
    replay nosuch --yes: 4 (no output)
    reprocess --from nosuch --since 1h --yes: 4 (no output)
    reconcile --from nosuch: 4 (no output)
    consume nosuch --until-empty: 2 (no output)
    pause: 2 (no output)
    pause billing --route orders: 2 (no output)
    dead list --route orders --from billing: 2 (no output)
    dead list --since yesterday-ish: 2 (no output)
    dead discard --yes: 2 (no output)
    reprocess --from billing --yes: 2 (no output)
    run --until-empty --workers 2: 2 (no output)
    dead discard --from billing: 5 (no output)
    held release: 5 (no output)
    retry: 5 (no output)
    discard --from billing: 5 (no output)
    replay --since 1h: 5 (no output)
    reprocess --from billing --since 1h: 5 (no output)
    erase --key customer-1: 5 (no output)
    audit: 0 count=0
    dead list --type refund: 0 messages=['dead2']
    dead list --key customer-3 --since '7 days ago': 0 messages=['dead1']
    dead list --since now: 0 messages=[]
    dead list --route orders: 0 messages=[]
    find --type refund --route orders --since 2020-01-01: 0 messages=['dead2', 'ok2']
    find --until 90min: 0 messages=[]
    find --route inbox:billing --state held: 0 messages=['held']
    find --route orders --limit 4: 0 messages=['waits', 'dead2', 'held', 'dead1']
      the next page: ['ok2', 'ok1']
    replay --since 3h --until 1h --dry-run: 0 count=0
    replay --since 3h --type order --limit 3 --dry-run: 0 action=replay count=3 dry_run=True
    replay --from billing --since 1h --dry-run: 0 action=replay count=2
    discard --from billing --dry-run: 0 action=discard count=2
    retry --key customer-1 --dry-run: 0 action=retry count=0
    held release --dry-run: 0 action=release count=2
    show dead1 --route inbox:billing: 0 state=dead attempts=1 payload=missing
      timeline: put sent
      first repair: replay_dead
    status: 0 health=degraded
      outbox: 0 0
    dead list --consumer program:unmigrated: 3 count=2
    held list --consumer program:unmigrated: 3
    audit --consumer program:unmigrated: 3
    retry --consumer program:unmigrated --dry-run: 3 count=1
    status billing program:unmigrated: 3 health=unhealthy
    find program:billing program:unmigrated --key customer-1: 0 count=2
    show ok1 program:billing program:unmigrated: 0 id=ok1
    pause billing: 0 action=pause changed=True
    pause --route orders --reason moving: 0 changed=True
      reason: moving
    replay ok1 --yes: 0 count=1
    relay --until-empty: 1 sent=0
    resume --route orders: 0 action=resume changed=True operator_pause=None
    resume --route orders: 0 changed=False
    resume billing: 0 changed=True
    relay --until-empty --config other.toml: 1 sent=0 unserved={'orders': 1}
    relay --once: 0 sent=1 retried=0 dead=0
    consume --until-empty: 0 handled=0 stored=2
    dead replay dead1 --canary 1 --timeout 1s --yes: 1 succeeded=0 stopped=not_running
    audit --limit 2: 0 count=2
    prune --sent-older-than 1ms --archive old --dry-run: 0 sent=8 inbox=0 dry_run=True
      files: 0
    prune --sent-older-than 1ms --archive old: 0 sent=8 inbox=0
      modes: {'0o600'}
    reconcile: 1 sent=0 missing=0
    replay --archive old --since 1h --type refund --yes: 0 count=2
    replay --archive old --since 1h --dry-run: 0 count=4
    erase --key customer-1 --archive old --yes: 1 complete=False
    erase --key customer-9 --archive old --yes: 0 complete=True count=0
    erase --key customer-4 --unsent discard --dry-run: 0 dry_run=True unsent=1
      still there: [6]
"""

import json
import os
import sys
from pathlib import Path

from shell import forked, sql

from postroom import Backoff, Consumer, Postroom, RetryPolicy, Route, Settings
from postroom.connections import sqlite3_transactions

routes = (Route(name="orders", types=["order", "refund"]),)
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
# Nobody creates this consumer's tables.
ledger = Postroom(Settings(store="sqlite:///ledger.db"))
unmigrated = Consumer("ledger", begin=sqlite3_transactions("ledger.db"), store=ledger.store)
unmigrated.on("entry")(lambda _entry: None)


@billing.on("order", "refund", into=str)
def bill(fault):
    if fault == "missing":
        raise LookupError("no such order")
    if fault == "down":
        raise OSError("the printer is down")


def put_orders():
    with begin() as connection:
        for message_id, kind, key, fault in [
            ("ok1", "order", "customer-1", ""),
            ("ok2", "refund", "customer-2", ""),
            ("dead1", "order", "customer-3", "missing"),
            ("held", "order", "customer-3", ""),
            ("dead2", "refund", "customer-4", "missing"),
            ("waits", "order", "customer-5", "down"),
        ]:
            app.put(connection, fault, type=kind, id=message_id, key=key)


def postroom(line, *names, variables=""):
    """Print the exit code and these keys of the result; of messages, only the ids."""
    result = forked(f"{variables} postroom {line} --json")
    document = json.loads(result.stdout or "{}")
    values = [
        f"{name}={[one['id'] for one in value] if name == 'messages' else value}"
        for name in names
        for value in [document.get(name, ())]
    ]
    print(f"{line}: {result.returncode}", *values, *["(no output)"] * (not result.stdout))
    return document


def unknown_names():
    for line in [
        "pause nosuch",
        "resume nosuch",
        "pause --route nosuch",
        "pause --task nosuch",
        "trigger nosuch",
        "cancel nosuch",
        "dead show nosuch",
        "dead replay nosuch --yes",
        "dead discard --from nosuch --yes",
        "held list --from nosuch",
        "held release nosuch --yes",
        "retry nosuch --yes",
        "discard nosuch --yes",
        "replay nosuch --yes",
        "reprocess --from nosuch --since 1h --yes",
        "reconcile --from nosuch",
        "consume nosuch --until-empty",
    ]:
        postroom(line)


def invalid_options():
    for line in [
        "pause",
        "pause billing --route orders",
        "dead list --route orders --from billing",
        "dead list --since yesterday-ish",
        "dead discard --yes",
        "reprocess --from billing --yes",
        "run --until-empty --workers 2",
    ]:
        postroom(line)


def not_confirmed():
    for line in [
        "dead discard --from billing",
        "held release",
        "retry",
        "discard --from billing",
        "replay --since 1h",
        "reprocess --from billing --since 1h",
        "erase --key customer-1",
    ]:
        postroom(line)
    postroom("audit", "count")


def filters():
    postroom("dead list --type refund", "messages")
    postroom("dead list --key customer-3 --since '7 days ago'", "messages")
    postroom("dead list --since now", "messages")
    postroom("dead list --route orders", "messages")
    postroom("find --type refund --route orders --since 2020-01-01", "messages")
    postroom("find --until 90min", "messages")
    postroom("find --route inbox:billing --state held", "messages")
    page = postroom("find --route orders --limit 4", "messages")
    rest = forked(f"postroom find --route orders --cursor {page['next_cursor']} --json")
    print("  the next page:", [one["id"] for one in json.loads(rest.stdout)["messages"]])
    postroom("replay --since 3h --until 1h --dry-run", "count")
    postroom("replay --since 3h --type order --limit 3 --dry-run", "action", "count", "dry_run")
    postroom("replay --from billing --since 1h --dry-run", "action", "count")
    postroom("discard --from billing --dry-run", "action", "count")
    postroom("retry --key customer-1 --dry-run", "action", "count")
    postroom("held release --dry-run", "action", "count")
    shown = postroom("show dead1 --route inbox:billing", "state", "attempts", "payload")
    print("  timeline:", *sorted({step["kind"] for step in shown["timeline"]} & {"put", "sent"}))
    print("  first repair:", shown["waits"][0]["repairs"][0]["action"])
    status = postroom("status", "health")
    print("  outbox:", *(status["outbox"][name] for name in ["unsent", "dead"]))


def a_database_is_down():
    other = "--consumer program:unmigrated"
    postroom(f"dead list {other}", "count")
    postroom(f"held list {other}")
    postroom(f"audit {other}")
    postroom(f"retry {other} --dry-run", "count")
    postroom("status billing program:unmigrated", "health")
    postroom("find program:billing program:unmigrated --key customer-1", "count")
    postroom("show ok1 program:billing program:unmigrated", "id")


def pauses():
    postroom("pause billing", "action", "changed")
    pause = postroom("pause --route orders --reason moving", "changed")["operator_pause"]
    print("  reason:", pause["reason"])
    postroom("replay ok1 --yes", "count")
    postroom("relay --until-empty", "sent")
    postroom("resume --route orders", "action", "changed", "operator_pause")
    postroom("resume --route orders", "changed")
    postroom("resume billing", "changed")
    # This relay knows only the default route.
    Path("other.toml").write_text('store = "sqlite:///shop.db"\nbroker = "sqlite:///broker.db"')
    postroom("relay --until-empty --config other.toml", "sent", "unserved")
    postroom("relay --once", "sent", "retried", "dead")
    postroom("consume --until-empty", "handled", "stored")
    postroom("dead replay dead1 --canary 1 --timeout 1s --yes", "succeeded", "stopped")
    postroom("audit --limit 2", "count")


def archives():
    postroom("prune --sent-older-than 1ms --archive old --dry-run", "sent", "inbox", "dry_run")
    print("  files:", len(list(Path().glob("old/*.gz"))))
    postroom("prune --sent-older-than 1ms --archive old", "sent", "inbox")
    print("  modes:", {oct(path.stat().st_mode & 0o777) for path in Path().glob("old/*.gz")})
    postroom("reconcile", "sent", "missing")
    postroom("replay --archive old --since 1h --type refund --yes", "count")
    postroom("replay --archive old --since 1h --dry-run", "count")
    postroom("erase --key customer-1 --archive old --yes", "complete")
    postroom("erase --key customer-9 --archive old --yes", "complete", "count")
    postroom("erase --key customer-4 --unsent discard --dry-run", "dry_run", "unsent")
    print("  still there:", sql("shop.db", "select count(*) from postroom_outbox"))


def main():
    os.environ["POSTROOM_APP"] = "program:app"
    forked("postroom init").check_returncode()
    forked("python program.py put").check_returncode()
    postroom("status --check --max-age 1ms", "health")
    postroom("run --until-empty", "sent", "handled", "duplicates", "failed", "dead", "stored")
    for part in [unknown_names, invalid_options, not_confirmed, filters, a_database_is_down]:
        part()
    pauses()
    archives()


if __name__ == "__main__":
    put_orders() if sys.argv[1:] else main()
