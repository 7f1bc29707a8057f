"""`doctor` takes no relay of 0.6.0 or later for an older one, whichever release it belongs to."""

import re

from postroom.relay.names import predates_broker_fields
from tests.compat import relay_names
from tests.compat.recordings import each_release, load

pytestmark = each_release("relay-names.json")


def test_a_released_relay_counts_as_current(release):
    names = load(release / "relay-names.json")

    assert [predates_broker_fields(name) for name in names] == [False, False]


async def test_relays_are_named_as_released(release):
    def endings(names):
        """Return what follows the random part, without its numbers."""
        return [re.sub(r"\d+", "0", re.split(r"-[0-9a-f]{8}\b", name)[-1]) for name in names]

    assert endings(await relay_names.record()) == endings(load(release / "relay-names.json"))
