"""Tell a full queue from a quorum queue without a majority; RabbitMQ nacks for both alike.

A queue is taken to lack its leader if its nacks began with a timeout or a lost connection, or if
most nodes of the URL are down.

The first of these cases that applies decides what a nack means:

- Within 30 s of a lost connection or a timeout, it is an outage.
- While most nodes of the URL accept no connection, it is an outage.
- If RabbitMQ began to refuse the routing key after a timeout, it is an outage until the first
  confirm.
- If RabbitMQ began to refuse the routing key after a lost connection, and the relay had published
  before, the message is retried and no attempt is counted.
- At any other time, the message is retried and an attempt is counted.
"""

import asyncio
import math
from collections.abc import Hashable, Iterable, Sequence

from postroom.brokers.rabbitmq.url import AmqpUrl
from postroom.errors import BrokerError, BrokerUnavailable, RefusedForNow

NACKED = "the broker refused it (negative confirm: its queue is full or has failed)"
_ELECTION = f"{NACKED}, as while a queue elects a new leader"
_NO_MAJORITY = f"{NACKED}, as while a quorum queue lacks its majority; start the stopped nodes"
_RELATED_SECONDS = 900.0
"""How long after an excused nack the first nack of another routing key is excused too."""
_NODE_CHECK_SECONDS = 2.0
"""The timeout of a check of the nodes, and how long its result is reused."""
_MAX_KEYS = 10_000


class Nacks:
    """Decides whether a nack counts an attempt; a *key* is an exchange with a routing key."""

    def __init__(self, nodes: Sequence[AmqpUrl] = ()) -> None:
        self._nodes = nodes
        self._has_confirms = False
        self._has_timed_out = False
        self._failover_until = -math.inf
        self._related_until = -math.inf
        self._full: set[Hashable] = set()
        """The keys whose last nack counted an attempt."""
        self._confirmed: set[Hashable] = set()
        """The keys that have worked since the last interruption."""
        self._leaderless: set[Hashable] = set()
        """The keys that have had only nacks since an interruption."""
        self._nodes_checked_at = -math.inf
        self._are_most_nodes_down = False

    def interrupted(self, *, timed_out: bool, seconds: float) -> None:
        """Note a timeout or a lost connection; for `seconds`, every nack is an outage."""
        self._failover_until = _now() + seconds
        self._has_timed_out = timed_out or (self._has_timed_out and bool(self._leaderless))
        self._confirmed.clear()

    def confirmed(self, keys: Iterable[Hashable]) -> None:
        """Note confirms; `keys` is read only after a nack or an interruption."""
        self._has_confirms = True
        if self._full or self._leaderless or _now() < self._failover_until:
            working = set(keys)
            self._full -= working
            self._leaderless -= working
            _add(self._confirmed, working)

    async def error_of(self, key: Hashable, until: float) -> BrokerError:
        """Return the result of a nacked message, by the event loop time `until`."""
        now = _now()
        is_failover = now < self._failover_until
        began_with_failover = is_failover and (self._has_confirms or self._has_timed_out)
        is_related = bool(self._leaderless) and now < self._related_until
        is_unexplained = key not in self._full and key not in self._confirmed
        if is_unexplained and (began_with_failover or is_related):
            _add(self._leaderless, [key])
        if key in self._leaderless:
            self._related_until = now + _RELATED_SECONDS
        if is_failover:
            return BrokerUnavailable(_ELECTION)
        if key in self._leaderless and self._has_timed_out:
            return BrokerUnavailable(_NO_MAJORITY)
        if await self._most_nodes_are_down(until):
            return BrokerUnavailable(_NO_MAJORITY)
        if key in self._leaderless:
            # Others may have filled the queue meanwhile, so the route's other keys continue.
            return RefusedForNow(_ELECTION, count_attempt=False)
        _add(self._full, [key])
        return RefusedForNow(NACKED)

    async def _most_nodes_are_down(self, until: float) -> bool:
        if len(self._nodes) > 1 and _now() >= self._nodes_checked_at + _NODE_CHECK_SECONDS:
            deadline = min(until, _now() + _NODE_CHECK_SECONDS)
            are_up = await asyncio.gather(*(_is_up(node, deadline) for node in self._nodes))
            self._are_most_nodes_down = 2 * sum(are_up) < len(are_up)
            self._nodes_checked_at = _now()
        return self._are_most_nodes_down


async def _is_up(node: AmqpUrl, until: float) -> bool:
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout_at(until):
            transport, _ = await loop.create_connection(asyncio.Protocol, node.host, node.port)
    except OSError, ValueError, RuntimeError:  # the last from uvloop
        return False
    transport.close()
    return True


def _add(keys: set[Hashable], added: Iterable[Hashable]) -> None:
    if len(keys) >= _MAX_KEYS:
        keys.clear()
    keys.update(added)


def _now() -> float:
    return asyncio.get_running_loop().time()
