"""A bounded dictionary for state about messages that may never be redelivered."""

from collections import OrderedDict

_MAX_SIZE = 10_000


class BoundedCache[K, V](OrderedDict[K, V]):
    """A dictionary that keeps only the most recently written entries."""

    def __setitem__(self, key: K, value: V) -> None:
        """Set the item, and evict the least recently written one if the limit is exceeded."""
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > _MAX_SIZE:
            self.popitem(last=False)
