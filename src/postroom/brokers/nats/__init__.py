"""NATS JetStream driver: topics are subjects of a stream, and groups are durable pull consumers."""

from postroom.brokers.nats.broker import NatsBroker

__all__ = ["NatsBroker"]
