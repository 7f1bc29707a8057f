"""A Flask application with a factory, which also sends Celery tasks through its outbox.

docs/guides/flask.md: "Each message has its own application context, and `db.session` commits when
the handler returns, except with `transaction=False`."
docs/reference/integrations.md: "If you call the factory twice, each application gets only what its
own call of the factory declared."
docs/guides/celery.md: "`countdown`, `eta` | The task waits in the database, and you can pass its
message id to `app.cancel` or `app.move`. `request.eta` is `None`."
docs/guides/celery.md: "`task_id` | By default the message id. If you choose a task id, the message
id differs from it."
docs/guides/celery.md: "Chains, groups, chords, maps | Refused; send one task that starts them."
docs/guides/celery.md: "Wrong or unserializable arguments raise `InvalidMessage` at the call."
docs/guides/celery.md: "`task_always_eager` | The task runs after the commit."

Expected output:

    shop ['billing', 'celery', 'legacy', 'tasks'] None
    other ['billing', 'celery', 'legacy', 'tasks'] 0:00:07
    [OrderPlaced(order_id='1'), OrderPlaced(order_id='2')] ['orders', 'orders']
    2, g=[], shop worker db.session=True, teardown, g=[], shop worker db.session=True, teardown
    a failure after the service's commit: LookupError
    an uncommitted write fails the call: True
    ['billed 1', 'billed 2', 'exported True', 'refunded 1']
    before the sender runs: []
    the task id is the message id: True False
    shop.ship [['1'], {'city': 'Köln'}] True
    3 acme 1
    other.task chosen
    cancelled: 1
    not due: 0 []
    due: [(True, None)]
    chain: InvalidMessage
    group: InvalidMessage
    missing argument: InvalidMessage
    unserializable: InvalidMessage
    eager, at the call: [], in the sender: ['ship 7 Bonn eager'] []
    socket_timeout: 10s
    exit codes: [3, 0, 0, 4, 2]
"""

import inspect
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from celery import Celery, chain, group, signals
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from shell import raised

from postroom import Route, message
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness

db = SQLAlchemy()
postroom = FlaskPostroom(db)
billing = postroom.consumer("billing")
legacy = postroom.consumer("legacy", savepoint_commits=True)
celery = Celery("shop", broker="memory://", fixups=[])
seen = []


class Note(db.Model):
    text = db.Column(db.String, primary_key=True)


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    order_id: str


@postroom.middleware
def name_the_user(_context):
    seen.append(f"g={sorted(g)}")
    g.user = "worker"
    yield


@billing.on(OrderPlaced)
def bill(order, context):
    seen.append(f"{current_app.name} {g.user} db.session={context.connection is db.session()}")
    db.session.add(Note(text=f"billed {order.order_id}"))


@legacy.on("refund")
def refund(received):
    db.session.add(Note(text=f"refunded {received.key}"))
    db.session.commit()
    if received.key == "fails":
        raise LookupError


@postroom.task(transaction=False)
def export(commits: bool):
    db.session.add(Note(text=f"exported {commits}"))
    if commits:
        db.session.commit()


@celery.task(name="shop.ship", bind=True)
def ship(self, order_id, *, city="Bonn"):
    seen.append(f"ship {order_id} {city} {self.request.id}")


def create_app(name, **config):
    app = Flask(name)
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{Path.cwd()}/{name}.db"
    app.config.update(config)
    db.init_app(app)
    postroom.init_app(app)
    app.extensions["tasks"] = CeleryOutbox(postroom, celery)
    app.teardown_appcontext(lambda _error: seen.append("teardown") if "user" in g else None)
    with app.app_context():
        db.create_all()

    @app.post("/orders/<order_id>")
    def place(order_id):
        postroom.put(db.session, OrderPlaced(order_id))
        if order_id == "refused":
            return "", 400
        db.session.commit()
        return "", 201

    return app


def taken():
    values = seen.copy()
    seen.clear()
    return values


def notes(app):
    with app.app_context():
        return sorted(note.text for note in Note.query)


