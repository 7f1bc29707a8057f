"""A simulated deployment and the steps of its history, as plain data."""

from dataclasses import dataclass, field
from typing import NamedTuple

TASKS = "tasks"
"""The name of the consumer that runs the tasks, and of its route in the plan."""


@dataclass(frozen=True)
class ConsumerPlan:
    name: str
    route: str
    options: dict
    handler: dict
    takes_batches: bool
    puts: bool = True
    """Without a put, the effect is a successful call whose inbox row was committed."""
    is_mixed: bool = False
    """Whether the handler of the second message type has a transaction, unlike the first."""


@dataclass(frozen=True)
class TaskPlan:
    max_attempts: int | None
    """None leaves the retries to the consumer's policy."""
    hook_behaviour: str | None
    """None if the tasks have no hooks."""
    ticks: range
    """The seconds at which the periodic task is due; they end, so that a history can."""
    missed: str
    tick_behaviour: str
    """That of the second tick."""
    tick_seconds: float = 0.01
    """For how long the first two ticks run."""


@dataclass(frozen=True)
class Plan:
    processes: int
    is_async: bool
    holds_keys: bool
    """Whether the broker delivers a key's next message only after the previous one has ended."""
    routes: dict
    """By name: `broker`, `local` or `both`."""
    consumers: list
    tenants: tuple = (None,)
    """Their names; None stands for a single outbox."""
    relay: dict = field(default_factory=dict)
    lanes: int = 64
    """Applies to the memory store."""
    tasks: TaskPlan | None = None
    unique: bool = False
    """Whether the producer and the handlers also make unique puts."""
    sensitive: bool = False
    refusal_stops_key: bool = True
    """Whether the broker skips the rest of a key after it has refused a message."""
    route_on_dead: str = "continue"
    publish_attempts: int = 99
    has_codec: bool = False
    """Whether the foreign messages are binary, and need a registry that is sometimes down."""
    foreign: tuple = ()
    """The consumers whose deliveries have no id, type, key or version in their own fields."""
    delivery_limit: int | None = None
    """The broker dead-letters a message if the subscription ends in this delivery of it."""


class Trigger(NamedTuple):
    """The call for which a step waits; `handler` stands for the run of a handler."""

    name: str
    when: str
    """`before` the call, or `after` it has taken effect."""
    skip: int
    delay: float
    """Seconds for which the call then stands still."""


class Step(NamedTuple):
    at: float
    action: str
    arguments: dict
    tenant: str | None = None
    during: Trigger | None = None
    part: int = 0
    """Each part starts after the recovery from the previous one, and `at` counts from then."""
