"""The simulation: play random histories of whole deployments, and check the guarantees.

A seed chooses up to three processes and two tenants, their routes, consumers and options, and a
history of puts, handler failures, kills, freezes, failing statements, lost queues, restores and
operator commands. It keeps mostly to one kind of incident, such as takeovers or failovers, because
each fault excuses something that another would show. The broker refuses single messages, loses
confirms, and in half of the seeds accepts a key's next message after a refusal.

A third of the seeds add tasks with failure hooks, a periodic task, unique puts or sensitive
messages. Those come from a separate random stream, so a change to them leaves the other histories
as they are. After the recovery, `races.py`, `debounces.py`, `handovers.py`, `limits.py` and
`late_commits.py` add their parts. The rules are checked before each race, so a new race cannot hide
what the earlier steps find. At the end, `status` must have a dead letter, a count or a problem for
each message without an effect.

Limits:

- Transactions run one at a time, so it finds no race between row locks.
- Store calls run one at a time too, so renewals never share a transaction. The shared listener
  needs a database, and the shared poll a server.
- No route has `at_most_once` or `pipelined_keys`.
- Restores, failovers, a handler's own commit, and slow connections, handlers or statements of a
  transaction need the memory store; archives need a database.
- Tasks run only in deployments with one outbox, and a tick counts as missed after 2 seconds instead
  of a minute.
- Most histories in memory have 3 or 8 lanes instead of 64, so that keys share a lane more often.
"""

import argparse
import gc
import time

from tests.sweep import checker, history, world
from tests.sweep.backends import BACKENDS
from tests.sweep.run import command_for, run_repeatably


def _arguments():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--store", choices=BACKENDS, default="memory")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="the number of histories")
    parser.add_argument("--steps", type=int, nargs="+", help="play only these steps")
    parser.add_argument("--trace", action="store_true", help="print every call and event")
    parser.add_argument("--keep-going", action="store_true", help="list all failures, unshrunk")
    options = parser.parse_args()
    if options.count < 1:
        parser.error("--count must be at least 1")
    if options.steps:
        if options.count > 1:
            parser.error("--steps belongs to one seed; leave out --count")
        _, steps = history.generate(options.seed)
        if not all(0 <= number < len(steps) for number in options.steps):
            parser.error(f"seed {options.seed} has the steps 0 to {len(steps) - 1}")
    return options


def shrink(numbers, fails):
    """Remove steps for as long as the history `fails`: large parts first, then single steps."""
    size = len(numbers)
    while True:
        size = max(size // 2, 1)
        before = numbers
        for start in reversed(range(0, len(numbers), size)):
            rest = numbers[:start] + numbers[start + size :]
            if rest and fails(rest):
                numbers = rest
        if size == 1 and numbers == before:
            return numbers


def _check(backend, seed, options):
    """Return whether the seed's history passes; otherwise print how to repeat it."""
    plan, steps = history.generate(seed)

    def problems_of(numbers, *, verbose=False):
        chosen = [steps[number] for number in numbers]
        journals = world.play(backend, seed, plan, chosen, verbose=verbose)
        gc.collect()
        problems = list(checker.problems_in(plan, journals))
        return {problem.partition(":")[0]: problem for problem in reversed(problems)}

    numbers = options.steps or list(range(len(steps)))
    if not (problems := problems_of(numbers, verbose=options.trace)):
        return True
    if not (options.keep_going or options.trace):
        kind = min(problems)
        numbers = shrink(numbers, lambda rest: kind in problems_of(rest))
        problems = problems_of(numbers) or {**problems, "": "not repeatable"}
    print(f"seed {seed}: {'; '.join(problems.values())}", flush=True)
    if not options.keep_going:
        print(plan, *(steps[number] for number in numbers), sep="\n")
        print("   ", command_for("simulate", options.store, seed), "--trace --steps", *numbers)
    return False


def main():
    options = _arguments()
    played = failed = 0
    with BACKENDS[options.store]() as backend:
        gc.freeze()
        gc.disable()  # one collection after each history is cheaper
        began = time.monotonic()
        while played < options.count and (options.keep_going or not failed):
            failed += not _check(backend, options.seed + played, options)
            played += 1
        rate = played / (time.monotonic() - began)
    print(f"{played} histories, {failed} failed, {rate:.2f} per second")
    return bool(failed)


if __name__ == "__main__":
    run_repeatably(main)