def put(app, function):
    with app.app_context():
        result = function(db.session)
        db.session.commit()
    return result


def handlers(app):
    with Harness(postroom.for_app(app)) as outbox:
        for order_id in ["1", "refused", "2"]:
            app.test_client().post(f"/orders/{order_id}")
        print(outbox.events, [sent.topic for sent in outbox.messages])
        print(outbox.drain(), *taken(), sep=", ")
        put(app, lambda session: postroom.put(session, {}, type="refund", key="1"))
        put(app, lambda session: export.defer(session, commits=True))
        outbox.drain()
        put(app, lambda session: postroom.put(session, {}, type="refund", key="fails"))
        print("a failure after the service's commit:", raised(outbox.drain))
        outbox.clear()
        put(app, lambda session: export.defer(session, commits=False))
        print("an uncommitted write fails the call:", raised(outbox.drain) != "nothing")
    print(notes(app))
    taken()


def published():
    with celery.connection() as connection, connection.SimpleQueue("celery", no_ack=True) as queue:
        return [queue.get() for _ in range(queue.qsize())]


def celery_tasks(app):
    tasks = app.extensions["tasks"]

    def send(signature, **options):
        return put(app, lambda session: tasks.send(session, signature, **options))

    def on_publish(headers, **_):
        headers["tenant"] = "acme"

    signals.before_task_publish.connect(on_publish)
    with Harness(postroom.for_app(app)) as outbox:
        with app.app_context():
            tasks.send(db.session, ship.s("rolled back"))
            db.session.rollback()
        task_id = send(ship.s("1", city="Köln"), priority=3, expires=3600)
        chosen = send(celery.signature("other.task", ["2"]), task_id="chosen")
        print("before the sender runs:", published())
        message_ids = [sent.id for sent in outbox.messages]
        print("the task id is the message id:", task_id in message_ids, chosen in message_ids)
        outbox.drain()
        first, second = sorted(published(), key=lambda one: one.headers["id"] == "chosen")
        print(first.headers["task"], first.payload[:2], first.headers["id"] == task_id)
        expires_in = datetime.fromisoformat(first.headers["expires"]) - datetime.now(UTC)
        print(
            first.properties["priority"], first.headers["tenant"], round(expires_in.seconds / 3600)
        )
        print(second.headers["task"], second.headers["id"])

        later, cancelled = send(ship.s("3"), countdown=3600), send(ship.s("4"), countdown=3600)
        with app.app_context(), db.session.begin():
            print("cancelled:", postroom.for_app().cancel(db.session, cancelled))
        print("not due:", outbox.drain(), published())
        outbox.drain(scheduled=True)
        print("due:", [(one.headers["id"] == later, one.headers["eta"]) for one in published()])

        refused = {
            "chain": chain(ship.s("5"), ship.s()),
            "group": group(ship.s("5"), ship.s("6")),
            "missing argument": ship.s(),
            "unserializable": ship.s(object()),
        }
        for title, signature in refused.items():
            print(f"{title}:", raised(send, signature))

        celery.conf.task_always_eager = True
        taken()
        send(ship.s("7"), task_id="eager")
        print("eager, at the call:", taken(), end=", ")
        outbox.drain()
        print("in the sender:", [line for line in taken() if line.startswith("ship")], published())


routes = [Route(name="orders", types=["shop.*"], topic="orders")]
shop = create_app("shop", POSTROOM_BROKER="memory:", POSTROOM_ROUTES=routes)
other = create_app("other", POSTROOM_BROKER="memory:", POSTROOM_GRACE="7s")
for application in [shop, other]:
    bound = postroom.for_app(application)
    print(application.name, sorted(one.name for one in bound.consumers), bound.settings.grace)
handlers(shop)
celery_tasks(shop)
parameters = inspect.signature(CeleryOutbox).parameters
print("socket_timeout:", parameters["socket_timeout"].default)
runner = other.test_cli_runner()
commands = [["status"], ["init"], ["status", "--check"], ["show", "unknown"], ["nonsense"]]
print("exit codes:", [runner.invoke(args=["postroom", *words]).exit_code for words in commands])
