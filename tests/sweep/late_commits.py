"""Add two parts that chance seldom builds: a late shared commit, and a hook that is lost."""

from tests.sweep.plan import TASKS, Step, Trigger

_SHARED_COMMIT_PART, _LOST_HOOK_PART = 10, 11
_START = 6
"""After the lanes of a process that has just returned have been divided."""


def _put(consumer, count, keys, behaviour, seconds):
    chosen = {"consumer": consumer.name, "count": count, "keys": keys, "seconds": seconds}
    defaults = {"interval": 0, "behaviour": (0, behaviour), "variant": "plain"}
    return Step(_START, "put", defaults | chosen)


def with_late_shared_commit(rng, plan, steps):
    """Freeze a process before several calls commit together, until its lanes have moved."""
    sharing = [
        consumer
        for consumer in plan.consumers
        if not (consumer.handler["transaction"] or consumer.puts or consumer.options["versions"])
    ]
    if not sharing or plan.processes == 1 or rng.random() < 0.5:
        return steps
    before_commit = Trigger("sql.mark-many", "before", 0, 0.3)
    added = [
        _put(rng.choice(sharing), 8, "", "works", 0.4),
        Step(_START, "freeze", {"number": 0, "seconds": None}, during=before_commit),
    ]
    tenant = rng.choice(plan.tenants)
    return steps + [step._replace(tenant=tenant, part=_SHARED_COMMIT_PART) for step in added]


def with_lost_hook(rng, plan, steps):
    """Let a failover undo a task's dead letter and its hook, so that the task fails again."""
    if plan.tasks is None or not plan.tasks.hook_behaviour or rng.random() < 0.5:
        return steps
    (tasks,) = (consumer for consumer in plan.consumers if consumer.name == TASKS)
    added = [_put(tasks, 1, "", "fatal", 1), Step(_START + 0.5, "fail_over", {"seconds": 3})]
    return steps + [step._replace(part=_LOST_HOOK_PART) for step in added]
