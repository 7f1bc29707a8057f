"""A time limit ends a call whose `before_commit` listener hangs, and its key continues.

docs/guides/running-work.md: "`time_limit` ends an attempt in the same way, but counts as a failed
attempt with `HandlerTimeout`, so it is retried."
docs/guides/sqlalchemy.md: "What your own `before_commit` listeners change may be written after the
messages."

Expected output:

    invoices: [2]
"""

import time

from shell import postroom
from sqlalchemy import event, text

from postroom import Postroom, RetryPolicy

app = Postroom.from_url("sqlite:///shop.db")


def wait_for_search_index(_session):
    while True:
        time.sleep(0.05)


@app.task(time_limit="1s", retry=RetryPolicy(max_attempts=1))
def bill_and_index(context, number: int):
    bill(context, number)
    event.listen(context.connection, "before_commit", wait_for_search_index)


@app.task
def bill(context, number: int):
    context.connection.execute(text("insert into invoice values (:number)"), {"number": number})


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        session.execute(text("create table invoice (number integer)"))
        bill_and_index.using(key="ann").defer(session, 1)
        bill.using(key="ann").defer(session, 2)
    postroom("--app", "program:app", "run", "--until-empty", check=False)
    with app.begin() as session:
        print("invoices:", session.scalars(text("select number from invoice")).all())
