"""The Redis and Valkey driver: topics are streams, and groups are consumer groups."""

from postroom.brokers.redis.broker import RedisBroker

__all__ = ["RedisBroker"]
