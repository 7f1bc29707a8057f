"""An application that records each posting, in the order in which it was handled."""

import os
import time
from dataclasses import dataclass

from sqlalchemy import text

from postroom import Backoff, Postroom, RetryPolicy, message

app = Postroom.from_url("sqlite:///ledger.db", broker=os.environ["LEDGER_BROKER"])
retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial=0.1))
books = app.consumer("books", retry=retry, on_dead="continue")


@message("ledger.posted", key="account")
@dataclass
class Posted:
    account: str
    number: int
    is_poison: bool = False


@books.on(Posted)
def record(posted, context):
    insert = text("insert into postings (account, number) values (:account, :number)")
    context.connection.execute(insert, {"account": posted.account, "number": posted.number})
    if posted.is_poison:
        raise ValueError("poison")
    time.sleep(0.002)  # so that most kills interrupt a transaction


def post(numbers, *, accounts, poison=None):
    with app.begin() as session:
        for number in numbers:
            app.put(session, Posted(f"account-{number % accounts}", number, number == poison))
