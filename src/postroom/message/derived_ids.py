"""Derive the ids of follow-up messages, so that a handler that runs again puts the same ones.

An id depends on the consumer, its tenant and the handled message's id, and on the put:

- An event or task contributes its type, topic and key.
- A webhook contributes its endpoint, type and key.
- A Celery or Django task contributes its name.
- A put without an inbox row also contributes its payload, in which the order of a set or a Protobuf
  map does not count.

Puts that agree in all of these are told apart by their order. Only a reprocess derives new ids.
If the outbox still has a derived id, the put writes nothing. Except on MySQL, finding that out
costs an index lookup, and a warning is logged.
"""

import hashlib
import json
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from itertools import count
from typing import Any

from postroom._internal.logs import warn_once
from postroom.errors import PutRefused
from postroom.message import Message, made_at, new_id_text

REPROCESS = "postroom-reprocess"
"""The header that counts how often an operator has had a stored message reprocessed."""
MOVED_FROM = "postroom-moved-from"
"""The header with the first consumer of a moved message, for its idempotency keys and puts."""
_VERSION_GROUP = "8000"
"""UUID version 8, which has no time: the cause's time would misstate a follow-up's order."""
_NO_CAUSE = "a put's id is derived from the message that caused it, which is unknown in a batch"
_NO_CAUSE_FIX = "use context.put, or context.each[i].put in a batch handler"

Identity = Sequence[str | None]


class DerivedIds:
    """The ids of one attempt at one message. No release may change how they are computed."""

    def __init__(
        self,
        consumer: str,
        tenant: str | None,
        cause: Message,
        *,
        by_content: bool,
        is_default: bool = False,
    ) -> None:
        """Set `by_content` for puts that commit without an inbox row.

        The next run then sees this run's writes, and may put the next message in the same position.
        """
        self.consumer = consumer
        self.is_default = is_default
        """Whether `derive_ids` is unset; only puts in the handler's transaction then get them."""
        self._tenant = tenant
        self._cause = cause
        self.by_content = by_content
        self._ordinals: dict[Identity, Iterator[int]] = {}

    def next_id(self, identity: Identity, content: bytes) -> str:
        """Return the id of the next message with this identity."""
        content_hash = hashlib.sha256(content).hexdigest() if self.by_content else None
        identity = (*identity, content_hash)
        ordinal = next(self._ordinals.setdefault(identity, count()))
        headers = self._cause.headers
        first_consumer = headers.get(MOVED_FROM, self.consumer)
        origin = (first_consumer, self._tenant, self._cause.id, headers.get(REPROCESS))
        name = json.dumps([origin, identity, ordinal])
        digits = hashlib.sha256(name.encode()).hexdigest()
        return f"{digits[:8]}-{digits[8:12]}-{_VERSION_GROUP}-8{digits[12:15]}-{digits[15:27]}"


class BatchIds:
    """Handles the puts of a batch transaction that belong to no single message."""

    by_content = False

    def __init__(self, consumer: str, *, is_default: bool) -> None:
        self.consumer = consumer
        self.is_default = is_default
        self._in_handler = False
        self._refused = False

    def next_id(self, identity: Identity, content: bytes) -> str:
        """Refuse the put, unless the transaction may have committed already."""
        del identity, content
        if self._in_handler:
            self.refuse()
        problem = f"{_NO_CAUSE} in a commit hook, so its id is random"
        warn_once(f"consumer {self.consumer}", problem, _NO_CAUSE_FIX)
        return new_id_text()

    def refuse(self) -> None:
        """Fail the batch; the consumer then handles its messages one at a time."""
        self._refused = True
        problem = f"{_NO_CAUSE}, so such batches are split"
        warn_once(f"consumer {self.consumer}", problem, _NO_CAUSE_FIX)
        raise PutRefused(f"{_NO_CAUSE}; {_NO_CAUSE_FIX}")

    def __enter__(self) -> None:
        """Refuse puts during a handler."""
        self._in_handler = True

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Fail even if the handler has caught the refusal."""
        self._in_handler = False
        if self._refused and kind is None:
            self.refuse()


current_ids = ContextVar[DerivedIds | BatchIds | None]("postroom_derived_ids", default=None)
connections_in_use: dict[int, Any] = {}
"""By its `id`: each connection on which a consumer of this process is working."""


def random_ids() -> AbstractContextManager[None]:
    """Return a block whose puts get no derived ids."""
    return _using(None)


def without_cause(consumer: str, *, is_default: bool) -> AbstractContextManager[None]:
    """Mark a transaction that has no single message, in a consumer that derives ids."""
    return _using(BatchIds(consumer, is_default=is_default))


@contextmanager
def _using(ids: BatchIds | None) -> Iterator[None]:
    token = current_ids.set(ids)
    try:
        yield
    finally:
        current_ids.reset(token)


def refusing_puts_without_cause() -> AbstractContextManager[None]:
    """Return the block for a handler of a batch."""
    ids = current_ids.get()
    return ids if isinstance(ids, BatchIds) else nullcontext()


def requested_ids() -> DerivedIds | BatchIds | None:
    """Return the ids for a message that is built before its transaction is known."""
    ids = current_ids.get()
    return None if ids is None or ids.is_default else ids


def follow_up_id(identity: Identity, content: bytes) -> str:
    """Return a derived id in a handler with `derive_ids=True`, and a random one elsewhere."""
    ids = requested_ids()
    return new_id_text() if ids is None else ids.next_id(identity, content)


def require_single_cause() -> None:
    """Refuse a put in a batch, for a commit hook that is known to run before the commit."""
    if isinstance(ids := current_ids.get(), BatchIds):
        ids.refuse()


def is_derived(message_id: str) -> bool:
    """Return whether the id has the form of a derived one."""
    return message_id[14:18] == _VERSION_GROUP


def warn_if_random(message: Message) -> None:
    """Warn if a handler with `derive_ids` puts a prebuilt message with a generated id."""
    ids = requested_ids()
    if ids is not None and made_at(message.id) is not None:
        warn_once(
            f"consumer {ids.consumer}",
            f"derive_ids does not replace the id of a prebuilt {message.type} message",
            "put the event itself, or set id=str(UUID(context.idempotency_key(STEP)))",
        )
