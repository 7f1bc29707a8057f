"""Keep the import paths of earlier releases working."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

RETIRED = {
    "browsing": "abilities.browsing",
    "cloudevents": "_cloudevents",
    "connections.dbapi": "connections.sqlite",
    "consumer.ack": "consumer.receiving.ack",
    "consumer.attempt": "consumer.attempts.attempt",
    "consumer.backlog": "consumer.stored.messages",
    "consumer.calls": "consumer.attempts.calls",
    "consumer.catch_up": "consumer.receiving.catch_up",
    "consumer.checks": "consumer.receiving.checks consumer.transactions.checks",
    "consumer.commit_check": "consumer.transactions.commit_check",
    "consumer.crash_loops": "consumer.attempts.crash_loops",
    "consumer.database": "consumer.transactions.database",
    "consumer.deduplication": "consumer.attempts.deduplication",
    "consumer.delivery": "consumer.receiving.delivery",
    "consumer.executor": "consumer.transactions.executor",
    "consumer.gaps": "consumer.stored.gaps",
    "consumer.identity": "consumer.receiving.identity",
    "consumer.inbox_worker": "consumer.stored.worker",
    "consumer.locks": "consumer.transactions.locks",
    "consumer.ordering": "consumer.receiving.ordering consumer.attempts.active",
    "consumer.read_ahead": "consumer.stored.read_ahead",
    "consumer.retention": "consumer.transactions.database",
    "consumer.stored_attempts": "consumer.stored.outcomes",
    "consumer.subscription": "consumer.receiving.subscription consumer.receiving.stalls",
    "consumer.takeovers": "consumer.stored.lanes",
    "consumer.threads": "consumer.transactions.threads",
    "doctor": "checks.finding checks.store checks.broker checks.consumer",
    "external": "abilities.external",
    "integrations.sqlalchemy.outbox": "sessions.outbox",
    "limits": "message",
    "observers": "_observers",
    "operations.checks": "operations",
    "operations.controlled_replay": "operations",
    "operations.dead_groups": "operations",
    "operations.dead_letters": "operations",
    "operations.dead_pages": "operations",
    "operations.dead_sources": "operations",
    "operations.forecast": "operations",
    "operations.held": "operations",
    "operations.monitor": "operations",
    "operations.outcomes": "operations",
    "operations.previews": "operations.changes.model",
    "operations.replay_progress": "operations",
    "operations.retention": "operations",
    "operations.steps": "operations",
    "operations.waits": "operations",
    "port": "outbox",
    "status": "store",
    "whereabouts": "store",
}
"""Each retired module of the package, and those that have its public names now."""


class _RetiredModules(MetaPathFinder, Loader):
    """Creates a retired module on its first import, so that `import postroom` loads no target."""

    def find_spec(
        self, fullname: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        package, _, name = fullname.partition(".")
        return ModuleSpec(fullname, self) if package == "postroom" and name in RETIRED else None

    def exec_module(self, module: ModuleType) -> None:
        for target in RETIRED[module.__name__.partition(".")[2]].split():
            names = vars(import_module(f"postroom.{target}"))
            vars(module).update({name: value for name, value in names.items() if name[0] != "_"})


def register() -> None:
    """Make the retired modules importable."""
    sys.meta_path.append(_RetiredModules())
