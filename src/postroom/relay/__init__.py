"""The relay: leases lanes, reads the outbox, publishes to the broker and settles the rows."""

from postroom.relay.options import RelayOptions
from postroom.relay.publisher import Answer, Carrier, RelayBroker
from postroom.relay.relay import Relay
from postroom.relay.results import Step

__all__ = ["Answer", "Carrier", "Relay", "RelayBroker", "RelayOptions", "Step"]
