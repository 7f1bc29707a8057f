"""Commands on two services that share a broker, one with a database of its own.

docs/reference/cli.md: "`dead`, `held`, `audit` and the changing commands take the repeatable
`--consumer MODULE:CONSUMER`, and audit changes in that consumer's database."
docs/reference/cli.md: "`--consumer` also adds that consumer's broker but is no filter"
docs/reference/cli.md: "duplicates of a broker's dead letters (`mode="broker"`) still take effect."
docs/reference/cli.md: "Without that flag, a consumer also keeps its ids if its recorded retention
exceeds both `--inbox-older-than` and `retention.inbox`."
docs/reference/cli.md: "`--ignore` omits a type or pattern."
docs/reference/cli.md: "secrets in URLs become `***`."
docs/reference/cli.md: "`--type` also takes a task's name"
docs/reference/cli.md: "`--limit` (100) only to the list."
docs/reference/erasure.md: "A message that a group has not finished, or whose topic has no group
yet, is deleted only with `--unsent discard`; otherwise the exit code is 1."
docs/guides/archive.md: "a consumer's own database gets `consumer-NAME`."
docs/guides/running-work.md: "The progress text is stored as it is, up to 200 characters"
docs/guides/running-work.md: "While an attempt is too long, `/ready` returns 503, `status --check`
fails"
docs/reference/cli.md: "A running message is left out: `cancel` it."

Expected output:

    run: handled=2 dead=6
    dead list: 0 total=4
    dead list --consumer program:billing: 0 total=4
    dead list --from mail: 0 total=2
    dead list --type ship: 0 total=1
    dead discard --type refund --yes: 0 count=1
    dead discard --consumer program:billing --yes: 2
    show bad1 program:mail program:billing: 0
      [('billing', 'dead'), ('mail', 'dead')]
    dead discard --from billing --consumer program:billing bad1 --yes: 0 count=1
    dead discard --from mail bad1 --yes: 0 count=1
      audited: ['discard', 'discard'] ['discard']
    replay ok bad1 --consumer program:billing --dry-run: 0 count=2
      would run, would drop: (1, 1) (0, 2)
    replay bad1 --yes: 0 count=1
    run: handled=1
    dead replay --from mail --yes: 0 count=1
    run: handled=1
    dead list --type order --consumer program:billing: 0 total=1
    relay --until-empty: 0 sent=4
    erase --key key-unheard --yes: 1 complete=False
    erase --key key-unheard --unsent discard --yes: 0 complete=True
    reconcile program:mail program:billing: 0 missing=0
    reconcile program:mail program:billing --include-in-flight --key key-lost1: 1 missing=2
    reconcile program:mail program:billing --from billing --limit 1: 1 missing=3
      listed: 1
    reconcile program:mail program:billing --from billing --repair: 5
    reconcile program:mail program:billing --from billing --repair --limit 1 --yes: 0 repaired=3
      audited: ['discard', 'repair']
    run: handled=3
    reconcile program:mail program:billing: 1 missing=3
    rehearse strict:mail: 1
      {'undecodable'}
    rehearse strict:mail --ignore 'ord*': 0 failures=0
    prune --consumer program:billing --sent-older-than 1ms --archive old: 0 inbox=0
      ['old', 'old/consumer-billing']
    ids left by default: 0 [False, True]
    ids left --allow-duplicates: 0 [False, False]
    --print alerts: 0 True
    --print dashboard: 0 True
    --name: True
    a password is shown: False 2
    running: running 1 200
      too long: True
      discard: 0
      erase: InvalidOperation
      cancel: cancelled
      True True
"""

import asyncio
import json
import os
import sys
from datetime import timedelta
from pathlib import Path

from shell import DEADLINE, eventually, forked, sql

