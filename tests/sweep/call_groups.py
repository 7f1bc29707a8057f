"""Fail each step of calls that share a commit, in each way."""

from dataclasses import replace
from itertools import product
from unittest.mock import patch

from postroom.consumer.attempts.calls import Calls
from tests.sweep.plan import Step
from tests.sweep.regressions import consumer, play, put
from tests.sweep.run import run_repeatably

_COUNT = 18
_STEPS = ("store.count_marked", "begin", "sql.mark-many", "sql.has-epoch", "commit")
_FAULTS = (
    ("outage", "while"),
    ("outage", "after"),
    ("deadlock", "once"),
    ("refusal", "once"),
    ("kill", "after"),
)


def _play(fault, *, seed=1, processes=1):
    """Return the journal, and whether each shared commit succeeded."""
    outcomes = []
    record_calls = Calls._record_together

    async def observed(*arguments):
        outcomes.append(await record_calls(*arguments))
        return outcomes[-1]

    steps = [put(6, _COUNT, keys="abcdef", seconds=0.4), fault]
    with patch.object(Calls, "_record_together", observed):
        journal = play([replace(consumer(), puts=False)], steps, seed=seed, processes=processes)
    return journal, outcomes


def main():
    all_outcomes = []
    for seed, (name, (kind, when)) in enumerate(product(_STEPS, _FAULTS)):
        arguments = {"name": name, "kind": kind, "when": when, "seconds": 3}
        journal, outcomes = _play(Step(6.2, "fail", arguments), seed=seed)
        assert kind == "kill" or len(journal.runs) == _COUNT, f"a call was repeated: {arguments}"
        all_outcomes += outcomes
    assert set(all_outcomes) == {True, False}

    for number in range(2):
        freeze = Step(6.6, "freeze", {"number": number, "seconds": 14})
        assert _play(freeze, processes=2) == _play(freeze, processes=2)
    print(f"{len(all_outcomes)} shared commits, {all_outcomes.count(False)} made to fail")


if __name__ == "__main__":
    run_repeatably(main)
