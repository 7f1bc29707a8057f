"""The destination of a relay's messages: a broker, or a consumer's own handlers."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Protocol, runtime_checkable

from postroom.broker import BrokerFeatures, Pipelining, Publisher
from postroom.cloudevents import event_of
from postroom.errors import BrokerError
from postroom.lane import Lane
from postroom.message import Entry, Message
from postroom.outcome import Dead, Retry
from postroom.route import Route

Answer = BrokerError | Retry | Dead | None
"""The result for one entry.

None means success. The relay maps a BrokerError to an outcome. Retry and Dead are outcomes that the
carrier has already decided.
"""


@runtime_checkable
class Carrier(Protocol):
    """Delivers the entries of a route to their destination."""

    @property
    def stops_key(self) -> bool:
        """Whether the carrier skips the later entries of a key after one fails."""
        ...

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Deliver the entries in order; return one result for each, within the timeout."""
        ...

    async def ping(self) -> None:
        """Return if the next `carry` can succeed; raise BrokerUnavailable otherwise."""
        ...


@runtime_checkable
class RelayBroker(Publisher, Protocol):
    """What a relay needs of a broker: its publishing side."""

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        ...


class ToBroker:
    """A carrier that publishes to a broker."""

    def __init__(self, broker: RelayBroker, route: Route) -> None:
        """Publish to `broker` with the settings of `route`."""
        self._broker = broker
        self._source = route.cloudevents
        pipelined = route.pipelined_keys or route.at_most_once
        self._publish = (
            broker.publish_pipelined
            if pipelined and isinstance(broker, Pipelining)
            else broker.publish
        )

    @property
    def stops_key(self) -> bool:
        """Whether the broker itself skips the later messages of a key after a refusal."""
        return self._broker.features.refusal_stops_key

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Publish the messages."""
        epochs = {number: str(lane.epoch) for number, lane in lanes.items()}
        messages = [_labelled(entry, epochs[entry.lane]) for entry in entries]
        if self._source is not None:
            messages = [event_of(message, self._source) for message in messages]
        return await self._publish(messages, timeout=timeout)

    async def ping(self) -> None:
        """Probe the broker."""
        await self._broker.ping()


def carrier_of(taker: RelayBroker | Carrier, route: Route) -> Carrier:
    """Return `taker` if it is a carrier; otherwise wrap the broker in one."""
    return taker if isinstance(taker, Carrier) else ToBroker(taker, route)


def why(answer: BrokerError | Retry | Dead) -> str:
    """Return the error text of a failed result."""
    return answer.reason if isinstance(answer, BrokerError) else answer.error


def _labelled(entry: Entry, epoch: str) -> Message:
    """Add the seq and epoch headers. They are for debugging only; nothing may depend on them."""
    message = entry.message
    labels = {"postroom-seq": str(entry.seq), "postroom-epoch": epoch}
    return message.with_headers({**message.headers, **labels} if message.headers else labels)
