"""The relay: leases lanes, reads the outbox, publishes to the broker and settles the rows."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.relay.options import RelayOptions

if TYPE_CHECKING:
    from postroom.relay.publisher import RelayBroker
    from postroom.relay.relay import Relay
    from postroom.relay.results import Step
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "Relay": "relay",
            "RelayBroker": "publisher",
            "Step": "results",
        },
    )

__all__ = ["Relay", "RelayBroker", "RelayOptions", "Step"]
