"""Check consumers against the documents of their producers, with the consumers' real code.

These results fail the command:

- `undecodable`, `unidentified`: an example cannot be read. The error has the type, the field and
  the value.
- `no_handler`: the consumer would receive a type, or a revision, that it cannot handle.
- `not_received`: it has a handler for the type, but does not read the topic, exchange, queue or
  stream.
- `nothing_compared`: no example is for any of the consumers.

These fail it only with `--strict`:

- `no_sender`: no document sends a handler's type, as after a rename.
- `changed_key`: the two classes name different fields as `key` or `version`, or an `ids.body` rule
  finds nothing.
- `renamed_field`: a field keeps its default, while a sent field that would fit it is not read. If
  the names differ much and the consumer also ignores other fields, the result is `unsent_field`,
  which never fails the command.
- `lost_field`: a field is sent but keeps its default, as after an upcaster that omits it.
- `dropped`: an example cannot be read, and the consumer's `errors` would drop it.
- `not_checked`: the type has no class or no example, or its codec may call a server.

The check misses a changed key if the consumer's class declares none, and a default that
`omit_defaults` leaves out. It also misses a `datetime` without a time zone, which a class with
`codec=Codec()` can send, because the examples always have one. It follows no reference outside a
document, and imports nothing that a document names.
"""

import json
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal

from postroom._internal.patterns import check_globs, matches_glob
from postroom.broker import Sample
from postroom.checks.sends import sent_types
from postroom.codecs.decoding import OTHER_WAYS
from postroom.codecs.foreign import may_be_json
from postroom.codecs.keys import is_spelling_of
from postroom.codecs.serializers import field_value
from postroom.consumer import Consumer
from postroom.consumer.attempts.rule_counts import rule_title
from postroom.consumer.derived import payload_limit, subscribes_to
from postroom.consumer.failures import reason_of
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import identity_error
from postroom.consumer.registration import Registration
from postroom.errors import InvalidOperation, UnknownType
from postroom.message import SENSITIVE, Message
from postroom.operations.contracts.document import ANY_OUTBOX, published_handlers
from postroom.operations.contracts.fields import failing_field, renamed_fields
from postroom.operations.contracts.reading import Contract
from postroom.operations.groups import match_of_row, reads_destination
from postroom.operations.notices import Notice, first_line
from postroom.operations.rehearsal import (
    BODY_RULE,
    Rehearsal,
    RehearsedType,
    Verdict,
    is_skipped,
    useless_rules,
)
from postroom.policies.route import Routes
from postroom.settings import Settings

_MAX_EXAMPLE = 300
_DRIVERS = ("nats", "sqs", "servicebus")
"""Those with rules of their own for a stream or a queue; a check in CI has no broker to ask."""
_OWN_PREFIX = "postroom"
"""An exchange, queue or stream with such a name may be part of Postroom's own topology."""


def rehearse_contracts(
    settings: Settings,
    consumers: Sequence[Consumer],
    contracts: Sequence[Contract],
    ignore: Collection[str],
) -> Rehearsal:
    """Decode each example as each consumer would; this needs no database and no broker."""
    check_globs("--ignore", ignore, InvalidOperation)
    kept = [contract for contract in contracts if not matches_glob(ignore, contract.template.type)]
    own_types = {sent.declared.name for sent in sent_types(settings)}
    rows: list[RehearsedType] = []
    notices: list[Notice] = []
    for consumer in (consumer for consumer in consumers if consumer.broker):
        check = _ConsumerCheck(
            consumer.within(Routes(settings.routes), limits=settings.limits), ignore
        )
        check.run(kept)
        check.report_handlers_without_sender(own_types)
        rows += check.rows
        notices += check.notices
    is_dropped = any(notice.code == "dropped" for notice in notices)
    if not is_dropped and all(row.result == "ignored" for row in rows):
        text = "nothing was decoded: no example of the documents is for one of the consumers"
        notices.append(Notice(code="nothing_compared", message=text))
    rows.sort(key=lambda row: (row.error is None, row.type))
    return Rehearsal(types=rows, warnings=list(dict.fromkeys(notices)), incomplete=False)


