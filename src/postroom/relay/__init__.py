"""The relay: leases lanes, reads the outbox, publishes to the broker and settles the rows."""

from postroom.relay.carrier import Answer, Carrier, RelayBroker
from postroom.relay.options import RelayOptions
from postroom.relay.relay import Relay
from postroom.relay.step import Step

__all__ = ["Answer", "Carrier", "Relay", "RelayBroker", "RelayOptions", "Step"]
