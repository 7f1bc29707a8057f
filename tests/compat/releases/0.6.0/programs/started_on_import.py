"""Without a process manager, `run` replaces a stuck worker and keeps relaying.

A library has started a thread on import.

docs/guides/run.md: "If a handler has a `time_limit`, `run` acts like `run --workers 1`: a
supervisor starts one worker process, and replaces it if a thread is stuck."

Expected output:

    the message was relayed and handled
    exit code: 0
"""

import threading
from pathlib import Path

from shell import postroom, running, until

from postroom import Message, Postroom, RetryPolicy, worker_lifespan

app = Postroom.from_url("sqlite:///shop.db", broker="sqlite:///broker.db")
threading.Thread(target=threading.Event().wait, name="feature-flags", daemon=True).start()


@worker_lifespan
def count_starts():
    with Path("starts").open("a") as file:
        print("start", file=file)
    yield


@app.task(transaction=False, time_limit="1s", retry=RetryPolicy(max_attempts=1))
def hang():
    threading.Event().wait()


@app.consumer("mail").on("ping")
def receive(_message):
    Path("handled").touch()


def starts():
    return Path("starts").read_text().count("start") if Path("starts").exists() else 0


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        hang.defer(session)
    with running("--app", "program:app", "run") as run:
        until(lambda: starts() == 2 or run.poll() is not None)
        with app.begin() as session:
            app.put(session, Message(type="ping", payload=b"{}"))
        until(lambda: Path("handled").exists() or run.poll() is not None)
    if Path("handled").exists():
        print("the message was relayed and handled")
    print("exit code:", run.returncode)
