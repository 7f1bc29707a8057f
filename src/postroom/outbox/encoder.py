"""Turn the events of a put into checked messages, with their topics, chain headers and traces."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from postroom.broker import with_defaults
from postroom.codecs.encoding import (
    PutOptions,
    encode_to,
    from_prebuilt,
)
from postroom.codecs.validation import check
from postroom.connections.captures import captures
from postroom.errors import InvalidMessage, PutRefused, RefusedForGood
from postroom.message import FIELDS, Limits, Message
from postroom.message.chain import chained, headers_size
from postroom.message.derived_ids import (
    DerivedIds,
    current_ids,
    random_ids,
    warn_if_random,
)
from postroom.outbox.put import EncodedPut, PutCall, hide_frames_if_sensitive
from postroom.policies.route import Route, Routes
from postroom.store import Writer
from postroom.store.external import check_message
from postroom.tracing import tracer

_UNCHANGED = nullcontext()


class Encoder:
    """Encodes each put once; in a test, the store's `Capture` records the events."""

    def __init__(self, store: Writer, routes: Routes, limits: Limits) -> None:
        """Encode for this store's outbox."""
        self.store = store
        self.limits = limits
        self.destination_of = _by_type(routes)
        self.external = frozenset(route.name for route in routes.external)
        """The routes that a connector publishes."""
        self._routes = routes
        self._has_destinations = any(route.destination for route in routes)

    def encode(self, call: PutCall) -> tuple[EncodedPut, AbstractContextManager[object]]:
        """Return the messages, and a block whose exit ends their spans. Raises PutRefused."""
        events, options, unique = call.events, call.options, call.unique
        tracing = tracer()
        messages = tuple([self._message(event, options, not tracing.enabled) for event in events])
        if unique is not None and messages:
            from postroom.outbox import claims  # noqa: PLC0415 - only for unique puts

            places = self.destination_of(messages[0].type).places
            messages = (claims.marked(self.store, messages[0], unique, places),)
        self.limits.check(messages)
        if self.external:
            self._check_external(messages)
        if len(messages) > 1:
            require_distinct_ids(messages)
        spans: AbstractContextManager[object] = _UNCHANGED
        if tracing.enabled:
            messages, spans = tracing.put(messages, self.limits.max_headers_bytes)
        if captures and (capture := captures.get(id(self.store))):
            capture.encoded(events, messages)
        return EncodedPut(messages, unique), spans

    def prepare(self, call: PutCall) -> EncodedPut:
        """Encode a put that is written later; its spans end now."""
        try:
            put, spans = self.encode(call)
            with spans:
                for message in put.messages:
                    self.destination_of(message.type)  # raises if it matches no route
        except BaseException as error:
            hide_frames_if_sensitive(error, call.events, call.options)
            raise
        return put

    def _check_external(self, messages: tuple[Message, ...]) -> None:
        for each in messages:
            for route in self.external.intersection(self.destination_of(each.type).places):
                if reason := self.store.external_refusal(route):
                    raise PutRefused(reason)
                check_message(each, route)

    def _message(self, event: object, options: PutOptions, copy_trace: bool) -> Message:
        limit = self.limits.max_headers_bytes
        if not isinstance(event, Message):
            message = encode_to(event, options, self._topic_of, current_ids.get())
            message = chained(message, trace=copy_trace, max_header_bytes=limit)
        else:
            message = from_prebuilt(event, options)
            message = chained(message, trace=copy_trace, max_header_bytes=limit)
            check(message)
            warn_if_random(message)
            if not message.topic:
                message = replace(message, topic=self._topic_of(message.type))
        if self._has_destinations or (message.headers and FIELDS in message.headers):
            return self._fit_to_broker(message)
        return message

    def _fit_to_broker(self, message: Message) -> Message:
        """Refuse what the broker cannot carry, but drop such fields of a received message."""
        route = self._routes.of_type(message.type)
        if route is None:
            return message
        refusal = self._refusal(route, message)
        is_broker_known = not route.uses_broker or route.broker in self._routes.brokers
        size = headers_size(message.headers)
        may_forward = is_broker_known and not refusal and size <= self.limits.max_headers_bytes
        if not may_forward and message.broker_fields.is_received:
            headers = {name: text for name, text in message.headers.items() if name != FIELDS}
            message = message.with_headers(headers)
            refusal = self._refusal(route, message)
        if refusal:
            raise InvalidMessage(f"{message.type}: {refusal}")
        return message

    def _refusal(self, route: Route, message: Message) -> str | None:
        broker = self._routes.brokers.get(route.broker) if route.uses_broker else None
        try:
            if route.external:
                message.broker_fields.require_only(f"the connector of the route {route.name!r}")
            elif broker is not None and (route.destination or FIELDS in message.headers):
                with_defaults(broker).check_fields(message, route.destination)
        except RefusedForGood as error:
            return error.reason
        return None

    def _topic_of(self, name: str) -> str:
        return self.destination_of(name).topic


def require_distinct_ids(messages: Sequence[Message]) -> None:
    """Raise InvalidMessage if one statement would insert an id twice."""
    if len({message.id for message in messages}) < len(messages):
        raise InvalidMessage("two messages of one call have the same id; put each once")


async def in_codec_thread[T](work: Callable[[], T]) -> T:
    """Run work with a blocking codec in a thread."""
    from postroom.codecs.blocking import in_thread  # noqa: PLC0415 - only for such codecs

    return await in_thread(work)


def ids_for(connection: object) -> AbstractContextManager[None]:
    """Return the block that encodes a put on this connection or session.

    A handler's second transaction commits even if the attempt fails. With the same id, the put of
    its retry would be dropped.
    """
    ids = current_ids.get()
    if not (isinstance(ids, DerivedIds) and ids.is_default):
        return _UNCHANGED
    from postroom.connections.handlers.second_transactions import is_second_transaction  # noqa: PLC0415

    return random_ids() if is_second_transaction(connection) else _UNCHANGED


class _Destination(NamedTuple):
    """The topic and outbox routes of a message type."""

    topic: str
    places: tuple[str, ...]


def _by_type(routes: Routes) -> Callable[[str], _Destination]:
    """Return a cached lookup from type name to destination; a process puts few types."""

    @lru_cache(maxsize=1024)
    def destination_of(name: str) -> _Destination:
        route = routes.of(Message(type=name, payload=b"", id=""))
        if route is None:
            raise PutRefused(
                f"no route takes messages of type {name}; add the type to a route, or let the "
                "route `default` take '*'"
            )
        return _Destination(route.topic or name, route.places)

    return destination_of
