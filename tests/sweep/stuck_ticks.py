"""Add what keeps ticks from starting, and an operator's commands for the periodic task."""

from dataclasses import replace

from tests.sweep.plan import TASKS, Step

COMMANDS = ("pause_task", "trigger")


def with_stuck_ticks(rng, plan, steps):
    """Return the plan, perhaps with a slow tick, and the steps with a few more."""
    if plan.tasks is None or not plan.tasks.ticks:
        return plan, steps
    plan = replace(plan, tasks=replace(plan.tasks, tick_seconds=rng.choice((0.01, 0.01, 2.5, 5))))
    added = []
    for _ in range(rng.randint(0, 3)):
        at = round(rng.uniform(0.5, plan.tasks.ticks[-1]), 2) + 0.003  # never a tick's label
        seconds = rng.choice((1, 3, 6))
        choices = (
            Step(at, "pause", {"consumer": TASKS, "seconds": seconds, "whole_route": False}),
            Step(at, "pause_task", {"seconds": seconds}),
            Step(at, "trigger", {}),
            Step(at + seconds, "replay_dead", {"consumer": TASKS}),
            Step(at + seconds, "retry_waiting", {"consumer": TASKS}),
            Step(at, "fail_over", {"seconds": seconds}),
        )
        added.append(rng.choice(choices))
    return plan, steps + added
