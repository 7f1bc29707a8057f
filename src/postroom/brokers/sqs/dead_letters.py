"""Write, list, replay and discard dead letters.

SQS cannot peek: a reader receives the letters, which hides them from others, sorts them and
releases them. Each letter is its own message group, or it would hide the later ones of its key.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from uuid import uuid4

from postroom._internal.clock import nearest_moment, to_micros
from postroom._internal.logs import get_logger
from postroom._internal.printable import printable
from postroom._internal.store_clock import store_now
from postroom._internal.tasks import for_each, to_its_end
from postroom.broker import DeadLetter
from postroom.brokers.client import hashed_position
from postroom.brokers.mapping import parse_int64
from postroom.brokers.sqs import errors, mapping
from postroom.brokers.sqs.catalog import message_count
from postroom.brokers.sqs.client import BATCH, Client, Fields
from postroom.brokers.sqs.names import Source
from postroom.brokers.sqs.receiver import Receipt, Receiver
from postroom.errors import BrokerUnavailable, DeliveryLost, InvalidOperation
from postroom.message import Message

_MAX_REASON = 1000
_MAX_VISIBILITY = 30
_LOCK_TIMEOUT = 70
"""Seconds; longer than the lock of an interrupted command lasts."""
_EXTRA_POLLS = 2
_log = get_logger(__name__)


async def send_dead_letter(
    client: Client, source: Source, message: Message, native_id: str, reason: str, attempts: int
) -> None:
    """Add a dead letter. Raises BrokerUnavailable."""
    now = to_micros(store_now())
    rejection = mapping.Rejection(printable(reason)[:_MAX_REASON], attempts, now)
    fifo = mapping.fifo_fields(None, native_id) if source.fifo else {}
    await _send_copy(client, source.dead_queue, message, rejection, fifo)


async def read(client: Client, sources: Sequence[Source], limit: int) -> list[DeadLetter]:
    """Return the oldest dead letters."""

    async def read_source(source: Source) -> list[_Letter]:
        async with _reading(client, source) as reader:
            return await reader.scan(limit, None) if reader else []

    letters = [item for batch in await for_each(sources, read_source) for item in batch]
    return [item.letter for item in _oldest(letters, limit)]


async def remove(
    client: Client,
    sources: Sequence[Source],
    positions: Sequence[int] | None,
    limit: int,
    *,
    replay: bool,
) -> int:
    """Delete dead letters, oldest first, and return how many; `replay` first sends a copy of each.

    A letter whose copy is refused stays dead, as do the later ones of its key. That is logged, or
    raised as InvalidOperation if no letter could be replayed.
    """
    count, refusals, stopped_keys = 0, list[str](), set[str]()
    async with AsyncExitStack() as stack:
        letters: list[_Letter] = []
        wanted = None if positions is None else set(positions)
        for source in sorted(sources, key=lambda source: source.queue):  # one order of locks
            if reader := await stack.enter_async_context(_reading(client, source)):
                letters += await reader.scan(limit, wanted)
                wanted = wanted and wanted - {item.letter.position for item in letters}
        for item in _oldest(letters, limit):
            if (key := item.letter.message.key) in stopped_keys:
                continue
            try:
                await item.reader.remove(item, replay=replay)
                count += 1
            except errors.InvalidRequest as error:
                stopped_keys |= set() if key is None else {key}
                refusals.append(
                    f"dead letter {item.letter.position} and later ones of its key stay dead, "
                    f"because its copy was refused: {error.reason}"
                )
            except (BrokerUnavailable, DeliveryLost) as error:
                raise BrokerUnavailable(
                    f"stopped after {count} dead letters, and the others stay dead: {error.reason}"
                ) from error
    if refusals and not count:
        raise InvalidOperation(refusals[0], fix="raise the queue's MaximumMessageSize")
    for refusal in refusals:
        _log.warning("%s", refusal)
    return count


@dataclass(frozen=True, slots=True)
class _Letter:
    letter: DeadLetter
    native_id: str
    sent_at: int
    """By the service's clock, because those of two consumers may differ."""
    receipt: Receipt
    reader: _Reader


