"""The time limit of a handler."""

from typing import NamedTuple

from postroom.errors import HandlerTimeout


class Timeout(NamedTuple):
    """How long one call of the named handler may take."""

    handler: str
    seconds: float

    def error(self) -> HandlerTimeout:
        """Return the error for a call that took longer."""
        return HandlerTimeout(f"handler {self.handler} exceeded its timeout of {self.seconds:g} s")
