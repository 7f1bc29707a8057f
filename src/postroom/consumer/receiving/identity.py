"""Assign each delivery the id that the inbox deduplicates on, before any other processing."""

from collections.abc import Hashable
from dataclasses import replace
from datetime import timedelta
from hashlib import sha256

from postroom._internal.cache import BoundedCache
from postroom.broker import Delivery
from postroom.codecs import (
    MAX_CONTENT_TYPE_BYTES,
    MAX_KEY_BYTES,
    MAX_TOPIC_BYTES,
    MAX_TYPE_BYTES,
    flaw,
)
from postroom.codecs.foreign import SERVICE_ID, sender_id
from postroom.errors import Undecodable, printable
from postroom.ids import Ids, every_delivery, own
from postroom.message import Message, new_id

_POSITION = "postroom-broker-position"
_MAX_ID_BYTES = 255
_INT64_LIMIT = 2**63
_MISSING = (
    "it has no id, so duplicates cannot be detected; set `ids` on the consumer to take the id "
    "from elsewhere"
)


class IdResolver:
    """Normalizes a delivery from any producer so that the inbox and outbox tables can store it."""

    def __init__(self, ids: Ids) -> None:
        """Use `ids` to find the id of each delivery."""
        self._ids = ids
        self._requeued = _RequeuedIds() if ids is every_delivery else None

    def __call__(self, delivery: Delivery) -> Delivery:
        """Return the delivery with an id, and with fields that fit in a row."""
        message = delivery.message
        has_own_id = bool(message.id)
        if SERVICE_ID in message.headers:
            headers = dict(message.headers)
            has_own_id = headers.pop(SERVICE_ID) != message.id
            message = message.with_headers(headers)
            delivery = IdentifiedDelivery(delivery, message)
        # Only the default rule: the inbox holds the ids that a configured one has given so far.
        if not has_own_id and self._ids is own and (identified := _with_sender_id(delivery)):
            return identified
        message_id, problem = self._id(delivery)
        stored = fit_to_row(message, message_id)
        if stored is message and problem is None and self._requeued is None:
            return delivery
        return IdentifiedDelivery(delivery, stored, problem=problem, requeued=self._requeued)

    def _id(self, delivery: Delivery) -> tuple[str, str | None]:
        """Return an id and, if it is unusable for deduplication, the reason."""
        if self._requeued is not None and delivery.redelivered:
            assigned = self._requeued.take(delivery.message)
            if assigned is not None:
                return assigned, None
        message = delivery.message
        try:
            message_id: object = self._ids(delivery)
        except Exception as error:
            problem = f"its id could not be found: {error!r}"
        else:
            if isinstance(message_id, str) and message_id:
                return message_id, None
            problem = (
                f"its id is {message_id!r:.80}, which is not a string"
                if message_id
                else _missing(message)
            )
        # The dead letter still needs an id to be stored under.
        return delivery.native_id or str(new_id()), printable(problem)


def _with_sender_id(delivery: Delivery) -> Delivery | None:
    """Return the delivery under the id from MassTransit or NServiceBus; None without one."""
    message = delivery.message
    message_id = sender_id(message)
    if not message_id or flaw(message):
        return None
    identified = IdentifiedDelivery(delivery, fit_to_row(message, message_id))
    # A rewind, or a second copy from SNS, is not reported as a redelivery.
    is_new = message.id == delivery.native_id and not delivery.redelivered
    if not is_new and (broker_id := message.id or delivery.native_id):
        identified.former_id = _fit_text(broker_id, _MAX_ID_BYTES)
    return identified


