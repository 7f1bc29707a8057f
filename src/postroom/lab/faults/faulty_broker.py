"""A broker wrapper that injects the faults listed in a control file."""

import asyncio
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from postroom.broker import BrokerFeatures
from postroom.errors import BrokerError, BrokerUnavailable, OutcomeUnknown, RefusedForNow
from postroom.message import Message
from postroom.relay import RelayBroker

_POLL_INTERVAL = 0.02


@dataclass(frozen=True, slots=True, kw_only=True)
class Faults:
    """The active broker faults; none by default."""

    delay: float = 0
    """Delay before each publish, in seconds."""
    hang: bool = False
    """Publish half of each batch, then time out for all of it."""
    capacity: float = 0
    """Throughput limit in messages per second; 0 for no limit."""
    refuse: Mapping[str, int] = field(default_factory=dict)
    """How many times each message id is temporarily refused, per process."""
    refuse_every: int = 0
    """Refuse about one message in n, chosen by id, once per process."""
    closes_on: tuple[str, ...] = ()
    """Message ids that make the broker close the connection with an error."""
    closes: int = 0
    """How many times each of them does so, per process; 0 for always."""
    gate: tuple[str, ...] = ()
    """Message ids whose publish blocks while they are listed here."""

    def write(self, path: Path) -> None:
        """Activate these faults atomically for all processes."""
        new = path.with_suffix(".new")
        new.write_text(json.dumps(asdict(self)))
        new.replace(path)

    @staticmethod
    def read(path: Path) -> Faults:
        """Return the active faults."""
        try:
            fields: dict[str, Any] = json.loads(path.read_text())
        except FileNotFoundError:
            return Faults()
        for name in ("closes_on", "gate"):
            fields[name] = tuple(fields[name])
        return Faults(**fields)


class FaultyBroker:
    """A `RelayBroker` wrapper that applies the active faults."""

    def __init__(self, broker: RelayBroker, path: Path) -> None:
        """Wrap the broker; `path` is the file that lists the faults."""
        self._broker = broker
        self._path = path
        self._refused: Counter[str] = Counter()
        self._closed: Counter[str] = Counter()

    @property
    def features(self) -> BrokerFeatures:
        """The broker's features, except that a refusal does not stop the rest of its key."""
        return replace(self._broker.features, refusal_stops_key=False)

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages, subject to the active faults."""
        faults = Faults.read(self._path)
        if await self._wait_for_gate(messages, timeout):
            return [_timed_out() for _ in messages]
        if faults.hang:
            await self._broker.publish(messages[: len(messages) // 2], timeout=timeout)
            await asyncio.sleep(timeout.total_seconds())
            return [_timed_out() for _ in messages]
        if closing := {message.id for message in messages} & set(self._closing_ids(faults)):
            return await self._close(messages, closing, timeout)
        if faults.delay:
            await asyncio.sleep(min(faults.delay, timeout.total_seconds()))
        return await self._accept(messages, faults, timeout)

    async def ping(self) -> None:
        """Ping the broker; raise BrokerUnavailable while `hang` is set."""
        if Faults.read(self._path).hang:
            raise BrokerUnavailable("the broker accepts connections but does not reply")
        await self._broker.ping()

    async def _wait_for_gate(self, messages: Sequence[Message], timeout: timedelta) -> bool:
        """Wait until no message is listed in `gate`; return True on timeout."""
        ids = {message.id for message in messages}
        deadline = asyncio.get_running_loop().time() + timeout.total_seconds() * 0.9
        while ids & set(Faults.read(self._path).gate):
            if asyncio.get_running_loop().time() > deadline:
                return True
            await asyncio.sleep(_POLL_INTERVAL)
        return False

    def _closing_ids(self, faults: Faults) -> Sequence[str]:
        limit = faults.closes
        return [id_ for id_ in faults.closes_on if not limit or self._closed[id_] < limit]

    async def _close(
        self, messages: Sequence[Message], closing: set[str], timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Simulate a closed connection at the first of `closing`; earlier messages arrive."""
        first = next(i for i, message in enumerate(messages) if message.id in closing)
        self._closed[messages[first].id] += 1
        if first:
            await self._broker.publish(messages[:first], timeout=timeout)
        reply = "406 PRECONDITION_FAILED: a header that this broker cannot store"
        return [
            OutcomeUnknown("the broker closed the channel", error_reply=reply) for _ in messages
        ]

    async def _accept(
        self, messages: Sequence[Message], faults: Faults, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        refused = [self._refuses(message, faults) for message in messages]
        passed = [m for m, no in zip(messages, refused, strict=True) if not no]
        late = 0
        if faults.capacity:
            room = int(faults.capacity * timeout.total_seconds())
            late = max(len(passed) - room, 0)
            await asyncio.sleep(min(len(passed), room) / faults.capacity)
        accepted = passed[: len(passed) - late]
        results: list[BrokerError | None] = []
        if accepted:
            results.extend(await self._broker.publish(accepted, timeout=timeout))
        results.extend(_timed_out() for _ in range(late))
        rest = iter(results)
        return [
            RefusedForNow("no queue is bound for the message yet") if no else next(rest)
            for no in refused
        ]

    def _refuses(self, message: Message, faults: Faults) -> bool:
        times = faults.refuse.get(message.id, 0)
        if (
            not times
            and faults.refuse_every
            and int(message.id[-4:], 16) % faults.refuse_every == 0
        ):
            times = 1
        if self._refused[message.id] >= times:
            return False
        self._refused[message.id] += 1
        return True


def _timed_out() -> OutcomeUnknown:
    return OutcomeUnknown("no reply within the timeout", timed_out=True)
