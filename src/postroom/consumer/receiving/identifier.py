"""Give each delivery its id, type, key and version, before any other processing.

A received message is sensitive if its handler's class has `sensitive=True`. If `type_from` fails,
the message counts as sensitive if any of the consumer's classes is.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import cast

from postroom._internal.sensitive_errors import hide_text
from postroom.broker import Delivery, DeliveryFacts, Sample, Source
from postroom.codecs.blocking import decode_in_thread, outage_in
from postroom.codecs.decoding import Body
from postroom.codecs.envelope import flaw
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.foreign import SERVICE_ID, sender_id
from postroom.codecs.serializers import reader
from postroom.consumer.attempts.rule_counts import RuleCounts
from postroom.consumer.attempts.skips import Skips
from postroom.consumer.derived import failure_policy, payload_limit
from postroom.consumer.failures import reason_of
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.codec_choice import body_codec, lacks_protobuf_class
from postroom.consumer.receiving.copied_headers import CopiedHeaders
from postroom.consumer.receiving.envelopes import event_to_handle, was_put_wrapped
from postroom.consumer.receiving.identity import (
    UNIDENTIFIED,
    IdentifiedDelivery,
    OriginalFields,
    RequeuedIds,
    UnidentifiedError,
    broker_id_if_repeated,
    fit_to_row,
    identity_error,
)
from postroom.consumer.receiving.rules import Rules, Warn, as_sensitive
from postroom.consumer.result import Action
from postroom.consumer.versions import ParkGaps
from postroom.errors import CodecUnavailable, Undecodable
from postroom.ids import OptionalId, every_delivery, own
from postroom.message import Message, is_sensitive, new_id, with_identity
from postroom.policies.retry import RetryAfter
from postroom.policies.route import task_name

_IGNORED_BEFORE_WARNING = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class _SampledDelivery(Sample):
    """What a rule can read of a delivery, for a message that no broker is delivering."""

    attempt: int | None = None
    redelivered: bool = False


class Identifier:
    """Normalizes a delivery from any producer so that the inbox and outbox tables can store it."""

    def __init__(
        self,
        options: ConsumerOptions,
        warn: Warn = lambda _problem, _fix: None,
        *,
        counts: RuleCounts | None = None,
        skips: Skips | None = None,
    ) -> None:
        self.counts = counts or RuleCounts(options)
        self._is_id_optional = False
        while isinstance(options.ids, OptionalId):
            self._is_id_optional = True
            options = replace(options, ids=options.ids.rule)
        self._skips = skips
        self._options = options
        self._handlers = options.handlers
        self._policy = failure_policy(options)
        self._max_bytes = payload_limit(options)
        self._blocking_codecs = [codec for codec in self._handlers.codecs if codec.blocking]
        self._may_block = bool(self._blocking_codecs)
        self._decodes_keys = any(codec.decode_key for codec in self._handlers.codecs)
        self._warn = warn
        self._unreported: deque[tuple[str, str]] = deque()
        """The warnings from a thread, which `run` reports on the event loop."""
        self._rules = Rules(options, self._warn_later if self._may_block else warn, self.counts)
        self._copied_headers = CopiedHeaders(options, self._rules.warn)
        self._has_topics = any(topic for _, topic in self._handlers.types())
        self._requeued = RequeuedIds()
        self._has_source = options.source != Source()
        self._reads_foreign_format = self._has_source or any(
            (options.type_from, options.key_from, options.version_from)
        )
        """Whether it has a source, or a rule other than `ids`."""
        self._counts_every_version = isinstance(options.versions, ParkGaps)
        self._ignored_so_far: int | None = 0
        """None once a delivery was not ignored."""
        self._ignored_failures = 0
        self.has_rules = (
            self._reads_foreign_format or self._is_id_optional or options.ids is not own
        )
        self._expects_keys = options.key_from is not None or options.handlers.declares_keys
        self.is_active = self.has_rules or self._decodes_keys or self._handlers.has_declarations
        """Whether a rule or a class can add anything to a message's own fields."""

    def _warn_later(self, problem: str, fix: str) -> None:
        self._unreported.append((problem, fix))

    async def run[T](self, work: Callable[[], T]) -> T:
        """Run work that identifies or decodes; in a thread if a codec may block."""
        if not self._may_block:
            return work()
        try:
            return await decode_in_thread(work, self._blocking_codecs)
        finally:
            while self._unreported:
                self._warn(*self._unreported.popleft())

    async def of_delivery(self, delivery: Delivery) -> Delivery:
        """Identify a delivery; a codec's outage gives an error that pauses the consumer.

        One that is to be ignored is counted here, because only its acknowledgement is left.
        """
        try:
            result = await self.run(lambda: self(delivery)) if self._may_block else self(delivery)
        except CodecUnavailable as outage:
            identified = IdentifiedDelivery(delivery, delivery.message)
            identified.error = UnidentifiedError(outage.reason)
            identified.error.action = "pause"
            return identified
        error = None if result is delivery else identity_error(result)
        if error is not None and error.action == "ignore" and self._skips is not None:
            self._skips.add(result.message, "ignored")
        return result

    def __call__(self, delivery: Delivery) -> Delivery:
        """Return the delivery with its identity, and with fields that fit in a row."""
        if with_timestamp := DeliveryFacts(delivery).with_timestamp:
            identified = self._of_record(delivery, with_timestamp)
        else:
            identified = self._identify(delivery)
        if self._has_topics:
            self._rules.check_topic(identified.message)
        return identified

    def _of_record(
        self, record: Delivery, with_timestamp: Callable[[Message], Message]
    ) -> Delivery:
        delivery = record
        if not self._has_source:
            message = self._copied_headers.choose(record.message, DeliveryFacts(record).as_foreign)
            if message is not record.message:
                delivery = IdentifiedDelivery(record, message)
        identified = self._identify(delivery)
        if not isinstance(identified, IdentifiedDelivery):
            identified = IdentifiedDelivery(identified, identified.message)
        # Last, because an `ids` function may hash the headers, and a resent record has a new time.
        identified.message = with_timestamp(identified.message)
        return identified

    def _identify(self, delivery: Delivery) -> Delivery:
        message = delivery.message
        if self.has_rules or self._decodes_keys or not message.id or SERVICE_ID in message.headers:
            identified = self._by_rules(delivery)
        else:
            if self.is_active:
                message = self._rules.with_declared(message)
            message = fit_to_row(message, message.id)
            if message is delivery.message and (message.key is not None or not self._expects_keys):
                return delivery
            identified = IdentifiedDelivery(delivery, message)
        if identified.message.key != delivery.message.key:
            self._rules.check_order(delivery, identified.message)
        elif identified.message.key is None and (
            self._expects_keys or self.has_rules or identified.error
        ):
            self._check_missing_key(identified)
        return identified

    def _check_missing_key(self, identified: IdentifiedDelivery) -> None:
        message = identified.message
        error = identified.error
        if error is None:
            identified.is_key_unknown = self._rules.is_key_unknown(message)
        else:
            identified.is_key_unknown = error.action != "ignore"
        if identified.is_key_unknown and self._expects_keys:
            self._rules.warn(
                "a message cannot be handled and its key is unknown, so later messages of that "
                "key may pass it",
                "correct what its error names; until then, `postroom pause` keeps the order",
            )
        elif error is None and (self._options.key_from or self._options.version_from):
            fix = "set or correct `key_from`, or declare the key in @message"
            self._warn_if_handled(message, "has no key", fix)

    def _warn_if_handled(self, message: Message, problem: str, fix: str) -> None:
        if self._handlers.find(message) is not None:
            self._rules.warn(f"{self._handlers.type_of(message)} {problem}", fix)

    def of_sample(self, sample: Sample) -> Delivery:
        """Identify a message that is not being delivered; the result cannot be acknowledged."""
        return self(_as_delivery(sample))

    def of_dead_letter(self, message: Message) -> Message:
        """Identify a broker's dead letter; it keeps an id of its own, which commands may name."""
        identified = self._by_rules(_as_delivery(Sample(message=message)))
        if message.id or identified.has_placeholder_id or identified.stable_name is not None:
            return replace(identified.message, id=message.id)
        return identified.message

    def _unwrapped(self, delivery: Delivery) -> Delivery:
        if event := event_to_handle(self._options, delivery.message):
            return IdentifiedDelivery(delivery, event)
        if was_put_wrapped(self._options, delivery.message):
            self._rules.warn(
                f"{delivery.message.type} is a CloudEvent's envelope that Postroom has sent, so "
                "its handler gets the envelope, and its id is not the event's",
                'if it needs the data, see "Moving its producer" on the page CloudEvents',
            )
        return delivery

    def _by_rules(self, delivery: Delivery) -> IdentifiedDelivery:
        delivery = self._unwrapped(delivery)
        message = delivery.message
        has_own_id = bool(message.id)
        if SERVICE_ID in message.headers:
            headers = dict(message.headers)
            has_own_id = headers.pop(SERVICE_ID) != message.id
            delivery = IdentifiedDelivery(delivery, message.with_headers(headers))
        body = Body(delivery.message, self._max_bytes)
        errors: list[UnidentifiedError] = []
        message = self._with_fields(delivery, body, errors)
        senders_id = ""
        # Only the default rule: the inbox holds the ids that a configured one has given so far.
        if not has_own_id and self._options.ids is own and not flaw(message):
            senders_id = sender_id(message)
        message_id = senders_id or _try_rule(errors, self._id_of, delivery, body)
        requeued = self._requeued if message_id == "" else None
        if requeued is not None:
            message_id = (delivery.redelivered and requeued.take(delivery.message)) or str(new_id())
        # A dead letter still needs an id to be stored under.
        message = fit_to_row(message, message_id or delivery.native_id or str(new_id()))
        identified = IdentifiedDelivery(delivery, message, requeued=requeued)
        if senders_id:
            identified.former_id = broker_id_if_repeated(delivery)
        if self._waits_for_class(message, body, errors):
            identified.has_placeholder_id = message_id is None
            headers = {**message.headers, UNIDENTIFIED: identified.original_fields()}
            identified.message = message.with_headers(headers)
        elif errors:
            identified.error = self._explained(errors[0], message)
            identified.has_placeholder_id = message_id is None
            self._report_if_ignored(identified.error, message)
        elif self._options.versions or self._options.version_from:
            self._check_version(message)
        self.counts.add_message(message, body.found_by)
        is_typed = not (errors and errors[0].lacks_type)
        if self._reads_foreign_format and is_typed and self._rules.is_ignored(message):
            self._ignore(identified)
        else:
            self._ignored_so_far = None
        return identified

    def _waits_for_class(
        self, message: Message, body: Body, errors: list[UnidentifiedError]
    ) -> bool:
        """Return whether the rules must read the body again once its type has a handler."""
        if errors:
            needs_class = isinstance(errors[0].__cause__, Undecodable) and not errors[0].lacks_type
        else:
            needs_class = body.is_guess and body.is_parsed
        if not needs_class or self._rules.is_ignored(message):
            return False
        return lacks_protobuf_class(self._handlers, message)

    def _report_if_ignored(self, error: UnidentifiedError, message: Message) -> None:
        """An entry of `errors` that is meant for the handlers also drops what a rule fails on."""
        cause = error.__cause__
        is_unwanted = self._rules.is_ignored(message) or not message.payload
        if error.action != "ignore" or cause is None or is_unwanted:
            return
        self._ignored_failures += 1
        if str(self._ignored_failures).rstrip("0") == "1":  # 1, 10, 100 and so on
            self._rules.warn(
                f"a {message.type} was dropped, because a rule raised {type(cause).__name__}, "
                f"which `errors` ignores ({self._ignored_failures} so far): {error.reason}",
                "for a dead letter, let the rule return None",
            )

    def _check_version(self, message: Message) -> None:
        rule = self._options.versions
        if message.version is None:
            if self._options.version_from is not None:
                self._warn_if_handled(message, "has no version", "correct `version_from`")
        elif isinstance(rule, ParkGaps) and rule.first is not None and message.version < rule.first:
            problem = f"has a version below {rule.first}, which is dropped if it arrives late"
            self._warn_if_handled(message, problem, "set ParkGaps(first=...) to the lowest version")

    def _ignore(self, identified: IdentifiedDelivery) -> None:
        """Skip it without an inbox row, so that it can be sent again if that was a mistake."""
        message = identified.message
        if self._counts_every_version and message.version is not None:
            identified.error = None  # its attempt records the version
        else:
            identified.error = UnidentifiedError("its type is ignored")
            identified.error.action = "ignore"
        if self._ignored_so_far is not None:
            self._ignored_so_far += 1
            if self._ignored_so_far == _IGNORED_BEFORE_WARNING:
                self._rules.warn(
                    f"its first {_IGNORED_BEFORE_WARNING} messages were all ignored, the last of "
                    f"the type {message.type}",
                    "check `type_from` and the handlers' type names",
                )

    def _with_fields(
        self, delivery: Delivery, body: Body, errors: list[UnidentifiedError]
    ) -> Message:
        """Find as much as possible, so that even a dead letter can park its key."""
        rules = self._rules
        if self._decodes_keys:
            try:
                delivery = IdentifiedDelivery(delivery, rules.with_decoded_key(delivery.message))
            except UnidentifiedError as error:
                errors.append(error)
                rules.warn(
                    "a message's key cannot be decoded, so later messages of that key may pass it",
                    "correct what its error names; until then, `postroom pause` keeps the order",
                )
        message = delivery.message
        self._choose_codec(body, message, None if self._reads_foreign_format else message.type)
        if self._reads_foreign_format:
            name = _try_rule(errors, rules.type_of, delivery, body)
            if name is None:
                errors[0].lacks_type = True
                if self._handlers.sensitive_types():  # it may be one of them
                    message = as_sensitive(message)
            self._choose_codec(body, message, name)
            key = _try_rule(errors, rules.key_of, delivery, body) or message.key
            version = _try_rule(errors, rules.version_of, delivery, body)
            message = with_identity(message, name or message.type, key, version)
        return rules.with_declared(message)

    def _choose_codec(self, body: Body, message: Message, name: str | None) -> None:
        """`name` is the message's type; None until that is known."""
        if self._handlers.codecs and not body.is_parsed:
            typed = message if name is None else with_identity(message, name, None, None)
            body.codec = body_codec(self._handlers, typed)
            body.is_guess = name is not None and lacks_protobuf_class(self._handlers, typed)

    def _id_of(self, delivery: Delivery, body: Body) -> str:
        """Return the id; empty if the delivery is to get a new one."""
        if self._options.ids is every_delivery:
            return ""
        try:
            return self._rules.id_of(delivery, body)
        except UnidentifiedError as error:
            if not (error.lacks_id and self._is_id_optional):
                raise
        if self._options.ids is own:  # it has no name that could be misspelled
            body.found_by += ("ids",)
        return delivery.native_id or ""

    def _explained(self, error: UnidentifiedError, message: Message) -> UnidentifiedError:
        """Return a copy without frames, with the text of a rule's exception if it is safe."""
        cause = error.__cause__
        explained = UnidentifiedError(error.reason)
        if cause is not None:
            if is_sensitive(message):
                hide_text(cause)
            explained = UnidentifiedError(f"{error.reason} ({reason_of(cause):.500})")
            explained.__cause__ = cause
        explained.action = self._action(cause, None if error.lacks_type else message)
        if not message.payload and self._ignores_tombstone(message):
            explained.action = "ignore"
        return explained

    def _ignores_tombstone(self, message: Message) -> bool:
        """A rule finds nothing in an empty payload, which no class could decode either."""
        registration = self._handlers.find(message)
        is_wanted = registration is not None and registration.into in {None, bytes}
        return self.has_rules and not is_wanted and self._policy.errors.get(Undecodable) == "ignore"

    def _action(self, cause: BaseException | None, typed: Message | None) -> Action:
        if typed is not None and self._rules.is_ignored(typed):
            return "ignore"
        if self._may_block and outage_in(cause):  # a rule may call a deserializer itself
            return "pause"
        if isinstance(cause, RetryAfter):
            return "retry"
        if cause is None or isinstance(cause, Undecodable) or not self._policy.names(cause):
            return "dead"
        return self._policy.action(cause)

    def of_stored(self, message: Message, *, needs_id: bool = False) -> Message:
        """Return a stored message with what can be identified now; the same object if nothing.

        An id changes only if it was a placeholder. Raises UnidentifiedError; for a message that
        lacks nothing but its id, only with `needs_id`.
        """
        if self._options.broker is None:
            return message
        if UNIDENTIFIED in message.headers:
            original = _parse_original(message.headers[UNIDENTIFIED])
            if original is not None:
                return self._of_unidentified(message, original, needs_id=needs_id)
        if not self.is_active or self._is_local(message):
            return message
        completed = self._with_missing_fields(message) if self._reads_foreign_format else message
        completed = self._rules.with_declared(completed)
        if completed is message or completed == message:
            return message
        return fit_to_row(completed, message.id)

    def _is_local(self, message: Message) -> bool:
        routes = self._options.routes
        route = None if routes is None else routes.of_type(message.type)
        is_routed = route is not None and self._options.name in route.consumers
        return is_routed or task_name(message.type) is not None

    def _with_missing_fields(self, message: Message) -> Message:
        """Leave the other fields alone: a rule must not be applied to its own result."""
        rules = self._rules
        lacks_type = message.type == message.topic or self._handlers.find(message) is None
        lacks_version = message.version is None and self._options.version_from is not None
        if not (lacks_type or lacks_version or message.key is None):
            return message
        delivery = _as_delivery(Sample(message=message))
        body = Body(message, self._max_bytes)
        self._choose_codec(body, message, None)
        name = _try_rule([], rules.type_of, delivery, body) if lacks_type else None
        self._choose_codec(body, message, name or message.type)
        key = _try_rule([], rules.key_of, delivery, body) if message.key is None else message.key
        version = message.version
        if lacks_version:
            version = _try_rule([], rules.version_of, delivery, body)
        typed = with_identity(message, name or message.type, key, version)
        if message.type == message.topic or self._handlers.find(typed) is not None:
            return typed
        return with_identity(message, message.type, key, version)

    def _of_unidentified(
        self, stored: Message, original: OriginalFields, *, needs_id: bool
    ) -> Message:
        headers = {name: text for name, text in stored.headers.items() if name != UNIDENTIFIED}
        message = with_identity(stored, original.type, original.key, original.version)
        message = replace(message, id=original.id, headers=headers)
        message = event_to_handle(self._options, message) or message
        delivery = _as_delivery(Sample(message=message, native_id=original.native_id))
        body = Body(message, self._max_bytes)
        errors: list[UnidentifiedError] = []
        message = self._with_fields(delivery, body, errors)
        has_fields = not errors
        message_id = None
        if has_fields and original.has_placeholder_id:
            message_id = _try_rule(errors, self._id_of, delivery, body)
        if self._waits_for_class(message, body, errors):
            return stored
        if errors:
            error = self._explained(errors[0], message)
            if needs_id or not has_fields or error.action != "dead":
                raise error
            problem = f"a replayed {message.type} still has no id, so each copy takes effect"
            self._rules.warn(problem, "correct `ids` before you replay")
        return fit_to_row(message, message_id or stored.id)


def _try_rule[T](
    errors: list[UnidentifiedError],
    find: Callable[[Delivery, Body], T],
    delivery: Delivery,
    body: Body,
) -> T | None:
    """Return the value; after a failure, append it to `errors` and return None."""
    try:
        return find(delivery, body)
    except UnidentifiedError as error:
        errors.append(error)
        return None


def _parse_original(text: str) -> OriginalFields | None:
    try:
        return cast("OriginalFields", reader(OriginalFields)(text.encode()))
    except JSON_ERRORS:  # a producer may send any header
        return None


def _as_delivery(sample: Sample) -> Delivery:
    delivery = _SampledDelivery(
        message=sample.message, native_id=sample.native_id, is_partitioned=sample.is_partitioned
    )
    return cast("Delivery", delivery)
