"""Store the webhooks of a sender that gives different deliveries the same id.

The first body keeps the sender's id, under which every release looks for a duplicate. Another body
gets its digest appended. Two inbox rows record that the id is taken, and by which body.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from hashlib import sha256

from postroom._internal.logs import get_logger
from postroom.consumer import Consumer
from postroom.message import Message
from postroom.store.reserved_ids import webhook_ids
from postroom.store.statement import Statement

_log = get_logger(__name__)
_KEPT_ID_CHARACTERS = 50
"""With the digest, this fits the 255 bytes of an id in any script."""
NOT_COMPARED = (
    "its id is taken, and the bodies cannot be compared; grant the receiver's database role "
    "SELECT, INSERT and DELETE on the inbox table, and have the webhook sent again"
)


@dataclass(slots=True)
class Deduplication:
    """How one request is checked for being a duplicate."""

    by_body: bool
    is_denied: bool = False
    """The role may not write the inbox rows, so only ids can be compared."""

    async def with_fallback(self, transact: Callable[[], Awaitable[int | None]]) -> int | None:
        """Run the transaction, and repeat it if it was denied; None stands for a hidden error."""
        try:
            added = await transact()
        except Exception:
            if not self.is_denied:
                raise
            added = None
        return await transact() if added is None and self.is_denied else added


async def keep_each_body(
    consumer: Consumer,
    message: Message,
    *,
    run: Callable[[Statement], Awaitable[int]],
    keep: Callable[[Message], Awaitable[int]],
    scope: str,
) -> int:
    """Return 1 if the message was stored, or 0 for a duplicate.

    `run` and `keep` share a transaction. Only bodies of the same `scope` are compared.
    """
    store = consumer.store
    id_digest = _digest(message.id.encode())
    body_digest = _digest(f"{message.id}\n{message.type}\n".encode() + message.payload)
    id_row, body_row = webhook_ids(id_digest, body_digest, scope)
    id_mark = store.mark(consumer.name, id_row)
    body_mark = store.mark(consumer.name, body_row)

    # Concurrent deliveries of the id wait here until the first has committed.
    is_new_id = await run(id_mark)
    is_new_body = await run(body_mark)
    if is_new_body and not is_new_id:
        await run(store.unmark(body_mark))
        return await keep(replace(message, id=f"{message.id[:_KEPT_ID_CHARACTERS]}:{body_digest}"))

    added = await keep(message)
    if is_new_id and not added:
        # The stored body is unknown, so this one must not be recorded as the first.
        await run(store.unmark(body_mark))
        await run(store.unmark(id_mark))
        _log.warning(
            "webhook %s for %s counts as a duplicate by its id alone: no digest of the first "
            "body is recorded",
            message.id,
            consumer.name,
        )
    return added


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:32]
