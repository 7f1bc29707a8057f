"""Tasks that do next to nothing; as a program, it defers the named one many times."""

import sys

from sqlalchemy import text
from sqlalchemy.orm import Session

from bench.workers import with_sqlalchemy
from postroom import Context, Postroom

app = Postroom.from_engine(with_sqlalchemy.engine)


@app.task
def with_transaction(context: Context[Session], number: int) -> None:
    """Run one statement."""
    context.connection.execute(text("select :number"), {"number": number})


@app.task(transaction=False)
def without_transaction(number: int) -> None:
    """Do nothing."""


if __name__ == "__main__":
    _, name, count = sys.argv
    with app.begin() as session:
        for number in range(int(count)):
            globals()[name].defer(session, number=number)
