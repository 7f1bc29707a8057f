"""A base class for clusters."""

from collections.abc import Sequence
from signal import Signals

from postroom.lab.brokers.base import Server


class ServerGroup:
    """Stops, freezes and removes several servers together."""

    def __init__(self, servers: Sequence[Server]) -> None:
        """Act on the servers in this order."""
        self._servers = servers

    def stop(self) -> None:
        """Shut all servers down cleanly."""
        for server in self._servers:
            server.stop()

    def kill(self) -> None:
        """Kill all servers with SIGKILL."""
        for server in self._servers:
            server.kill()

    def signal(self, number: Signals) -> None:
        """Send all servers a signal."""
        for server in self._servers:
            server.signal(number)

    def flush(self) -> None:
        """Persist the declared topology on all servers."""
        for server in self._servers:
            server.flush()

    def remove(self) -> None:
        """Kill all servers and delete their files."""
        for server in self._servers:
            server.remove()
