"""Read a partition, or a whole group, as its only consumer; keep the record of the members."""

from postroom.brokers.membership import Snapshot
from postroom.brokers.partitioned import PartitionReader
from postroom.brokers.redis import scripts
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.consumer import Entry, GroupMissing
from postroom.brokers.redis.protocol import command
from postroom.brokers.redis.subscription import MISSING, RedisDelivery, Subscription
from postroom.errors import BrokerUnavailable


class Partition(Subscription, PartitionReader[RedisDelivery]):
    """Reads and claims only while the partition's key names it, which the scripts check.

    So a former owner that resumes cannot take entries from between those of its successor.
    The name of its consumer must never have been used before.
    """

    async def join(self) -> None:
        """Shut out the previous owner, and claim its entries. Raises BrokerUnavailable."""
        await self.consumer.fence()
        self._to_sweep = set(self._topics)
        try:
            await super().join()
        except GroupMissing as error:
            raise BrokerUnavailable(MISSING) from error

    @property
    def is_revoked(self) -> bool:
        """Whether the partition may have another owner."""
        return self.closed or not self.usable

    def refill(self) -> None:
        """Read more, if `buffer_room` allows it."""
        self._freed()

    def _capacity(self) -> int:
        return min(super()._capacity(), self.buffer_room)

    async def _fetch(self, count: int) -> list[Entry]:
        found = await self.consumer.read_fenced(self._topics, count)
        if found is None:
            self.interrupted = True
            return []
        entries, last = found
        if not entries:
            # A script cannot block, so wait with a read that changes nothing.
            await self._blocking(self.consumer.wait(self._topics, last, int(self._block * 1000)))
        return entries

    async def _heartbeat(self) -> None:
        await super()._heartbeat()
        await self.consumer.extend_fence()

    def _drop_lost(self) -> None:
        # Entries that arrived during the heartbeat were not checked, and must not pass lost ones.
        self.interrupted |= any(delivery.lost for delivery in (*self._ready, *self._in_flight))
        super()._drop_lost()

    def _may_read(self) -> bool:
        return self.usable


class Members:
    """The `MemberStore` of one group."""

    def __init__(self, client: Client, key: bytes) -> None:
        """Keep the record under `key`."""
        self._client = client
        self._key = key

    async def read(self) -> Snapshot:
        """Return the record, with the server's time."""
        replies = await self._client.run(command("GET", self._key), command("TIME"))
        data, (seconds, micros) = map(self._client.checked, replies)
        return Snapshot(data=data or b"", now=int(seconds) * 1000 + int(micros) // 1000)

    async def replace(self, old: Snapshot, data: bytes) -> bool:
        """Write the record unless it has changed since `old`; return whether it was written."""
        reply = await self._client.script(scripts.SWAP, [self._key], data, old.data)
        return bool(self._client.checked(reply))
