"""A delivery with its id, type, key and version, in the form that the inbox can store."""

import json
from collections.abc import Hashable
from dataclasses import asdict, dataclass, replace
from datetime import timedelta

from postroom._internal.cache import BoundedCache
from postroom.broker import Delivery, DeliveryFacts
from postroom.codecs.validation import (
    MAX_CONTENT_TYPE_BYTES,
    MAX_ID_BYTES,
    MAX_KEY_BYTES,
    MAX_TOPIC_BYTES,
    MAX_TYPE_BYTES,
    fit_text,
)
from postroom.consumer.result import Action
from postroom.errors import Undecodable
from postroom.message import Message, with_identity
from postroom.message.chain import POSITION

INT64_LIMIT = 2**63
UNIDENTIFIED = "postroom-unidentified"
"""The header of a stored message whose rules have failed: JSON with the fields that they saw."""


class UnidentifiedError(Undecodable):
    """A rule has failed, the message has no id, or its type is ignored.

    A separate class, so that a rule that ignores undecodable payloads does not also ignore these.
    """

    action: Action = "dead"
    """What the consumer's `errors` say about it."""
    lacks_type = False
    lacks_id = False
    """Whether the id rule has worked, and found nothing."""


@dataclass(frozen=True, slots=True)
class OriginalFields:
    """The value of the header `postroom-unidentified`."""

    id: str
    type: str
    key: str | None
    version: int | None
    native_id: str | None
    has_placeholder_id: bool


class IdentifiedDelivery:
    """A delivery whose message has been identified."""

    def __init__(
        self,
        delivery: Delivery,
        message: Message,
        *,
        requeued: RequeuedIds | None = None,
    ) -> None:
        """Wrap `delivery`, which still does the acknowledging."""
        self.message = message
        self.error: UnidentifiedError | None = None
        """Why the message must not be handled."""
        self.has_placeholder_id = False
        self.is_key_unknown = False
        """Whether it cannot be handled now, and may get a key after a fix."""
        self.former_id: str | None = None
        """The broker's id, under which the inbox may already have the message."""
        self.facts: DeliveryFacts = facts_of(delivery)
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
        return fit_text(known or repr(_content(message)), MAX_ID_BYTES)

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
    def has_broker_key(self) -> bool:
        """Whether the broker knows its key, and so can hold that key during a retry."""
        is_same = self.message.key == self._delivery.message.key
        return is_same and getattr(self._delivery, "has_broker_key", True)

    def original_fields(self) -> str:
        """Return the value of the header `postroom-unidentified`."""
        seen = self._delivery.message
        fields = seen.id, seen.type, seen.key, seen.version
        return json.dumps(asdict(OriginalFields(*fields, self.native_id, self.has_placeholder_id)))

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


class RequeuedIds:
    """The ids of requeued messages, for the rules that give a delivery a new id.

    Reusing the id on redelivery makes it possible to count a message's failures. Identical messages
    may swap ids, which is harmless because none of them has taken effect.
    """

    def __init__(self) -> None:
        self._ids = BoundedCache[Hashable, list[str]]()
        """By content. An evicted message gets a new id, as it does in another process."""

    def put(self, message: Message, assigned: str) -> None:
        """Remember the id of a message that returns to the broker."""
        content = _content(message)
        self._ids[content] = [*self._ids.get(content, ()), assigned]

    def take(self, message: Message) -> str | None:
        """Return and forget the id that a redelivered message had."""
        if not self._ids:
            return None
        content = _content(message)
        assigned = self._ids.get(content)
        if assigned is None:
            return None
        if len(assigned) == 1:
            del self._ids[content]
        return assigned.pop()


def _content(message: Message) -> Hashable:
    headers = tuple(sorted(message.headers.items()))
    return message.topic, message.type, message.id, message.key, message.payload, headers


def identity_error(delivery: Delivery) -> UnidentifiedError | None:
    """Return why the delivery could not be identified; None if it was."""
    return delivery.error if isinstance(delivery, IdentifiedDelivery) else None


def facts_of(delivery: Delivery) -> DeliveryFacts:
    """Return what the broker reports about the delivery, identified or not."""
    return delivery.facts if isinstance(delivery, IdentifiedDelivery) else DeliveryFacts(delivery)


def is_revoked(delivery: Delivery) -> bool:
    """Return whether the broker has given the delivery's partition to another process."""
    # Not through `facts_of`, because each message asks several times.
    original = delivery.facts.subject if isinstance(delivery, IdentifiedDelivery) else delivery
    return getattr(original, "is_revoked", False)


def delivery_count(delivery: Delivery) -> int | None:
    """Return how often the broker has delivered the message; None if it has no delivery limit."""
    return facts_of(delivery).delivery_count


def message_to_store(delivery: Delivery) -> Message:
    """Return the message to store, with headers for its position and for a later replay."""
    message = delivery.message
    if isinstance(delivery, IdentifiedDelivery) and delivery.error is not None:
        headers = {**message.headers, UNIDENTIFIED: delivery.original_fields()}
        message = message.with_headers(headers)
    position = facts_of(delivery).broker_position
    return message.with_headers({**message.headers, POSITION: position}) if position else message


def stable_name(delivery: Delivery) -> str | None:
    """Return a name that is stable across processes, or None if the message's id already is."""
    return delivery.stable_name if isinstance(delivery, IdentifiedDelivery) else None


def fit_to_row(message: Message, message_id: str) -> Message:
    """Return the message with this id, and with fields that every database accepts.

    NUL is escaped and overlong text is truncated; a digest of the original keeps such values
    distinct. A version that does not fit in 64 bits becomes None. If nothing needs to change, the
    same object is returned.
    """
    name = fit_text(message_id, MAX_ID_BYTES)
    kind = fit_text(message.type, MAX_TYPE_BYTES)
    topic = fit_text(message.topic, MAX_TOPIC_BYTES)
    content_type = fit_text(message.content_type, MAX_CONTENT_TYPE_BYTES)
    key = None if message.key is None else fit_text(message.key, MAX_KEY_BYTES)
    version = message.version
    if version is not None and not -INT64_LIMIT <= version < INT64_LIMIT:
        version = None
    fields = (message.id, message.type, message.topic, message.content_type)
    if (*fields, message.key, message.version) == (name, kind, topic, content_type, key, version):
        return message
    if (topic, content_type) != fields[2:]:
        message = replace(message, topic=topic, content_type=content_type)
    return with_identity(message, kind, key, version, name)


def broker_id_if_repeated(delivery: Delivery) -> str | None:
    """Return the broker's id of a message that may have been delivered before."""
    message = delivery.message
    # A rewind, or a second copy from SNS, is not reported as a redelivery.
    is_new = message.id == delivery.native_id and not delivery.redelivered
    broker_id = message.id or delivery.native_id
    return fit_text(broker_id, MAX_ID_BYTES) if broker_id and not is_new else None
