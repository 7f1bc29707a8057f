"""A base class for brokers on which a unique name is enough to isolate a shop."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Protocol

from postroom.lab.brokers.base import Place, ShopBroker
from postroom.lab.brokers.urls import address, parted
from postroom.lab.servers.process import PID_FILE


class Greeted(ShopBroker, Protocol):
    """A `ShopBroker` with a connection check."""

    def greet(self) -> None:
        """Raise Unusable if the server is unreachable or denies access."""
        ...


class ByName(ABC):
    """The part of `Kind` that these brokers share."""

    pid_files = (PID_FILE,)

    @abstractmethod
    def shop(self, address: str) -> Greeted:
        """Return the `ShopBroker` for this URL."""

    def place(self, url: str) -> Place:
        """Return a `Place` that adds the name to the URL and keeps the server's options."""
        server, options = parted(url)
        return lambda name, shared: address(
            server, name=name, shared="1" if shared else "", **options
        )

    def visit(self, url: str) -> tuple[Place, Sequence[str]]:
        """Check access to a user's server, and return a `Place` for it."""
        place = self.place(parted(url)[0])
        self.shop(place("postroom-lab", False)).greet()  # noqa: FBT003 - `Place` is positional
        return place, ()
