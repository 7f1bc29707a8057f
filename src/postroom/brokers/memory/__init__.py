"""An in-memory broker for tests."""

from postroom.brokers.memory.broker import MemoryBroker

__all__ = ["MemoryBroker"]
