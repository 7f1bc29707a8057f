"""Follow the address of the primary that Redis Sentinel reports.

redis-py's `Sentinel.discover_master` trusts the first sentinel that answers, and is called only
for a new connection. A replaced primary may stay reachable and accept writes that are then lost,
so all sentinels are polled instead.

While no sentinel answers, open connections keep working and new ones fail.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, RedisError

from postroom._internal.credentials import REFUSED
from postroom._internal.tasks import cancel_until_done
from postroom.brokers.redis.protocol import describe, has_prefix
from postroom.brokers.redis.url import SentinelUrl
from postroom.errors import BrokerUnavailable

Address = tuple[str, int]

_POLL_INTERVAL = 0.5


class _Primary(NamedTuple):
    """One sentinel's answer. Each failover raises the epoch."""

    epoch: int
    address: Address
    is_down: bool


class Sentinels:
    """Polls the sentinels from the first `discover` until `close`."""

    def __init__(self, url: SentinelUrl, tls: Mapping[str, Any], timeout: float) -> None:
        """`tls` has redis-py's arguments, if any; `timeout` is in seconds, for each answer."""
        self._url = url
        self._tls = tls
        self._timeout = timeout
        self._answers: dict[str, _Primary | str] = {}
        """By sentinel: its last answer, or why there was none."""
        self._epoch = 0
        """The highest one reported, also by a sentinel that no longer answers."""
        self._answered = asyncio.Event()
        self._pollers: list[asyncio.Task[None]] = []

    @property
    def addresses(self) -> list[Address]:
        """The addresses at the highest epoch; first the one that most sentinels can reach.

        Sentinels never resolve a disagreement within an epoch, as after a pod got a new address.
        """
        latest = [primary for primary in self._primaries() if primary.epoch == self._epoch]
        votes = Counter(primary.address for primary in latest)
        up = Counter(primary.address for primary in latest if not primary.is_down)
        return sorted(votes, key=lambda address: (up[address], votes[address], address))[::-1]

    async def discover(self) -> list[Address]:
        """Return the `addresses`, once they are known. Raises BrokerUnavailable."""
        if not self._pollers:
            self._pollers = [asyncio.create_task(self._poll(node)) for node in self._url.nodes]
        await self._answered.wait()
        if not (addresses := self.addresses):
            reasons = "; ".join(
                f"{server} {why if isinstance(why, str) else 'has missed a failover'}"
                for server, why in sorted(self._answers.items())
            )
            raise BrokerUnavailable(
                f"no sentinel reports the primary of {self._url.service!r}: {reasons}"
            )
        return addresses

    async def close(self) -> None:
        """Stop polling, and disconnect."""
        for poller in self._pollers:
            cancel_until_done(poller)
        await asyncio.gather(*self._pollers, return_exceptions=True)

    def _primaries(self) -> list[_Primary]:
        return [answer for answer in self._answers.values() if isinstance(answer, _Primary)]

    async def _poll(self, node: SentinelUrl) -> None:
        client = Redis(
            host=node.host,
            port=node.port,
            username=node.sentinel_username,
            password=node.sentinel_password,
            protocol=2,
            decode_responses=True,
            retry=Retry(NoBackoff(), 0),
            socket_connect_timeout=self._timeout,
            ssl=node.secure,
            **self._tls,
        )
        total = len(set(self._url.servers))
        try:
            while True:
                self._answers[node.servers[0]] = await self._answer(client)
                # The first to answer may have missed a failover, so wait for a majority to agree.
                agreeing = max(Counter(self._primaries()).values(), default=0)
                # Only a majority lowers the epoch, as after all sentinels were set up anew.
                epochs = [primary.epoch for primary in self._primaries()]
                self._epoch = max(epochs if len(epochs) > total / 2 else [self._epoch, *epochs])
                if len(self._answers) == total or agreeing > total / 2:
                    self._answered.set()
                await asyncio.sleep(_POLL_INTERVAL)
        finally:
            with suppress(RedisError, OSError):
                await client.aclose()

    async def _answer(self, client: Redis) -> _Primary | str:
        try:
            async with asyncio.timeout(self._timeout):
                return await self._ask(client)
        except TimeoutError:
            return f"did not answer within {self._timeout:g} s"
        except AuthenticationError:
            return f"{REFUSED}: check sentinel_username and sentinel_password"
        except RedisError as error:
            if has_prefix(error, ("unknown command",)):
                return "is not a sentinel: name the sentinels' ports, usually 26379"
            return f"cannot be used: {describe(error)}"
        except Exception as error:  # noqa: BLE001 - a malformed reply must not end the polling
            return f"cannot be used: {type(error).__name__}: {error}"

    async def _ask(self, client: Any) -> _Primary | str:
        name = self._url.service
        services = await client.sentinel_masters()
        if name not in services:
            return f"monitors only {sorted(services)}: correct the service name in the URL"
        # The list keeps the old address until all replicas follow the new primary.
        host, port = await client.execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", name)
        service, address = services[name], (host, int(port))
        is_down = service["is_sdown"] and (service["ip"], service["port"]) == address
        return _Primary(int(service["config-epoch"]), address, is_down)
