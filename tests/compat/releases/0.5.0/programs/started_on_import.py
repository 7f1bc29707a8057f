"""`run` is one process, also with a time limit, so a scheduler that starts on import ticks once.

docs/guides/run.md: "$ postroom --app shop:app run # one process"
docs/guides/running-work.md: "Set it on a task, on a handler, or on a consumer for all of its
handlers."

Expected output:

    reports: 1
"""

import threading
from pathlib import Path

from shell import postroom, running, until

from postroom import Postroom

app = Postroom.from_url("sqlite:///shop.db")


@app.task(time_limit="10m")
def report(is_last: bool):
    with Path("reports").open("a") as file:
        print("last" if is_last else "report", file=file)


def schedule():
    with app.begin() as session:
        report.using(key="reports").defer(session, is_last=False)
    threading.Event().wait()  # until the next tick


def reports():
    return Path("reports").read_text().split() if Path("reports").exists() else []


if __name__ != "__main__":
    threading.Thread(target=schedule, daemon=True).start()
else:
    Path("postroom.toml").write_text('store = "sqlite:///shop.db"\n')
    postroom("init")
    with running("--app", "program:app", "run"):
        until(reports)
        with app.begin() as session:
            report.using(key="reports").defer(session, is_last=True)
        until(lambda: "last" in reports())
    print("reports:", reports().count("report"))
