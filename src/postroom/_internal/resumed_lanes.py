"""Tell the built-in stores which lanes of a sweep nobody has swept for a while."""

from collections.abc import Iterable

from postroom.lane import Lane


class ResumedLanes(list[Lane]):
    """The lanes of a sweep; a store that does not know this class treats it as a list."""

    def __init__(self, lanes: Iterable[Lane], *, resumed: Iterable[Lane]) -> None:
        super().__init__(lanes)
        self.resumed = list(resumed)
        """Those that are new, or were paused. Their owner has none of their rows in memory."""
