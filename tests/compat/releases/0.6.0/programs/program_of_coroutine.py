"""A time limit spares the programs that a coroutine uses, but has not started.

docs/guides/running-work.md: "On Linux, a cancellation, a time limit or the end of `grace` kills
the programs that the attempt has started, with their descendants."
docs/guides/running-work.md: "If several calls share a program, start it in a `worker_lifespan`."

Expected output:

    own program: killed
    program of the lifespan: running
    program of another call: running
"""

import asyncio
import subprocess

from shell import eventually, postroom

from postroom import Postroom, RetryPolicy, worker_lifespan

app = Postroom.from_url("sqlite:///shop.db")
SLEEP = ["/bin/sleep", "600"]
programs = {}


@worker_lifespan
async def renderer():
    with subprocess.Popen(SLEEP) as programs["lifespan"]:  # noqa: ASYNC220
        yield
        programs["lifespan"].kill()


@app.task(transaction=False, time_limit="2s", retry=RetryPolicy(max_attempts=1))
async def convert():
    programs["own"] = await asyncio.create_subprocess_exec(*SLEEP)
    await eventually(lambda: "neighbour" in programs)
    used = [programs["lifespan"], programs["neighbour"]]
    await eventually(lambda: any(program.poll() for program in used))


@app.task(transaction=False)
async def neighbour():
    await eventually(lambda: "own" in programs)
    with subprocess.Popen(SLEEP) as programs["neighbour"]:  # noqa: ASYNC220
        await eventually(lambda: programs["own"].returncode)
        print("own program: killed")
        await asyncio.sleep(0.5)  # for a kill that was sent at the same time
        print("program of the lifespan:", programs["lifespan"].poll() or "running")
        print("program of another call:", programs["neighbour"].poll() or "running")
        programs["neighbour"].kill()


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        convert.defer(session)
        neighbour.defer(session)
    print(postroom("--app", "program:app", "run", "--until-empty", check=False).stdout)