@dataclass(frozen=True, slots=True)
class _Reader:
    """A dead-letter queue whose lock this process has."""

    client: Client
    source: Source
    receiver: Receiver
    lock: Receiver
    token: Receipt

    async def scan(self, limit: int, positions: Collection[int] | None) -> list[_Letter]:
        """Receive letters until all, or all of these positions, are held; return the oldest."""
        letters: list[_Letter] = []
        receipts: dict[str, Receipt] = {}
        matches = extra_polls = 0
        while positions is None or matches < len(positions):
            wait = 1 if self.client.options.wait_time or extra_polls else 0
            if not (batch := await self.receiver.receive(BATCH, wait)):
                # A poll can be empty although messages are available.
                counted = message_count(await self.client.queue_attributes(self.source.dead_queue))
                if len(receipts) >= counted:
                    break
                if (extra_polls := extra_polls + 1) > _EXTRA_POLLS:
                    self._warn_of_hidden(len(receipts), counted)
                    break
            for receipt, raw in batch:
                if (earlier := receipts.setdefault(raw["MessageId"], receipt)) is not receipt:
                    self._require_held(earlier)
                    earlier.handle = receipt.handle  # a standard queue's duplicate
                    self.receiver.forget(receipt)
                elif self._is_own(raw) and (positions is None or _position(raw) in positions):
                    letters.append(self._letter(receipt, raw))
                    matches += 1
            if len(letters) > 2 * limit:
                letters = _oldest(letters, limit)
        return letters

    async def remove(self, item: _Letter, *, replay: bool) -> None:
        self._require_held(item.receipt)
        if replay:
            message = item.letter.message
            deduplication_id = f"replay-{item.native_id}"
            fifo = mapping.fifo_fields(message.key, deduplication_id) if self.source.fifo else {}
            await _send_copy(self.client, self.source.address, message, None, fifo)
        await self.receiver.delete(item.receipt)

    def _require_held(self, receipt: Receipt) -> None:
        if not (self.lock.holds(self.token) and self.receiver.holds(receipt)):
            queue = self.source.dead_queue
            raise BrokerUnavailable(
                f"a visibility timeout expired while reading {queue}: try again"
            )

    def _is_own(self, raw: Fields) -> bool:
        """Return False if the redrive policy of another queue moved the message here."""
        origin: str = raw["Attributes"].get("DeadLetterQueueSourceArn", "")
        return origin.rpartition(":")[2] in {"", self.source.queue}

    def _letter(self, receipt: Receipt, raw: Fields) -> _Letter:
        message, rejection = mapping.decode(raw, self.source)
        sent_at = (parse_int64(raw["Attributes"].get("SentTimestamp")) or 0) * 1000
        rejection = rejection or mapping.Rejection(
            "moved by the queue's redrive policy", 0, sent_at
        )
        letter = DeadLetter(
            group=self.source.group,
            position=_position(raw),
            message=message,
            reason=rejection.reason,
            attempts=rejection.attempts,
            died_at=nearest_moment(rejection.at),
        )
        return _Letter(letter, raw["MessageId"], sent_at, receipt, self)

    def _warn_of_hidden(self, received: int, counted: int) -> None:
        _log.warning(
            "%s returned %d of about %d dead letters: the count may lag by a minute, another "
            "program may be reading them, or a redrive policy moved several of one key there",
            self.source.dead_queue,
            received,
            counted,
        )


@asynccontextmanager
async def _reading(client: Client, source: Source) -> AsyncIterator[_Reader | None]:
    """Lock a dead-letter queue, or two readers would each get a part; None if it is missing."""
    url = None
    with suppress(errors.NotFound):
        if source.needs_dead_queue or await client.dead_queue_attributes(source):
            url = await client.queue_url(source.dead_queue, cached=False)
    if url is None:
        yield None
        return
    visibility = min(client.options.visibility_timeout, _MAX_VISIBILITY)
    lock_url = await client.queue_url(source.lock_queue)
    # After a crash, the lock must outlast the invisibility of the letters.
    lock = Receiver(client, lock_url, 2 * (visibility + 1))
    receiver, token = Receiver(client, url, visibility), None

    async def unlock() -> None:
        await receiver.close()
        if token is not None and not receiver.left_invisible:
            with suppress(BrokerUnavailable, DeliveryLost):
                await lock.delete(token)
        await lock.close(release=False)

    try:
        token = await _acquire(client, source, lock)
        yield _Reader(client, source, receiver, lock, token)
    finally:
        await to_its_end(unlock())


async def _acquire(client: Client, source: Source, lock: Receiver) -> Receipt:
    """Add a token to one message group, of which SQS lets only one receiver have a message."""
    url, fifo = await client.queue_url(source.lock_queue), mapping.fifo_fields("lock", uuid4().hex)
    await client.call("sqs:SendMessage", QueueUrl=url, MessageBody="lock", **fifo)
    now = asyncio.get_running_loop().time
    deadline = now() + _LOCK_TIMEOUT
    while now() < deadline:
        for token, _ in await lock.receive(1, 1):
            return token
    raise BrokerUnavailable(
        f"another command is reading {source.dead_queue}: try again when it has finished"
    )


async def _send_copy(
    client: Client, queue: str, message: Message, rejection: mapping.Rejection | None, fifo: Fields
) -> None:
    url = await client.queue_url(queue)

    async def send(*, compress: bool) -> None:
        fields = mapping.encode_copy(message, rejection, compress=compress)
        await client.call("sqs:SendMessage", QueueUrl=url, **fields, **fifo)

    try:
        await send(compress=False)
    except errors.InvalidMessage:
        await send(compress=True)  # another sender's message may leave no room for the metadata


def _position(raw: Fields) -> int:
    return hashed_position(raw["MessageId"])


def _oldest(letters: Sequence[_Letter], limit: int) -> list[_Letter]:
    return sorted(letters, key=lambda item: (item.sent_at, item.letter.died_at))[: max(limit, 0)]
