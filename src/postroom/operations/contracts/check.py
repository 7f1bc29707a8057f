"""Check consumers against the documents of their producers, with the consumers' real code.

These results fail the command:

- `undecodable`, `unidentified`: an example cannot be read. The error has the type, the field and
  the value.
- `no_handler`: the consumer would receive a type, or a revision, that it cannot handle.
- `not_received`: it has a handler for the type, but does not read the topic, exchange, queue or
  stream.
- `nothing_compared`: no example is for any of the consumers.

So does each warning, because production would not report its cause:

- `no_sender`: no document sends a handler's type, as after a rename.
- `changed_key`: the two classes name different fields as `key` or `version`, or an `ids.body` rule
  finds nothing.
- `renamed_field`: a field keeps its default, while a sent field that would fit it is not read.
- `lost_field`: a field is sent but keeps its default, as after an upcaster that omits it.
- `lost_digits`: a decimal number is sent as text, and is read as a float.
- `dropped`: an example cannot be read, and the consumer's `errors` would drop it.
- `not_checked`: the type has no class or no example, its codec may call a server, or only the
  message's name in another tool's document leads to a handler.

The check misses a changed key if the consumer's class declares none, and a default that
`omit_defaults` leaves out.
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
from postroom.consumer.derived import payload_limit
from postroom.consumer.failures import reason_of
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import UnidentifiedError, identity_error
from postroom.consumer.registration import Registration
from postroom.errors import InvalidOperation, UnknownType
from postroom.message import SENSITIVE, Message
from postroom.operations.contracts.channels import (
    address_of,
    reads_channel,
    sources_of,
    with_parameters,
)
from postroom.operations.contracts.contract import Contract
from postroom.operations.contracts.document import published_handlers
from postroom.operations.contracts.fields import failing_field, renamed_fields, rounded_fields
from postroom.operations.groups import match_of_row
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

_Decoded = tuple[Message, Registration, object]
"""An example, its handler and its event."""
_Failed = tuple[Message, Registration, Exception]
_MAX_EXAMPLE = 300


def rehearse_contracts(
    settings: Settings,
    consumers: Sequence[Consumer],
    contracts: Sequence[Contract],
    ignore: Collection[str],
) -> Rehearsal:
    """Decode each example as each consumer would; this needs no database and no broker."""
    check_globs("--ignore", ignore, InvalidOperation)
    own_types = {sent.declared.name for sent in sent_types(settings)}
    rows: list[RehearsedType] = []
    notices: list[Notice] = []
    has_decoded = False
    for consumer in (consumer for consumer in consumers if consumer.broker):
        check = _ConsumerCheck(
            consumer.within(Routes(settings.routes), limits=settings.limits), ignore
        )
        check.run(contracts)
        check.report_handlers_without_sender(own_types)
        rows += check.rows
        notices += check.notices
        has_decoded |= check.has_decoded
    if not has_decoded and not any(row.error for row in rows):
        topics = ", ".join(dict.fromkeys(contract.template.topic for contract in contracts))
        text = (
            "nothing was decoded: no example of the documents is for a handler with a class; the "
            f"documents have the topics: {_shortened(topics) or 'none'}"
        )
        notices.append(Notice(code="nothing_compared", message=text))
    rows.sort(key=lambda row: (row.error is None, row.type))
    return Rehearsal(types=rows, warnings=list(dict.fromkeys(notices)), incomplete=False)


class _ConsumerCheck:
    def __init__(self, consumer: Consumer, ignore: Collection[str]) -> None:
        self._consumer = consumer
        self._ignore = ignore
        self._matched: list[Registration] = []
        self.has_decoded = False
        self.rows: list[RehearsedType] = []
        self.notices: list[Notice] = []

    def run(self, contracts: Sequence[Contract]) -> None:
        """Check the messages that it receives, and then the handlers that those did not reach."""
        contracts = [each for given in contracts for each in with_parameters(self._consumer, given)]
        ignored = list(filter(self._is_ignored, contracts))
        answers = [
            (each, reads_channel(self._consumer, each)) for each in contracts if each not in ignored
        ]
        for contract in (contract for contract, is_read in answers if is_read):
            self._check(contract)
        reached = list(self._matched)
        self._matched += filter(None, map(self._handler, ignored))
        for contract, is_read in answers:
            registration = None if is_read else self._handler(contract)
            if registration is None or registration in reached:
                continue
            sent = f"it is sent to {address_of(contract)}"
            if is_read is None:
                text = f"{sent}, and only the broker knows whether that reaches the consumer"
                self._warn(contract, "not_checked", text, "note")
                self._check(contract)
            else:
                self._matched.append(registration)
                error = f"{sent}, but {self._consumer.name} reads {sources_of(self._consumer)}"
                self._add(contract, contract.template, "not_received", error)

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

    def _examples(self, contract: Contract) -> list[Message]:
        template = contract.template
        examples = contract.content().examples
        return [replace(each, topic=template.topic, type=template.type) for each in examples]

    def _is_ignored(self, contract: Contract) -> bool:
        """In another tool's document, a message's name, its topic and its handler's type differ."""
        names = [contract.name, contract.template.type]
        if contract.is_foreign and self._ignore and (registration := self._handler(contract)):
            names.append(registration.types[0])
        return any(matches_glob(self._ignore, name) for name in names)

    def _handler(self, contract: Contract) -> Registration | None:
        """Return the handler that the message would get if the consumer received it."""
        messages = [contract.template, replace(contract.template, type=contract.name)]
        if contract.is_foreign and self._consumer.type_from is not None:
            identifier = Identifier(self._consumer)
            examples = self._examples(contract) or [contract.template]
            messages[:0] = [self._sampled(identifier, example)[0] for example in examples]
        matches = (match_of_row(self._consumer, contract.route, each) for each in messages)
        return next((match.registration for match in matches if match), None)

    def _check(self, contract: Contract) -> None:
        identifier, earlier = Identifier(self._consumer), len(self.notices)
        decoded: list[_Decoded] = []
        failed: list[_Failed] = []
        for example in self._examples(contract) or [contract.template]:
            identified = self._identified(contract, identifier, example)
            if identified is None:
                return
            if identified == "ignored":
                continue  # the other examples may have other types
            message, registration = identified
            if not self._can_decode(contract, registration):
                return
            try:
                decoded.append((example, registration, self._decode(registration, message)))
            except Exception as error:  # noqa: BLE001 - a validator may raise anything
                failed.append((message, registration, error))
        self.has_decoded |= bool(failed) or any(_has_class(handler) for _, handler, _ in decoded)
        if failed:
            self._explain_failures(contract, decoded, failed)
        elif decoded:
            self._compare(contract, identifier, decoded)
            if all(notice.level == "note" for notice in self.notices[earlier:]):
                self._add(contract, decoded[0][0], "ok", None, len(decoded))
        else:
            self._add(contract, contract.template, "ignored", None)

    def _explain_failures(
        self, contract: Contract, decoded: list[_Decoded], failed: list[_Failed]
    ) -> None:
        """Add one row for each field at fault."""
        fields = set()
        for message, registration, failure in failed:
            usual = next((each for each, handler, _ in decoded if handler is registration), None)
            field, text = self._explained(registration, message, usual, failure)
            if field not in fields:
                verdict: Verdict = (
                    "no_handler" if isinstance(failure, UnknownType) else "undecodable"
                )
                self._add_failure(contract, message, verdict, text, failure)
            fields.add(field)

    def _compare(self, contract: Contract, identifier: Identifier, decoded: list[_Decoded]) -> None:
        """Find what decodes without an error, and is still wrong."""
        self._compare_keys(contract, identifier, decoded)
        for types in dict.fromkeys(handler.types for _, handler, _ in decoded):
            self._compare_fields(contract, [each for each in decoded if each[1].types == types])

    def _sampled(
        self, identifier: Identifier, example: Message
    ) -> tuple[Message, UnidentifiedError | None]:
        """Apply the consumer's rules, unless they could call a server."""
        if any(codec.blocking for codec in self._consumer.handlers.codecs):
            return example, None
        delivery = identifier.of_sample(Sample(message=example, native_id=example.id))
        return delivery.message, identity_error(delivery) if example.payload else None

    def _identified(
        self, contract: Contract, identifier: Identifier, example: Message
    ) -> tuple[Message, Registration] | Literal["ignored"] | None:
        """Apply the consumer's rules and find the handler; report it if there is none."""
        consumer = self._consumer
        message, error = self._sampled(identifier, example)
        match = match_of_row(consumer, contract.route, message)
        is_untyped = contract.is_foreign and message.type == message.topic
        by_body = consumer.type_from and rule_title(consumer.type_from).startswith(BODY_RULE)
        if (
            match is None
            and is_untyped
            and not by_body
            and consumer.handlers.matcher.has_type(contract.name)
        ):
            text = "the document does not say that the message has its name as its type"
            self._warn_of_field(contract, "not_checked", "@type", f"{text}; set `type_from`")
            message, error = replace(message, type=contract.name), None
            match = match_of_row(consumer, contract.route, message)
        if match is not None:
            self._matched.append(match.registration)
        if error is not None and error.action != "ignore":
            if BODY_RULE in error.reason:
                self._add(
                    contract, example, "unidentified", f"{error.reason}; example: {_shown(example)}"
                )
                return None
            text = f"a rule may need headers, which the examples lack: {error.reason}"
            self._warn(contract, "not_checked", text)
        if match is not None:
            return replace(message, type=match.type or message.type), match.registration
        rule = consumer.type_from
        if rule is not None and not (example.payload and by_body) and message.type == example.type:
            self._warn(contract, "not_checked", f"its type by {rule_title(rule)} is not known")
        elif is_skipped(consumer, "no_handler"):
            return "ignored"
        else:
            self._add(
                contract, example, "no_handler", consumer.handlers.unknown_type(message).reason
            )
        return None

    def _can_decode(self, contract: Contract, registration: Registration) -> bool:
        described, codec = contract.content(), registration.codec
        reads_json = codec is None and registration.into not in {None, bytes}
        if reads_json and not may_be_json(contract.template.content_type):
            error = f"it is sent as {contract.template.content_type}, and its class reads only JSON"
            self._add_failure(contract, contract.template, "undecodable", error)
            return False
        if codec is not None and codec.blocking:
            self._warn(contract, "not_checked", "its codec may need a server, and was not called")
            return False
        if described.unchecked or not described.examples:
            self._warn(contract, "not_checked", described.unchecked or "it has no example")
        if not contract.is_sent:
            text = "the document names no sender, so the schema is that of a receiver"
            self._warn(contract, "not_checked", text, "note")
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
            self._add(contract, example, "ignored", None)
            self._warn(
                contract, "dropped", f"`errors` drops a message that it cannot read: {error}"
            )
        else:
            self._add(contract, example, verdict, error)

    def _compare_keys(
        self,
        contract: Contract,
        identifier: Identifier,
        decoded: list[_Decoded],
    ) -> None:
        for stats in useless_rules(identifier):
            if stats.rule.startswith(BODY_RULE):
                text = f"{stats.rule} finds nothing in it; correct `{stats.option}`"
                self._warn(contract, "changed_key", text)
        for example, registration, event in () if contract.declared is None else decoded:
            for option in ("key", "version"):
                field = getattr(registration.declared, option, None)
                if field is None or getattr(self._consumer, f"{option}_from") is not None:
                    continue
                if not _is_value_of(getattr(example, option), event, field):
                    sent = (contract.declared or {})[option]
                    text = (
                        f"the producer's {option} ({sent or 'none'}) differs from the consumer's "
                        f"({field}); name the same field in both classes"
                    )
                    self._warn(contract, "changed_key", text)

    def _compare_fields(self, contract: Contract, decoded: list[_Decoded]) -> None:
        example, registration, _ = decoded[0]
        if not _has_class(registration):
            text = "its handler has no class, so any field would pass"
            self._warn(contract, "not_checked", text, "note")
            return
        payloads = [json.loads(message.payload) for message, _, _ in decoded]
        decode = partial(self._decode, registration, example)
        for path in rounded_fields(payloads, decode):
            text = f"the decimal {path} is read as a float, which rounds it; read it as a Decimal"
            self._warn_of_field(contract, "lost_digits", path, text)
        for path, candidates in renamed_fields(payloads, registration.into, decode):
            if candidates is None:
                text = f"the field {path} is never sent"
                self._warn(contract, "unsent_field", text, "note")
            elif candidates:
                text = (
                    f"the field {path} is never sent, and {' or '.join(candidates)} is not read; "
                    "if it was renamed, read the new name or add an upcaster"
                )
                self._warn_of_field(contract, "renamed_field", path, text)
            else:
                text = f"the field {path} is sent but keeps its default; check upcasters"
                self._warn_of_field(contract, "lost_field", path, text)

    def _warn_of_field(self, contract: Contract, code: str, path: str, text: str) -> None:
        subject = f"{contract.name}:{path}"
        if not matches_glob(self._ignore, subject):
            self._warn(contract, code, f"{text}, or accept it with --ignore {subject}")

    def _add(
        self,
        contract: Contract,
        example: Message,
        result: Verdict,
        error: str | None,
        count: int = 1,
    ) -> None:
        match = self._consumer.handlers.matcher.match(example)
        row = RehearsedType(
            type=contract.name,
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
        message = f"{contract.name} at {self._consumer.name}{outcome}: {text}"
        self.notices.append(Notice(code=code, message=message, level=level))


def _has_class(registration: Registration) -> bool:
    return registration.into not in {None, bytes, dict}


def _is_value_of(sent: object, event: object, field: str) -> bool:
    try:
        value = field_value(event, field)
    except Exception:  # noqa: BLE001 - a property may raise anything
        return False
    return value is None if sent is None else is_spelling_of(str(sent), value)


def _shown(example: Message) -> str:
    return _shortened(example.payload.decode(errors="replace"))


def _shortened(text: str) -> str:
    if len(text) <= _MAX_EXAMPLE:
        return text
    return f"{text[:_MAX_EXAMPLE]}... ({len(text)} characters)"
