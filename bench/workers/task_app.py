"""The README's task, which `postroom run` runs; as a program, it defers a backlog of calls."""

import sys

from bench.workers import with_sqlalchemy
from postroom import Postroom

app = Postroom.from_engine(with_sqlalchemy.engine)


@app.task(transaction=False)
def send_welcome(email: str) -> None:
    """Commit one row in place of the e-mail, as the other workers' jobs do."""
    with_sqlalchemy.handle_job(int(email.partition("@")[0]))


if __name__ == "__main__":
    with app.begin() as session:
        for number in range(int(sys.argv[1])):
            send_welcome.defer(session, email=f"{number}@example.com")