class IdentifiedDelivery:
    """A delivery whose message has been assigned its inbox id."""

    def __init__(
        self,
        delivery: Delivery,
        message: Message,
        *,
        problem: str | None = None,
        requeued: "_RequeuedIds | None" = None,
    ) -> None:
        """Wrap `delivery`, which still does the acknowledging."""
        self.message = message
        self.problem = problem
        """Why the message must not be handled; None if it has a usable id."""
        self.former_id: str | None = None
        """The broker's id, under which Postroom up to 0.3.0 may have handled or stored it."""
        self._delivery = delivery
        self._requeued = requeued

    @property
    def stable_name(self) -> str | None:
        """A name that is the same in every process, or None if the id already is.

        Identical messages share the name.
        """
        if self._requeued is None:
            return None
        message = self._delivery.message
        known = message.id or self._delivery.native_id
        return _fit_text(known or repr(_content(message)), _MAX_ID_BYTES)

    @property
    def attempt(self) -> int | None:
        """The attempt number that the broker reports."""
        return self._delivery.attempt

    @property
    def redelivered(self) -> bool:
        """Whether the broker reports a redelivery."""
        return self._delivery.redelivered

    @property
    def native_id(self) -> str | None:
        """The broker's own id for the message."""
        return self._delivery.native_id

    @property
    def broker_position(self) -> str:
        """The message's position in the broker; empty if the broker reports none."""
        return _position(self._delivery)

    async def ack(self) -> None:
        """Acknowledge the message."""
        await self._delivery.ack()

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Request a redelivery after the delay; this counts as a failed attempt."""
        self._remember()
        await self._delivery.retry(delay, reason)

    async def release(self) -> None:
        """Requeue the message immediately, without counting an attempt."""
        self._remember()
        await self._delivery.release()

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self._delivery.reject(reason)

    def _remember(self) -> None:
        if self._requeued is not None:
            self._requeued.put(self._delivery.message, self.message.id)


class _RequeuedIds:
    """The ids of requeued messages, for `every_delivery`, which gives each delivery a new id.

    Reusing the id on redelivery makes it possible to count a message's failures. Identical messages
    may swap ids, which is harmless because none of them has taken effect.
    """

    def __init__(self) -> None:
        self._ids = BoundedCache[Hashable, list[str]]()

    def put(self, message: Message, assigned: str) -> None:
        content = _content(message)
        self._ids[content] = [*self._ids.get(content, ()), assigned]

    def take(self, message: Message) -> str | None:
        if not self._ids:
            return None
        content = _content(message)
        assigned = self._ids.get(content)
        if assigned is None:
            return None
        if len(assigned) == 1:
            del self._ids[content]
        return assigned.pop()


def _missing(message: Message) -> str:
    """Return why a message without an id is refused."""
    why = flaw(message)
    return _MISSING if why is None else f"it has no id that could be read: {why}"


def _content(message: Message) -> Hashable:
    headers = tuple(sorted(message.headers.items()))
    return message.topic, message.type, message.id, message.key, message.payload, headers


class MissingIdError(Undecodable):
    """The message has no id.

    A separate class, so that a rule that ignores undecodable payloads does not also ignore these.
    """


def id_error(delivery: Delivery) -> Undecodable | None:
    """Return the error for a delivery without a usable id, or None if it has one."""
    if isinstance(delivery, IdentifiedDelivery) and delivery.problem is not None:
        return MissingIdError(delivery.problem)
    return None


def with_position(delivery: Delivery) -> Message:
    """Return the message to store, with its broker position in a header if there is one."""
    message = delivery.message
    position = _position(delivery)
    return message.with_headers({**message.headers, _POSITION: position}) if position else message


def _position(delivery: Delivery) -> str:
    # See `Positioned`; an isinstance check of a protocol is slow.
    return getattr(delivery, "broker_position", "")


def stable_name(delivery: Delivery) -> str | None:
    """Return a name that is stable across processes, or None if the message's id already is."""
    return delivery.stable_name if isinstance(delivery, IdentifiedDelivery) else None


def fit_to_row(message: Message, message_id: str) -> Message:
    """Return the message with this id, and with fields that every database accepts.

    NUL is escaped and overlong text is truncated; a digest of the original keeps such values
    distinct. A version that does not fit in 64 bits becomes None. If nothing needs to change, the
    same object is returned.
    """
    name = _fit_text(message_id, _MAX_ID_BYTES)
    kind = _fit_text(message.type, MAX_TYPE_BYTES)
    topic = _fit_text(message.topic, MAX_TOPIC_BYTES)
    content_type = _fit_text(message.content_type, MAX_CONTENT_TYPE_BYTES)
    key = None if message.key is None else _fit_text(message.key, MAX_KEY_BYTES)
    version = message.version
    if version is not None and not -_INT64_LIMIT <= version < _INT64_LIMIT:
        version = None
    fields = (message.id, message.type, message.topic, message.content_type)
    if (*fields, message.key, message.version) == (name, kind, topic, content_type, key, version):
        return message
    return replace(
        message,
        id=name,
        type=kind,
        topic=topic,
        content_type=content_type,
        key=key,
        version=version,
    )


def _fit_text(text: str, max_bytes: int) -> str:
    # A character takes at most four bytes, so short text needs no encoding to be measured.
    if "\0" not in text and (len(text) * 4 <= max_bytes or len(_bytes(text)) <= max_bytes):
        return text
    encoded = _bytes(text)
    digest = sha256(encoded).hexdigest()
    readable = encoded.replace(b"\0", b"\\x00")[: max_bytes - len(digest) - 1]
    return f"{readable.decode('utf-8', 'ignore')}~{digest}"


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")
