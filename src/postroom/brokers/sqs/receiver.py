"""Receive from one queue, and keep its messages invisible until they are deleted or released.

The visibility timeout is renewed after a third of it. If it expires, the key starts again at that
message. A consumer waits for a long poll to end when it stops, and after a lost connection or a
server error.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from uuid import uuid4

from postroom._internal.logs import get_logger
from postroom._internal.tasks import for_each, wait_at_most
from postroom.brokers.sqs import errors
from postroom.brokers.sqs.client import BATCH, TRANSIENT, Client, Fields
from postroom.brokers.sqs.names import FIFO
from postroom.errors import BrokerUnavailable, DeliveryLost

_MAX_DELETE_REQUESTS = 4
_log = get_logger(__name__)


@dataclass(slots=True, eq=False)
class Receipt:
    """The handle of a received message, and the earliest event loop time that it can expire."""

    handle: str
    expires_at: float


class Receiver:
    """Renews the visibility timeout in the background until it is closed."""

    def __init__(
        self, client: Client, url: str, visibility: int, on_loss: Callable[[], None] = lambda: None
    ) -> None:
        """Keep messages invisible for `visibility` seconds; call `on_loss` if some expire."""
        self._client, self._url, self._visibility = client, url, visibility
        self._on_loss = on_loss
        self._loop = asyncio.get_running_loop()
        self._held: set[Receipt] = set()
        self._to_release: list[Receipt] = []
        self._deleting: set[Receipt] = set()
        self._to_delete: list[tuple[Receipt, asyncio.Future[BrokerUnavailable | None]]] = []
        self._deleters: set[asyncio.Task[None] | None] = set()
        self._closing = asyncio.Event()
        self._renewal_error = ""
        self._maintenance = asyncio.ensure_future(self._maintain())
        self.left_invisible = False
        """Whether a failed request may have left messages invisible until their timeout."""

    async def receive(self, count: int, wait: int) -> list[tuple[Receipt, Fields]]:
        """Wait up to `wait` seconds for up to `count` messages."""
        # The timeout starts at an unknown time during the wait.
        visibility, began = self._visibility + wait, self._loop.time()
        # With this id, a repeated request returns the messages of a lost response.
        attempt: Fields = {"ReceiveRequestAttemptId": uuid4().hex} if self._is_fifo else {}
        try:
            reply = await self._client.call(
                "sqs:ReceiveMessage",
                retry=TRANSIENT if attempt else (errors.Throttled,),
                QueueUrl=self._url,
                MaxNumberOfMessages=count,
                WaitTimeSeconds=wait,
                VisibilityTimeout=visibility,
                MessageAttributeNames=["All"],
                AttributeNames=["All"],
                **attempt,
            )
        except BaseException as error:
            self.left_invisible |= not isinstance(error, errors.Throttled | errors.AccessDenied)
            raise
        messages = reply.get("Messages", ())
        receipts = [Receipt(raw["ReceiptHandle"], began + visibility) for raw in messages]
        self._held.update(receipts)
        return list(zip(receipts, messages, strict=True))

    def holds(self, receipt: Receipt) -> bool:
        """Return whether no other receiver can have the message."""
        return receipt in self._held and self._loop.time() < receipt.expires_at

    async def delete(self, receipt: Receipt) -> None:
        """Delete a message, in a batch with others. Raises DeliveryLost or BrokerUnavailable."""
        result: asyncio.Future[BrokerUnavailable | None] = self._loop.create_future()
        self._to_delete.append((receipt, result))
        if len(self._deleters) < _MAX_DELETE_REQUESTS:
            self._deleters.add(asyncio.ensure_future(self._delete_pending()))
        self._deleting.add(receipt)
        try:
            error = await asyncio.shield(result)
        finally:
            self._deleting.discard(receipt)
        if error is not None and not isinstance(error, errors.InvalidRequest):
            raise BrokerUnavailable(error.reason)
        self._held.discard(receipt)
        if error is not None:
            raise lost()

    def forget(self, receipt: Receipt) -> None:
        """Stop using a handle, because the message has been received again."""
        self._held.discard(receipt)

    def release(self, receipts: Iterable[Receipt]) -> None:
        """Make the messages visible soon, after any renewal that is in flight."""
        for receipt in receipts:
            if self.holds(receipt):
                self._to_release.append(receipt)
                self._held.discard(receipt)

    async def close(self, timeout: float | None = None, *, release: bool = True) -> None:
        """Release all messages; if that fails, they become visible at their timeout."""
        if release:
            self.release(tuple(self._held))
        self._held.clear()
        self._closing.set()
        try:
            await asyncio.wait((self._maintenance,), timeout=timeout)
        finally:
            self.left_invisible |= self._maintenance.cancel()

    @property
    def _is_fifo(self) -> bool:
        return self._url.endswith(FIFO)

    async def _delete_pending(self) -> None:
        try:
            while batch := self._to_delete[:BATCH]:
                del self._to_delete[:BATCH]
                entries = [{"ReceiptHandle": receipt.handle} for receipt, _ in batch]
                results = await self._client.call_batch(
                    "sqs:DeleteMessageBatch", entries, QueueUrl=self._url
                )
                for (_, future), result in zip(batch, results, strict=True):
                    future.set_result(result)
        finally:
            self._deleters.discard(asyncio.current_task())

    async def _maintain(self) -> None:
        while self._to_release or not self._closing.is_set():
            await wait_at_most(self._closing.wait(), min(self._visibility / 6, 1))
            self._drop_expired()
            renew_by = self._loop.time() + self._visibility * 2 / 3
            due = [receipt for receipt in self._held if receipt.expires_at < renew_by]
            await for_each(_batches(sorted(due, key=lambda item: item.expires_at)), self._renew)
            released, self._to_release = self._to_release, []
            await for_each(_batches(released), self._make_visible)

    def _drop_expired(self) -> None:
        # A renewal also fails if a delete overtakes it.
        expired = {item for item in self._held - self._deleting if not self.holds(item)}
        if expired:
            self._held -= expired
            _log.warning(
                "the visibility timeout of %d messages in %s expired, so they will be delivered "
                "again: %s",
                len(expired),
                self._url.rpartition("/")[2],
                self._renewal_error or "this process or its event loop was blocked",
            )
            self._renewal_error = ""
            self._on_loss()

    async def _renew(self, receipts: Sequence[Receipt]) -> None:
        began = self._loop.time()
        try:
            # A hung request must leave time for another.
            async with asyncio.timeout(max(self._visibility / 3, 1)):
                results = await self._set_visibility(receipts, self._visibility)
        except TimeoutError:
            self._renewal_error, self.left_invisible = "a renewal timed out", True
            return
        for receipt, error in zip(receipts, results, strict=True):
            if error is None:
                # An expired receipt must stay expired: its delivery may be gone, and then nothing
                # would end the renewals.
                if self.holds(receipt):
                    receipt.expires_at = began + self._visibility
                elif receipt in self._held:
                    self._renewal_error = "a renewal was answered too late"
            elif receipt in self._held and receipt not in self._deleting:
                self._renewal_error = error.reason
                if isinstance(error, errors.InvalidRequest):
                    receipt.expires_at = began

    async def _make_visible(self, receipts: Sequence[Receipt]) -> None:
        for error in await self._set_visibility(receipts, 0):
            self.left_invisible |= not isinstance(error, errors.InvalidRequest | None)

    async def _set_visibility(
        self, receipts: Sequence[Receipt], seconds: int
    ) -> list[BrokerUnavailable | None]:
        entries = [
            {"ReceiptHandle": item.handle, "VisibilityTimeout": seconds} for item in receipts
        ]
        return await self._client.call_batch(
            "sqs:ChangeMessageVisibilityBatch", entries, QueueUrl=self._url
        )


def lost() -> DeliveryLost:
    """Return the error for a message that another consumer may have."""
    return DeliveryLost("its visibility timeout expired, or it was returned to its queue")


def _batches(receipts: Sequence[Receipt]) -> list[Sequence[Receipt]]:
    return [receipts[start : start + BATCH] for start in range(0, len(receipts), BATCH)]
