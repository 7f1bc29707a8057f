"""What `/ready`, `/live` and `/health` answer at startup, in an outage and with a dead letter.

docs/guides/deploy.md: "Startup order does not matter: a relay or consumer waits for an unreachable
broker or database, and is not ready meanwhile."
docs/guides/deploy.md: "Their JSON has the booleans `ready` and `live`, the string lists `reasons`
and `warnings`, and `parts`, which maps names such as `route default` to lists of reasons."
docs/guides/monitoring.md: "`healthy` | 200 | `reasons` is empty"
docs/guides/monitoring.md: "`degraded` | 200 | there is a problem, such as dead letters"
docs/guides/monitoring.md: "`unhealthy` | 503 | a database or broker cannot be used"

Expected output:

    broker down at startup: /ready 503 False, /live 200 True, /health 503 unhealthy
      reasons: /ready True, route default True, /health True
    broker up: /ready 200 True, /live 200 True, /health 200 healthy
      reasons: /ready False, route default False, /health False
    dead letter: /ready 200 True, /live 200 True, /health 200 degraded
      reasons: /ready False, route default False, /health True
"""

import asyncio

from shell import eventually, get

from postroom import Message, Postroom, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.operations import Monitor
from postroom.testing.delivering import deliver
from postroom.testing.scripted import ScriptedBroker

observed, broker = [], ScriptedBroker()
settings = Settings(store="sqlite:///shop.db", broker="memory:")
app = Postroom(settings, broker=broker, observers=[observed.append])
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"))


@billing.on("order", into=dict)
def bill(_order):
    pass


async def probe(url, moment, awaited_status, *, awaited_ready=True):
    def settled_answers():
        answers = [get(f"{url}/{path}") for path in ["health", "ready", "live"]]
        (_, health), (_, ready), _ = answers
        is_settled = health["status"] == awaited_status and ready["ready"] == awaited_ready
        return is_settled and answers

    answers = await eventually(lambda: asyncio.to_thread(settled_answers))
    (health_code, health), (ready_code, ready), (live_code, live) = answers
    print(
        f"{moment}: /ready {ready_code} {ready['ready']}, /live {live_code} {live['live']},",
        f"/health {health_code} {health['status']}",
    )
    print(
        f"  reasons: /ready {bool(ready['reasons'])},",
        f"route default {bool(ready['parts']['route default'])}, /health {bool(health['reasons'])}",
    )


async def main():
    async with app, Monitor(app).running("127.0.0.1:0") as url:
        await app.store.migrate()
        broker.down()
        async with app.running_relay(), app.running_consumer(billing):
            await eventually(lambda: any(isinstance(event, events.Paused) for event in observed))
            await probe(url, "broker down at startup", "unhealthy", awaited_ready=False)
            broker.up()
            await probe(url, "broker up", "healthy")
            await deliver(billing, Message(type="order", payload=b"not JSON"))
            await probe(url, "dead letter", "degraded")


asyncio.run(main())
