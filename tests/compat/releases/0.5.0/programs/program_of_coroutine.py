"""A time limit kills the program that a coroutine has started with `subprocess.Popen`.

docs/guides/running-work.md: "At 10:00:03 its threads get an exception, and on Linux its child
processes are killed, including a pool that it started and other calls use."
docs/guides/running-work.md: "`time_limit` ends an attempt in the same way, but counts as a failed
attempt with `HandlerTimeout`, so it is retried."

Expected output:

    the converter has ended
"""

import asyncio
import os
import select
import subprocess

from shell import DEADLINE, postroom

from postroom import Postroom, RetryPolicy

app = Postroom.from_url("sqlite:///shop.db")
reading, writing = os.pipe()


@app.task(transaction=False, time_limit="1s", retry=RetryPolicy(max_attempts=1))
async def convert():
    converter = subprocess.Popen(["/bin/sleep", "600"], stdout=writing, stderr=writing)  # noqa: ASYNC220
    os.close(writing)
    while converter.poll() is None:
        await asyncio.sleep(0.05)


@app.task(transaction=False)
def check():
    """The pipe becomes readable when the converter's end of it closes."""
    has_ended, _, _ = select.select([reading], [], [], DEADLINE / 3)
    print("the converter has ended" if has_ended else "the converter still runs")


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        convert.using(key="video").defer(session)
        check.using(key="video").defer(session)
    print(postroom("--app", "program:app", "run", "--until-empty", check=False).stdout)
