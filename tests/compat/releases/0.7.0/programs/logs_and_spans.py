"""The log's lines and levels, the warnings that the manual promises, and the spans.

docs/guides/deploy.md: "summarizes per-message events every ten seconds, except at level `debug`."
docs/guides/deploy.md: "Payloads are never logged."
docs/guides/console.md: "passwords in URLs, fields such as `token=` and bearer tokens are removed
before an error is stored"
docs/reference/events.md: "an `async def` observer never runs, and Postroom logs a warning."
docs/guides/application.md: "the setting `store` (the database's URL) in that file or the
environment is ignored, with a warning."
docs/reference/matching.md: "The other row's spelling gets a warning."
docs/reference/matching.md: "the consumer warns at the first, the tenth, the hundredth and so on."
docs/reference/spans.md: "`process TOPIC` | consumer | one attempt: decoding, inbox row, handler and
commit | the message's context"
docs/guides/tracing.md: "Spans contain no payloads or keys."

Expected output:

    logfmt: ['time', 'level', 'event']
    secrets in the log or the row: []
    at the level warning:
      dead-lettered/error/single
    at the level info:
      committed/info/summary
      consumer-started/info/single
      consumer-stopped/info/single
      dead-lettered/error/single
      relay-started/info/single
      sent/info/summary
      skipped/info/summary
    at the level debug:
      committed/debug/single
      committed/info/summary
      consumer-started/info/single
      consumer-stopped/info/single
      dead-lettered/error/single
      relay-started/info/single
      sent/debug/single
      sent/info/summary
      skipped/debug/single
      skipped/info/summary
    warns of an async observer: True
    of a plain application: False
    of an ignored store: True
    of # in a route: True
    warnings for versions: 0, for three default versions: 1
    for twelve ignored errors of a rule: 2
    process orders, CONSUMER, below put orders: sqlite process 1 done -
    process orders, CONSUMER, below put orders: sqlite process 1 failed LookupError
    put orders, PRODUCER, below None: postroom create - - -
    send orders, CLIENT, below put orders: sqlite send 1 sent -
    payloads or keys: False
"""

import asyncio
import json
import os
import sys
from dataclasses import dataclass

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from shell import drain, forked, logged, sql

from postroom import IgnoreStale, Message, Postroom, Route, Settings, events, message
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

routes = [{"name": "orders", "types": ["order"], "topic": "orders"}]
urls = {"store": "sqlite:///shop.db", "broker": "sqlite:///broker.db"}
app = Postroom(Settings.from_mapping(urls | {"routes": routes}))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, errors={LookupError: "dead", KeyError: "ignore"})


@billing.on("order", into=dict)
def bill(order):
    match order["fault"]:
        case "dead":
            raise LookupError("amqp://ada:pa55word@host token=t0ken Bearer b3arer0123456789")
        case "ignored":
            raise KeyError


def put(*faults):
    with begin() as connection:
        for fault in faults:
            app.put(connection, {"card": "4242-4242", "fault": fault}, type="order", key="key-42")


def log_of(variables):
    forked("python program.py put").check_returncode()
    result = forked(f"{variables} postroom --app program:app run --until-empty --json")
    json.loads(result.stdout)
    return result.stderr


def logs():
    forked("postroom --app program:app init").check_returncode()
    log = log_of("")
    print("logfmt:", [word.partition("=")[0] for word in log.splitlines()[0].split()[:3]])
    (stored,) = sql("shop.db", "select error from postroom_outbox where state = 'dead'")
    secrets = ["4242-4242", "pa55word", "t0ken", "b3arer"]
    print(
        "secrets in the log or the row:",
        [secret for secret in secrets if secret in log + stored.splitlines()[0]],
    )
    watched = {
        "consumer-started",
        "consumer-stopped",
        "relay-started",
        "committed",
        "dead-lettered",
        "skipped",
        "sent",
    }
    for level in ["warning", "info", "debug"]:
        log = log_of(f"POSTROOM_LOG__FORMAT=json POSTROOM_LOG__LEVEL={level}")
        lines = [json.loads(line) for line in log.splitlines() if line.startswith("{")]
        # A slow message gets a line of its own.
        kinds = {
            (line["event"], line["level"], "summary" if "count" in line else "single")
            for line in lines
            if line.get("event") in watched
            and not ("seconds" in line and "id" in line and level == "info")
        }
        print(f"at the level {level}:", *sorted(map("/".join, kinds)), sep="\n  ")


@message("stock", key="product", version="version")
@dataclass
class Stock:
    product: str
    version: int = 0


async def warnings():
    async def observer(_event):
        pass

    def count(function, *arguments, **options):
        with logged() as records:
            function(*arguments, **options)
        return len(records) > 0

    memory = Settings(store="memory:", broker="memory:")
    with logged() as records:
        async with Postroom(memory, observers=[observer]) as shop, shop.running_relay():
            pass
    print("warns of an async observer:", len(records) > 0)
    print("of a plain application:", count(Postroom.from_url, "sqlite:///other.db"))
    os.environ["POSTROOM_STORE"] = "sqlite:///ignored.db"
    print("of an ignored store:", count(Postroom.from_url, "sqlite:///other.db"))
    del os.environ["POSTROOM_STORE"]
    with logged() as records:
        Postroom(
            Settings(
                store="memory:", broker="memory:", routes=(Route(name="loans", types=["loan.#"]),)
            )
        )
    print("of # in a route:", len(records) > 0)

    observed = []

    def warned():
        number = sum(isinstance(event, events.Warned) for event in observed)
        observed.clear()
        return number

    async with Postroom(memory, observers=[]) as shop:
        options = {"begin": shop.store.begin, "observers": [observed.append]}
        stock = shop.consumer("stock", versions=IgnoreStale(), **options)
        stock.on(Stock)(lambda _stock: None)
        await deliver(stock, Stock("tea", 1), Stock("tea", 2))
        print("warnings for versions:", warned(), end=", ")
        await deliver(
            stock, *(Message(type="stock", payload=b'{"product": "rice"}') for _ in range(3))
        )
        print("for three default versions:", warned())

        rule = shop.consumer(
            "rule", ids=lambda _delivery: {}["id"], errors={KeyError: "ignore"}, **options
        )
        rule.on("order")(lambda _order: None)
        await deliver(rule, *(Message(type="order", payload=b"{}") for _ in range(12)))
        print("for twelve ignored errors of a rule:", warned())


async def spans():
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    async with app:
        put("", "dead")
        await drain(app)
    finished = exporter.get_finished_spans()
    names = {span.context.span_id: span.name for span in finished}
    shown = [
        "messaging.system",
        "messaging.operation.type",
        "postroom.attempt",
        "postroom.outcome",
        "error.type",
    ]
    lines = set()
    for span in finished:
        values = [str(span.attributes.get(name, "-")) for name in shown]
        parent = span.parent and names[span.parent.span_id]
        lines.add(f"{span.name}, {span.kind.name}, below {parent}: {' '.join(values)}")
    print(*sorted(lines), sep="\n")
    attributes = str([dict(span.attributes) for span in finished])
    print("payloads or keys:", "4242-4242" in attributes or "key-42" in attributes)


if __name__ == "__main__":
    if sys.argv[1:]:
        put("", "", "dead", "ignored")
    else:
        logs()
        asyncio.run(warnings())
        asyncio.run(spans())
