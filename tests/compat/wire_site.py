"""The base class of the clients in `wire.py` and `wire_aws.py`."""

import json
from uuid import uuid4

from tests.compat.recordings import plain

GROUP = "billing"
PLACEHOLDER = "NAMESPACE"


class Site:
    """A namespace of its own on a server. Subclasses add `broker`, `read` and `write`."""

    lists_dead_letters = True
    restores_entities = False
    """Whether `restore` can create the whole topology from the result of `entities`."""
    options = {}  # noqa: RUF012 - never changed

    def __init__(self, url, stack):
        self.url, self.stack = url, stack
        self.name = f"compat-{uuid4().hex[:12]}"
        self.topic = f"{self.name}.orders"

    async def entities(self):
        """Return the stored settings of the topology that `topology` does not show."""
        return {}

    async def prepare(self):
        """Create what `read` needs."""

    async def remove(self):
        """Delete what the test created."""

    def portable(self, value):
        """Replace this namespace with the placeholder."""
        return json.loads(json.dumps(plain(value)).replace(self.name, PLACEHOLDER))

    def local(self, value):
        """Replace the placeholder with this namespace."""
        return json.loads(json.dumps(value).replace(PLACEHOLDER, self.name))