from postroom import Consumer, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.errors import OperationError
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
dead_at_once = {LookupError: "dead"}
mail = app.consumer("mail", begin=begin, mode="broker", errors=dead_at_once)
tasks = app.consumer("tasks", begin=begin, broker=None, errors=dead_at_once)
ledger = Postroom(Settings(store="sqlite:///ledger.db", broker="sqlite:///broker.db"))
billing = Consumer(
    "billing",
    begin=sqlite3_transactions("ledger.db"),
    store=ledger.store,
    mode="store-first",
    keep_handled=True,
    retention="90d",
    errors=dead_at_once,
)
HANG = timedelta(seconds=DEADLINE)
BOTH = "program:mail program:billing"
OWN = "--consumer program:billing"


@mail.on("order")
@billing.on("order")
def handle(order):
    if order.id.startswith("bad") and not Path("repaired").exists():
        raise LookupError("no address")


@app.task
def ship(order_id: int):
    raise LookupError(order_id)


@app.task
def refund(order_id: int):
    raise LookupError(order_id)


def put(*message_ids):
    with begin() as connection:
        for message_id in message_ids:
            if message_id == "tasks":
                ship.defer(connection, 1)
                refund.defer(connection, 1)
            else:
                kind = "unheard" if message_id == "unheard" else "order"
                app.put(connection, {}, type=kind, id=message_id, key=f"key-{message_id}")


def postroom(line, *names):
    result = forked(f"postroom {line} --json")
    document = json.loads(result.stdout or "{}")
    print(f"{line}: {result.returncode}", *(f"{name}={document.get(name)}" for name in names))
    return document


def run(*names):
    result = forked(f"postroom run {BOTH} program:tasks --until-empty --json")
    print("run:", *(f"{name}={json.loads(result.stdout)[name]}" for name in names))


def audited(path):
    return sql(path, "select action from postroom_audit order by 1")


def dead_letters():
    forked("python program.py ok bad1 bad2 tasks").check_returncode()
    run("handled", "dead")
    postroom("dead list", "total")
    postroom(f"dead list {OWN}", "total")
    postroom("dead list --from mail", "total")
    postroom("dead list --type ship", "total")
    postroom("dead discard --type refund --yes", "count")
    postroom(f"dead discard {OWN} --yes")
    shown = postroom(f"show bad1 {BOTH}")
    print(" ", sorted((one["consumer"], one["state"]) for one in shown["consumers"]))
    postroom(f"dead discard --from billing {OWN} bad1 --yes", "count")
    postroom("dead discard --from mail bad1 --yes", "count")
    print("  audited:", audited("shop.db"), audited("ledger.db"))
    Path("repaired").touch()
    preview = postroom(f"replay ok bad1 {OWN} --dry-run", "count")
    forecasts = {one["consumer"]: (one["run"], one["duplicate"]) for one in preview["consumers"]}
    print("  would run, would drop:", forecasts["mail"], forecasts["billing"])
    postroom("replay bad1 --yes", "count")
    run("handled")
    postroom("dead replay --from mail --yes", "count")
    run("handled")
    postroom(f"dead list --type order {OWN}", "total")


def lost_messages():
    forked("python program.py lost1 lost2 lost3 unheard").check_returncode()
    postroom("relay --until-empty", "sent")
    postroom("erase --key key-unheard --yes", "complete")
    postroom("erase --key key-unheard --unsent discard --yes", "complete")
    postroom(f"reconcile {BOTH}", "missing")
    postroom(f"reconcile {BOTH} --include-in-flight --key key-lost1", "missing")
    for path in Path().glob("broker.db*"):
        path.unlink()
    found = postroom(f"reconcile {BOTH} --from billing --limit 1", "missing")
    print("  listed:", len(found["messages"]))
    postroom(f"reconcile {BOTH} --from billing --repair")
    postroom(f"reconcile {BOTH} --from billing --repair --limit 1 --yes", "repaired")
    print("  audited:", audited("ledger.db"))
    run("handled")
    postroom(f"reconcile {BOTH}", "missing")


