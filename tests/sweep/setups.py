"""The consumer configurations of the sweep: a few that contain every valid pair of options."""

from itertools import combinations, product
from typing import NamedTuple


class Setup(NamedTuple):
    mode: str
    batch: str
    versions: str
    on_dead: str
    handlers: str
    processes: str
    broker: str
    kind: str = "transaction"

    def __str__(self):
        return ",".join(self)

    def is_valid(self):
        if self.kind != "transaction" and self.mode != "store-first":
            return False  # these consumers store every message
        if self.kind == "limited-call" and self.batch == "batch":
            return False
        if self.mode == "broker":  # it keeps the order only if the broker holds keys
            return self.versions != "park-gaps" and self.broker == "keyed"
        return True


_CHOICES = Setup(
    mode=("direct", "store-first", "broker"),
    batch=("single", "batch"),
    versions=("unversioned", "ignore-stale", "park-gaps"),
    on_dead=("continue", "park"),
    handlers=("sync", "async"),
    processes=("1", "2"),
    broker=("queue", "keyed"),
    kind=("transaction",),
)


def _covering(choices, strength):
    """Yield setups that contain every valid combination of `strength` values."""
    valid = filter(Setup.is_valid, map(Setup._make, product(*choices)))
    uncovered = {setup: set(combinations(setup, strength)) for setup in valid}
    while any(uncovered.values()):
        yield (best := max(uncovered, key=lambda setup: len(uncovered[setup])))
        uncovered = {setup: values - uncovered[best] for setup, values in uncovered.items()}


_CALL_CHOICES = _CHOICES._replace(broker=("queue",), kind=("call", "limited-call"))

SETUPS = [*_covering(_CHOICES, 2), *_covering(_CALL_CHOICES, 2)]
EACH_OPTION = [*_covering(_CHOICES, 1), *_covering(_CALL_CHOICES, 1)]
