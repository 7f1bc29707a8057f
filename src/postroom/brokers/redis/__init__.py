"""The Redis and Valkey driver: topics are streams, and groups are consumer groups.

A batch is a transaction, because single messages cost a round trip each, and a Lua script would
copy every field. The retries of redis-py are off, because they could reorder a batch. Redis Cluster
is not supported, because a script's keys must share a hash slot.

Consumers acknowledge and retry through scripts that check the entry's owner, which `XACK` and
`XCLAIM` do not. A retry stays pending, because a new entry would reach every group.

A batch can arrive just after lost partitions return. So a relay reads their number after each
transaction, and resends misplaced messages. The owner of partition 0 copies such entries to their
partition instead of delivering them.
"""

import redis

from postroom.brokers.redis.broker import RedisBroker
from postroom.connections.detect import require_release

require_release("redis-py", redis.__version__, (8, 0))

__all__ = ["RedisBroker"]
