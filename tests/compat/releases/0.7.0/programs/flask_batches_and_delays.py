"""A Flask application: each message of a batch has its own `g`, and a test runs chained delays.

docs/guides/flask.md: "Each message has its own application context"
docs/guides/testing.md: "`drain` also runs tasks, and the tasks that they defer;
`drain(scheduled=True)` includes the delayed ones."

Expected output:

    drain: 1 [3]
    drain(scheduled=True): 2 [3, 2, 1]
    users that a handler found in g: [None, None, None]
    transactions: 1
"""

import asyncio
from pathlib import Path

from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from shell import drain

from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness

flask = Flask(__name__, instance_path=str(Path.cwd()))
flask.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:///shop.db"
db = SQLAlchemy(flask)
postroom = FlaskPostroom(db, flask)
postroom.consumer("tasks", broker=None, batch=10, concurrency=1)
reminders, earlier_users, transactions = [], [], []


@postroom.task
def remind(left: int):
    reminders.append(left)
    if left > 1:
        remind.using(delay="1h").defer(db.session, left - 1)


@postroom.task
def greet(user: str):
    earlier_users.append(g.get("user"))
    transactions.append(db.session().get_transaction())
    g.user = user


app = postroom.for_app(flask)


async def work():
    async with app:
        await app.store.migrate()
        await drain(app)


asyncio.run(work())
with flask.app_context(), Harness(app) as outbox:
    remind.defer(db.session, 3)
    db.session.commit()
    print("drain:", outbox.drain(), reminders)
    print("drain(scheduled=True):", outbox.drain(scheduled=True), reminders)

with flask.app_context():
    for name in ("ann", "bob", "cy"):
        greet.using(key="greetings").defer(db.session, name)
    db.session.commit()
asyncio.run(work())
print("users that a handler found in g:", earlier_users)
print("transactions:", len(set(transactions)))
