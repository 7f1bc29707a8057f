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


def with_paused_retry(rng, plan, steps):
    """Perhaps pause the task between a failed tick and its retry, before any fault excuses it."""
    tasks = plan.tasks
    if tasks is None or not tasks.ticks or tasks.tick_behaviour != "fails" or rng.random() < 0.7:
        return steps
    at = tasks.ticks[1] + tasks.tick_seconds + 0.103
    later = [step._replace(at=step.at + at + 3) for step in steps]
    return [Step(at, "pause_task", {"seconds": 3}), *later]
