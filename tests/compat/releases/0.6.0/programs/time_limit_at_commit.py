"""A COMMIT that takes longer than the time limit is awaited, and its call runs once.

docs/guides/running-work.md: "The wait for the commit does not count towards the limit, but hooks
that run after the commit do."

Expected output:

    calls: 1
    invoices: [1]
    exit code: 0
"""

import sqlite3
import time

from shell import postroom
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import sessionmaker

from postroom import Postroom


class SlowDisk(sqlite3.Connection):
    """Needs six seconds to commit an invoice."""

    has_invoice = False

    def commit(self):
        if self.has_invoice:
            self.has_invoice = False
            time.sleep(6)
        super().commit()


engine = create_engine("sqlite:///shop.db", connect_args={"factory": SlowDisk})
sessions = sessionmaker(engine)
app = Postroom.from_engine(sessions)


@event.listens_for(sessions, "before_commit")
def audit(session):
    session.info["audited"] = True


@app.task(time_limit="2s")
def bill(context, number: int):
    print("called")
    context.connection.execute(text("insert into invoice values (:number)"), {"number": number})
    context.connection.connection().connection.driver_connection.has_invoice = True


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        session.execute(text("create table invoice (number integer)"))
        bill.defer(session, 1)
    worker = postroom("--app", "program:app", "run", "--until-empty", check=False)
    print("calls:", worker.stdout.count("called"))
    with app.begin() as session:
        print("invoices:", session.scalars(text("select number from invoice")).all())
    print("exit code:", worker.returncode)