def rehearsals():
    Path("strict.py").write_text(
        "from postroom import Consumer\n"
        "from program import app, begin\n"
        "mail = Consumer('mail', begin=begin, store=app.store)\n"
        "mail.on('order', into=int)(lambda _number: None)\n"
    )
    print(" ", {one["result"] for one in postroom("rehearse strict:mail")["types"]})
    postroom("rehearse strict:mail --ignore 'ord*'", "failures")


def pruning():
    postroom(f"prune {OWN} --sent-older-than 1ms --archive old", "inbox")
    print(" ", sorted(str(path.parent) for path in Path("old").rglob("*.gz")))
    Path("short.toml").write_text('store = "sqlite:///shop.db"\n[retention]\nsent = "1ms"')
    for flag in ["", "--allow-duplicates"]:
        result = forked(
            f"postroom prune --config short.toml {OWN} --inbox-older-than 2ms {flag} --json"
        )
        left = [
            sql(path, "select count(*) from postroom_inbox") for path in ["shop.db", "ledger.db"]
        ]
        print(
            f"ids left {flag or 'by default'}:", result.returncode, [count > 0 for (count,) in left]
        )


def output():
    for kind, start in [("alerts", "PostroomDeadLetters"), ("dashboard", '"panels"')]:
        result = forked(f"postroom monitor --print {kind}")
        print(f"--print {kind}:", result.returncode, start in result.stdout)
    result = forked("postroom relay --once --name west --json")
    print("--name:", json.loads(result.stdout)["relay"].startswith("west"))
    Path("secret.toml").write_text('store = "nosuch://ada:pa55word@shop/orders"')
    result = forked("postroom status --config secret.toml")
    print("a password is shown:", "pa55word" in result.stdout + result.stderr, result.returncode)


async def long_attempt():
    settings = {"store": "memory:", "health": {"max_queue_age": "1s"}}
    shop = Postroom(Settings.from_mapping(settings), observers=[])
    exports = shop.consumer("tasks", begin=shop.store.begin, broker=None, poll="20ms")

    @shop.task(transaction=False, key="customer")
    async def export(context, customer: str):  # noqa: ARG001 - it is the key
        context.report_progress("x" * 300)
        await asyncio.Event().wait()

    async with shop, shop.running_consumer(exports):
        operations = Operations(shop)
        with shop.store.begin() as transaction:
            export.defer(transaction, "customer-42")

        async def attempts():
            return (await operations.status()).attempts

        (attempt,) = await eventually(attempts)
        timeline = await operations.timeline(attempt.message_id)
        print("running:", timeline.consumers[0].state, attempt.attempt, len(attempt.progress))
        status = await operations.status()
        print("  too long:", "handler_slow" in {finding.code for finding in status.findings})
        for title, change in {
            "discard": operations.discard_waiting(Selection(consumer="tasks")),
            "erase": operations.erase("customer-42", unsent="discard"),
        }.items():
            try:
                print(f"  {title}:", (await change.apply(actor="ada")).count)
            except OperationError as error:
                print(f"  {title}:", type(error).__name__)
        result = await operations.cancel(attempt.message_id, actor="ada", timeout=HANG)
        print("  cancel:", result.outcome)

        async def dead():
            return (await operations.dead_letters()).messages

        print(" ", "cancelled by ada" in (await eventually(dead))[0].error, end=" ")
        preview = await operations.replay_dead(Selection(consumer="tasks")).preview()
        print("was_cancelled" in {notice.code for notice in preview.warnings})


def main():
    os.environ["POSTROOM_APP"] = "program:app"
    forked("postroom init").check_returncode()
    forked("postroom --app program:ledger init").check_returncode()
    for part in [dead_letters, lost_messages, rehearsals, pruning, output]:
        part()
    asyncio.run(long_attempt())


if __name__ == "__main__":
    put(*sys.argv[1:]) if sys.argv[1:] else main()
