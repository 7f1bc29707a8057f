"""Bugs that the simulation must find, each as one replacement in a copy of the source."""

import shutil
from pathlib import Path
from typing import NamedTuple

import postroom

SOURCE = Path(postroom.__file__).parent


class Bug(NamedTuple):
    file: str
    right: str
    wrong: str
    problem: str
    """What the checker reports."""
    seed: int
    """Where the search starts, which saves time; another generator needs other seeds."""

    def plant(self, folder):
        """Write the package with this bug into the folder."""
        unfinished_files = shutil.ignore_patterns("*.pyc.*")  # of other processes
        path = shutil.copytree(SOURCE, folder / "postroom", ignore=unfinished_files) / self.file
        path.write_text(path.read_text().replace(self.right, self.wrong))


BUGS = {
    "relay-deletes-before-publishing": Bug(
        "relay/dispatcher.py", "if self.route.at_most_once:", "if True:", "lost", seed=12
    ),
    "relay-publishes-newest-first": Bug(
        "relay/dispatcher.py",
        "send(todo.send, batch.lanes)",
        "send(todo.send[::-1], batch.lanes)",
        "reordered",
        seed=1,
    ),
    "rows-pass-a-waiting-head": Bug(
        "relay/plan.py", "if entry.behind or (", "if (", "reordered", seed=18
    ),
    "delivery-passes-a-stored-message": Bug(
        "consumer/attempts/deduplication.py",
        "key = None if is_head else message.key",
        "key = None",
        "lost",
        seed=162,
    ),
    "no-inbox-row": Bug(
        "consumer/attempts/deduplication.py",
        "if self._options.handlers.uses_inbox(message):",
        "if False:",
        "repeated",
        seed=1,
    ),
    "acknowledge-in-an-outage": Bug(
        "consumer/receiving/ack.py", "delivery.release()", "delivery.ack()", "lost", seed=127
    ),
    "no-suspects-after-a-takeover": Bug(
        "consumer/stored/takeovers.py", "seq <= takeover.last_seq", "False", "stuck", seed=6
    ),
    "no-check-before-the-handler": Bug(
        "consumer/attempts/admission.py",
        "if not self.is_open():",
        "if False:",
        "started in a pause",
        seed=162,
    ),
    "memory-survives-a-failover": Bug(
        "consumer/transactions/server_fence.py",
        "self.on_change()",
        "pass",
        "never committed",
        seed=854,
    ),
    "transactions-pass-to-another-server": Bug(
        "consumer/transactions/server_fence.py",
        "if connection not in trusted:",
        "if False:",
        "reordered",
        seed=222,
    ),
    "repair-skips-a-message": Bug(
        "operations/reconcile/repair.py",
        "redeliver(consumer.name, messages,",
        "redeliver(consumer.name, messages[1:],",
        "lost",
        seed=12,
    ),
    "repair-does-not-warn": Bug(
        "operations/reconcile/repair.py",
        '"out_of_order"',
        '"skipped"',
        "reordered",
        seed=440,
    ),
    "dead-task-has-no-hook": Bug(
        "consumer/task_rules.py", "if self.hook_type is None:", "if True:", "lost", seed=9
    ),
    "skipped-ticks-are-not-audited": Bug(
        "consumer/scheduler.py",
        "advance_schedule(changed, ticks, due.skipped)",
        "advance_schedule(changed, ticks, ())",
        "wrong ticks",
        seed=9,
    ),
    "claim-survives-a-rollback": Bug(
        "stores/memory/changes.py",
        "self.claims[digest] = now + window",
        "self.tables.claims[digest] = now + window",
        "suppressed",
        seed=4,
    ),
    "sensitive-row-is-kept": Bug(
        "relay/route_worker.py", "if keep and any(", "if False and any(", "secret shown", seed=3
    ),
    "error-quotes-a-secret": Bug(
        "consumer/failures.py",
        "if any(map(is_sensitive, messages)):",
        "if False:",
        "secret shown",
        seed=3,
    ),
}