class _ConsumerCheck:
    def __init__(self, consumer: Consumer, ignore: Collection[str]) -> None:
        self._consumer = consumer
        self._ignore = ignore
        self._matched: list[Registration] = []
        self.rows: list[RehearsedType] = []
        self.notices: list[Notice] = []

    def run(self, contracts: Sequence[Contract]) -> None:
        """Check the messages that it receives, and then the handlers that those did not reach."""
        contracts = list(map(self._for_tenant, contracts))
        answers = [(contract, self._reads(contract)) for contract in contracts]
        for contract in (contract for contract, is_read in answers if is_read):
            self._check(contract)
        reached = list(self._matched)
        for contract, is_read in answers:
            match = (
                None if is_read else match_of_row(self._consumer, contract.route, contract.template)
            )
            if match is None or match.registration in reached:
                continue
            sent = f"it is sent to {_address(contract)}"
            if is_read is None:
                text = f"{sent}, and only the broker knows whether that reaches the consumer"
                self._warn(contract, "not_checked", text, "note")
                self._check(contract)
            else:
                self._matched.append(match.registration)
                error = f"{sent}, but {self._consumer.name} reads {self._sources()}"
                self._add(contract.template, "not_received", error)

    def report_handlers_without_sender(self, own_types: Collection[str]) -> None:
        """The types that its own application sends need no document."""
        for registration in published_handlers(self._consumer):
            name = registration.types[0]
            has_sender = registration in self._matched or name in own_types
            if not has_sender and not matches_glob(self._ignore, name):
                text = (
                    f"{self._consumer.name} handles {name}, which no document sends; correct the "
                    "name, add its producer's document, or leave it out with --ignore"
                )
                self.notices.append(Notice(code="no_sender", message=text))

    def _for_tenant(self, contract: Contract) -> Contract:
        """Give a topic of any tenant the name of one that the consumer reads."""
        topic = contract.template.topic
        if not topic.startswith(ANY_OUTBOX):
            return contract
        rest = topic.removeprefix(ANY_OUTBOX)
        tenants = (name.partition(".")[0] for name in self._consumer.topics)
        topics = (
            tenant + rest for tenant in tenants if subscribes_to(self._consumer, tenant + rest)
        )
        return contract._replace(template=replace(contract.template, topic=next(topics, topic)))

    def _reads(self, contract: Contract) -> bool | None:
        """Return whether the consumer reads the channel; None if only the broker knows."""
        consumer, message = self._consumer, contract.template
        source, destination = consumer.source, contract.route.destination
        named = [name for name in (source.queue, source.stream, *source.exchanges) if name]
        if destination and named:
            answers = {reads_destination(consumer, destination, message, name) for name in _DRIVERS}
            if destination.stream and source.topics:  # NATS also filters by these subjects
                return answers == {True}
            if True in answers:
                return True
            return None if None in answers else False
        if destination:
            name = destination.name_for(message.type, message.topic)
            may_be_read = (
                name.startswith(_OWN_PREFIX) or source.group or destination.queue == message.topic
            )
            return None if may_be_read else False
        if source.queue or any(name.lower().startswith(_OWN_PREFIX) for name in named):
            return None
        return not named and subscribes_to(consumer, message.topic)

    def _sources(self) -> str:
        source = self._consumer.source
        topics = ", ".join(self._consumer.topics)
        if isinstance(source.exchanges, dict):
            return f"the exchanges {source.exchanges}"
        for kind, name in (("exchange", ", ".join(source.exchanges)), ("stream", source.stream)):
            if name:
                return f"{topics} of the {kind} {name}"
        return f"the queue {source.queue}" if source.queue else f"the topics {topics}"

    def _check(self, contract: Contract) -> None:
        identifier = Identifier(self._consumer)
        decoded: list[tuple[Message, Registration, object]] = []
        failed: list[tuple[Message, Registration, Exception]] = []
        for example in contract.examples() or [contract.template]:
            identified = self._identified(contract, identifier, example)
            if identified is None:
                return
            message, registration = identified
            if not self._can_decode(contract, registration):
                return
            try:
                decoded.append((example, registration, self._decode(registration, message)))
            except Exception as error:  # noqa: BLE001 - a validator may raise anything
                failed.append((message, registration, error))
        usual = decoded[0][0] if decoded else None
        fields = set()
        for message, registration, failure in failed:
            field, text = self._explained(registration, message, usual, failure)
            if field not in fields:
                verdict: Verdict = (
                    "no_handler" if isinstance(failure, UnknownType) else "undecodable"
                )
                self._add_failure(contract, message, verdict, text, failure)
            fields.add(field)
        if not failed:
            self._add(decoded[0][0], "ok", None, len(decoded))
            self._compare_keys(contract, identifier, decoded)
            self._find_renames(contract, decoded)

    def _identified(
        self, contract: Contract, identifier: Identifier, example: Message
    ) -> tuple[Message, Registration] | None:
        """Apply the consumer's rules and find the handler; report it if there is none."""
        consumer, message = self._consumer, example
        error = None
        if example.payload and not any(codec.blocking for codec in consumer.handlers.codecs):
            delivery = identifier.of_sample(Sample(message=example, native_id=example.id))
            message, error = delivery.message, identity_error(delivery)
        match = match_of_row(consumer, contract.route, message)
        if match is not None:
            self._matched.append(match.registration)
        if error is not None and error.action != "ignore":
            if BODY_RULE in error.reason:
                self._add(example, "unidentified", f"{error.reason}; example: {_shown(example)}")
                return None
            text = f"a rule may need headers, which the examples lack: {error.reason}"
            self._warn(contract, "not_checked", text)
        if match is not None:
            return replace(message, type=match.type or message.type), match.registration
        rule = consumer.type_from
        if rule is not None and not (example.payload and rule_title(rule).startswith(BODY_RULE)):
            self._warn(contract, "not_checked", f"its type by {rule_title(rule)} is not known")
        elif is_skipped(consumer, "no_handler"):
            self._add(example, "ignored", None)
        else:
            self._add(example, "no_handler", consumer.handlers.unknown_type(message).reason)
        return None

    def _can_decode(self, contract: Contract, registration: Registration) -> bool:
        described, codec = contract.described, registration.codec
        reads_json = codec is None and registration.into not in {None, bytes}
        if reads_json and not may_be_json(contract.template.content_type):
            error = f"it is sent as {described.content_type}, and its class reads only JSON"
            self._add_failure(contract, contract.template, "undecodable", error)
            return False
        if codec is not None and codec.blocking:
            self._warn(contract, "not_checked", "its codec may need a server, and was not called")
            return False
        if described.unchecked or not described.examples:
            self._warn(contract, "not_checked", described.unchecked or "it has no example")
        if described.restricted:
            text = (
                f"a validator of the producer restricts {', '.join(described.restricted)}, so the "
                "examples may lack valid values; if those are few, list them in `examples`"
            )
            self._warn(contract, "not_checked", text, "note")
        return bool(described.examples)

    def _decode(self, registration: Registration, message: Message, data: Any = ...) -> object:
        """`data` replaces the payload."""
        if data is not ...:
            message = replace(message, payload=json.dumps(data).encode())
        return registration.decode(message, payload_limit(self._consumer))

    def _error_of(self, registration: Registration, message: Message, data: object) -> str | None:
        # An example is made up, so its error may show values even if its class is sensitive.
        headers = {name: text for name, text in message.headers.items() if name != SENSITIVE}
        try:
            self._decode(registration, message.with_headers(headers), data)
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            return first_line(reason_of(error)).removesuffix(OTHER_WAYS)
        return None

    def _explained(
        self, registration: Registration, message: Message, usual: Message | None, error: Exception
    ) -> tuple[str, str]:
        """Return the field at fault, if one can be found, and the error with an example."""
        error_of = partial(self._error_of, registration, message)
        data = json.loads(message.payload)
        reason = error_of(data) or first_line(reason_of(error))
        path, value, reason = failing_field(
            usual and json.loads(usual.payload), data, reason, error_of
        )
        example = f"{path[1:]} = {_shortened(json.dumps(value))}" if path else _shown(message)
        return path, f"{reason}; example: {example}"

    def _add_failure(
        self,
        contract: Contract,
        example: Message,
        verdict: Verdict,
        error: str,
        cause: BaseException | None = None,
    ) -> None:
        if is_skipped(self._consumer, verdict, cause):
            self._add(example, "ignored", None)
            self._warn(
                contract, "dropped", f"`errors` drops a message that it cannot read: {error}"
            )
        else:
            self._add(example, verdict, error)

    def _compare_keys(
        self,
        contract: Contract,
        identifier: Identifier,
        decoded: list[tuple[Message, Registration, object]],
    ) -> None:
        for stats in useless_rules(identifier):
            if stats.rule.startswith(BODY_RULE):
                text = f"{stats.rule} finds nothing in it; correct `{stats.option}`"
                self._warn(contract, "changed_key", text)
        for example, registration, event in decoded:
            for option in ("key", "version"):
                field = getattr(registration.declared, option, None)
                if field is None or getattr(self._consumer, f"{option}_from") is not None:
                    continue
                if not _is_value_of(getattr(example, option), event, field):
                    sent = getattr(contract.described, option)
                    text = (
                        f"the producer's {option} ({sent or 'none'}) differs from the consumer's "
                        f"({field}); name the same field in both classes"
                    )
                    self._warn(contract, "changed_key", text)

    def _find_renames(
        self, contract: Contract, decoded: list[tuple[Message, Registration, object]]
    ) -> None:
        example, registration, _ = decoded[0]
        if registration.into in {None, bytes, dict}:
            text = "its handler has no class, so any field would pass"
            self._warn(contract, "not_checked", text, "note")
            return
        payloads = [json.loads(message.payload) for message, _, _ in decoded]
        decode = partial(self._decode, registration, example)
        for path, candidates, is_likely in renamed_fields(payloads, registration.into, decode):
            subject = f"{example.type}:{path}"
            if matches_glob(self._ignore, subject):
                continue
            accept = f"if that is intended, add --ignore {subject}"
            text = f"the field {path} is never sent, and {' or '.join(candidates)} is not read"
            if not candidates:
                text = f"the field {path} is sent but keeps its default; check upcasters"
                self._warn(contract, "lost_field", f"{text}, or {accept}")
            elif is_likely:
                fix = "so it was probably renamed; read the new name, or add an upcaster"
                self._warn(contract, "renamed_field", f"{text}, {fix}, or {accept}")
            else:
                self._warn(contract, "unsent_field", text, "note")

    def _add(self, example: Message, result: Verdict, error: str | None, count: int = 1) -> None:
        match = self._consumer.handlers.matcher.match(example)
        row = RehearsedType(
            type=example.type,
            consumer=self._consumer.name,
            result=result,
            states=Counter(example=count),
            example_id=example.id,
            error=error,
            matched_by=match and match.rule,
        )
        self.rows.append(row)

    def _warn(
        self,
        contract: Contract,
        code: str,
        text: str,
        level: Literal["note", "warning"] = "warning",
    ) -> None:
        outcome = " was not fully checked" if code == "not_checked" else ""
        message = f"{contract.template.type} at {self._consumer.name}{outcome}: {text}"
        self.notices.append(Notice(code=code, message=message, level=level))


def _is_value_of(sent: object, event: object, field: str) -> bool:
    try:
        value = field_value(event, field)
    except Exception:  # noqa: BLE001 - a property may raise anything
        return False
    return value is None if sent is None else is_spelling_of(str(sent), value)


def _address(contract: Contract) -> str:
    topic = f"the topic {contract.template.topic}"
    for kind in ("exchange", "queue", "stream"):
        if (name := getattr(contract.route, kind)) is not None:
            return f"the {kind} {name}" if kind == "queue" else f"{topic} of the {kind} {name}"
    return topic


def _shown(example: Message) -> str:
    return _shortened(example.payload.decode(errors="replace"))


def _shortened(text: str) -> str:
    if len(text) <= _MAX_EXAMPLE:
        return text
    return f"{text[:_MAX_EXAMPLE]}... ({len(text)} characters)"
