"""Decode stored and sampled messages with the consumers' current code, and run no handler."""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

from postroom._internal.patterns import check_globs, matches_glob
from postroom.app.wiring import resources_of
from postroom.broker import HasDeadLetters, Sample, Source, UsesExisting, with_defaults
from postroom.checks.takeovers import takeover_warnings
from postroom.codecs.revisions import UnknownRevision
from postroom.consumer import Consumer
from postroom.consumer.derived import is_local
from postroom.consumer.failures import hide_if_sensitive, reason_of
from postroom.consumer.matching import MatchRule
from postroom.consumer.receiving.checks import split_keys
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import UnidentifiedError, identity_error, stable_name
from postroom.consumer.skip_advice import ALL_TYPES, advice_by_type, rule_advice, title_and_type
from postroom.errors import (
    BrokerUnavailable,
    CodecUnavailable,
    InvalidOperation,
    SettingsError,
    Undecodable,
    UnknownType,
)
from postroom.message import Entry, Message, State
from postroom.operations.dead.sources import BrokerSource
from postroom.operations.groups import match_of_delivery, match_of_row, published_topic, receives
from postroom.operations.misspellings import similar_id_field
from postroom.operations.notices import Notice, counted, first_line
from postroom.operations.passive import can_browse
from postroom.operations.selection import scan_rows
from postroom.operations.sources import Database, Sources
from postroom.policies.route import Route, type_title
from postroom.store import Query, consumer_of
from postroom.store.workers import RuleStats

_PAGE = 200
Verdict = Literal[
    "ok",
    "undecodable",
    "no_handler",
    "unidentified",
    "id_conflict",
    "duplicate",
    "ignored",
    "not_received",
]
_PASSING = frozenset({"ok", "duplicate", "ignored"})
BODY_RULE = "ids.body("
_UNLESS_PUBLISHED = "unless publishing adds that field, as only the outbox was sampled"


@dataclass(frozen=True, slots=True, kw_only=True)
class RehearsedType:
    """The messages of one type that would have the same result at one consumer."""

    type: str
    consumer: str | None
    """None if none of the consumers subscribes to them."""
    result: Verdict
    states: Counter[str]
    """Their number by state; `sent` is the outbox's sample, and `sampled` a broker's."""
    example_id: str
    error: str | None
    """That of the example."""
    matched_by: MatchRule | None = None
    """The rule that chose the example's handler."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RehearsedMessage:
    """What a consumer would make of one message in its broker."""

    consumer: str
    id: str | None
    type: str
    key: str | None
    version: int | None
    handler: str | None
    result: Verdict
    error: str | None
    matched_by: MatchRule | None = None
    """The rule that chose the handler."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """The result of `Operations.rehearse`."""

    types: Sequence[RehearsedType]
    """Failures first."""
    warnings: Sequence[Notice]
    incomplete: bool
    """Whether a broker or a consumer's database was unreachable."""
    messages: Sequence[RehearsedMessage] = ()
    """The brokers' samples."""

    @property
    def failures(self) -> int:
        """How many deliveries would fail, or find no handler."""
        return sum(row.states.total() for row in self.types if row.result not in _PASSING)


class Rehearser:
    """Keeps a count and an example for each type, and no payloads."""

    def __init__(
        self, sources: Sources, receivers: Sequence[Consumer], ignore: Collection[str]
    ) -> None:
        """`receivers` are all consumers of the outbox; `sources` has those whose inbox is read."""
        self._sources = sources
        self._receivers = [consumer.within(sources.postroom.routes) for consumer in receivers]
        check_globs("--ignore", ignore, InvalidOperation)
        self._ignore = ignore
        self._has_ignored = False
        self._types: dict[tuple[str, str | None, Verdict], RehearsedType] = {}
        self._identifiers = {consumer: Identifier(consumer) for consumer in self._receivers}
        self._messages: list[RehearsedMessage] = []
        self._contents: dict[tuple[str, str], int] = {}
        """By consumer and id: the hash of the first message's type and payload."""
        self._similar_id_fields: dict[str, str] = {}
        """By consumer: a sampled field that its `ids` rule probably means."""
        self._unnamed: Counter[str] = Counter()
        self._for_others: Counter[str] = Counter()
        """By route: the messages to its destination that no consumer here has to decode."""

    async def run(self, sample: int, confirm: Callable[[str], bool] | None) -> Rehearsal:
        """Decode all unfinished messages, and `sample` more of each database and foreign source."""
        sources = self._sources
        self._refuse_split_keys()
        await sources.each(lambda database: self._read_rows(database, sample))
        for name in {consumer.broker for consumer in sources.consumers if consumer.broker}:
            with sources.tolerating(name):
                await self._read_dead_letters(name)
        for consumer in filter(self._has_other_producers, sources.consumers) if sample else ():
            with sources.tolerating(consumer.broker or ""):
                await self._read_broker(consumer, sample, confirm)
        stores = [database.store for database in sources.databases if not database.down]
        for finding in await takeover_warnings(stores, sources.consumers, sources.application):
            sources.warn("not_moved", finding.sentence())
        self._report_skipped()
        self._report_ignoring_all()
        self._report_useless_rules()
        if sample and not self._types:
            text = (
                "nothing was decoded; check the ignored types, and that this is the producer's "
                "application, whose outbox has the sent messages"
            )
            if not self._has_ignored and all(is_local(consumer) for consumer in self._receivers):
                text = "nothing was decoded: no call is unfinished, and finished ones are not kept"
            elif not self._has_ignored and any(map(_has_source, self._receivers)):
                text = "nothing was decoded: no message was sampled from the consumers' sources"
            code = "not_checked" if self._has_ignored else "nothing_compared"
            sources.warn(code, text)
        types = sorted(self._types.values(), key=lambda row: (row.result in _PASSING, row.type))
        return Rehearsal(
            types=types,
            warnings=sources.notices,
            incomplete=sources.incomplete,
            messages=self._messages,
        )

    def _refuse_split_keys(self) -> None:
        """Raise what the deployed worker would: with that code, no message is handled."""
        resources = resources_of(self._sources.postroom)
        for consumer in self._receivers:
            if consumer.broker and (found := split_keys(consumer, resources.broker_for(consumer))):
                raise SettingsError(f"consumer {consumer.name}: {found.problem}; {found.fix}")

    def _report_skipped(self) -> None:
        for name, count in self._unnamed.items():
            text = f"{name} has {counted(count, 'stored message')}, but is not among the consumers"
            self._sources.warn("not_checked", text)
        for name, count in self._for_others.items():
            text = (
                f"skipped {counted(count, 'message')} to the destination of route {name}, which "
                "none of the consumers is known to handle"
            )
            self._sources.warn("not_checked", text)

    def _report_ignoring_all(self) -> None:
        """Fail a sample of which nothing reaches a handler, as happens with wrong type names."""
        working = {row.consumer for row in self._types.values() if row.result != "ignored"}
        error = "the whole sample is ignored; check `type_from` and the handlers' type names"
        for key, row in self._types.items():
            if row.consumer not in working and row.states["sampled"]:
                self._types[key] = replace(row, result="no_handler", error=error)

    def _report_useless_rules(self) -> None:
        """Judge by the outbox's rows: they have the published body, but not all its headers."""
        for consumer in filter(self._has_only_outbox_sample, self._receivers):
            rows = {key: row for key, row in self._types.items() if row.consumer == consumer.name}
            for stats in useless_rules(self._identifiers[consumer]) if rows else ():
                error = self._misspelling(consumer, stats)
                if error and stats.rule.startswith(BODY_RULE):
                    self._types |= {
                        key: replace(row, result="unidentified", error=error)
                        for key, row in rows.items()
                        if row.result == "ok"
                    }
                else:
                    text = f"{consumer.name}: {_advice_on(stats)}, {_UNLESS_PUBLISHED}"
                    self._sources.warn("skip_advice", text)
            for advice in self._advice_by_type(self._identifiers[consumer]) if rows else ():
                self._sources.warn("skip_advice", f"{consumer.name}: {advice}, {_UNLESS_PUBLISHED}")

    def _check_rules(self, consumer: Consumer, identifier: Identifier) -> str | None:
        """Return the error of a misspelled `ids` rule, and warn of other useless rules."""
        id_rule_error = None
        for stats in useless_rules(identifier):
            if error := self._misspelling(consumer, stats):
                id_rule_error = error
            else:
                self._sources.warn("skip_advice", f"{consumer.name}: {_advice_on(stats)}")
        for advice in self._advice_by_type(identifier):
            self._sources.warn("skip_advice", f"{consumer.name}: {advice}")
        return id_rule_error

    def _advice_by_type(self, identifier: Identifier) -> list[str]:
        """Return the warnings of the rules that fit only some types of the sample."""
        records = identifier.counts.stats()
        kept = [each for each in records if not self._is_ignored(title_and_type(each)[1])]
        return [
            f"{advice.problem}; {advice.fix}"
            for stats in _for_all_types(records)
            if stats.has_found
            for advice in advice_by_type(stats.option, stats.rule, kept)
        ]

    def _note_fields(self, consumer: Consumer, message: Message) -> None:
        if field := similar_id_field(consumer, message):
            self._similar_id_fields[consumer.name] = field

    def _misspelling(self, consumer: Consumer, useless: RuleStats) -> str | None:
        """Return the error for a misspelled `ids` rule; any other fallback may be intended."""
        field = self._similar_id_fields.get(consumer.name)
        if useless.option != "ids" or field is None:
            return None
        return f"the sample has the field {field!r}, but {_advice_on(useless)}"

    def _has_only_outbox_sample(self, consumer: Consumer) -> bool:
        if consumer.broker is None or not self._identifiers[consumer].has_rules:
            return False
        broker = resources_of(self._sources.postroom).broker_for(consumer)
        return not with_defaults(broker).can_sample

    async def _read_rows(self, database: Database, sample: int) -> None:
        store, before = database.store, None
        for state in (state for state in State if state is not State.SENT):
            async for row in scan_rows(database.store, Query(states=[state])):
                await self._add_row(database, row)
        while sample > 0:
            size = min(sample, _PAGE)
            page = await store.search(Query(states=[State.SENT]), limit=size, before_seq=before)
            for row in page:
                await self._add_row(database, row)
            sample, before = (sample - size, page[-1].seq) if page else (0, None)

    async def _read_dead_letters(self, name: str) -> None:
        sources = self._sources
        consumers = [consumer for consumer in sources.consumers if consumer.broker == name]
        broker = resources_of(sources.postroom).broker_for(consumers[0])
        queues = (await sources.queues(broker=name)).get(name, ())
        with_dead = {queue.group for queue in queues if queue.dead}
        for consumer in (consumer for consumer in consumers if consumer.group in with_dead):
            if isinstance(broker, HasDeadLetters) and (can_browse(broker) or not sources.passive):
                async for letter in BrokerSource(
                    broker, name, consumer.group, consumer.name, receiver=consumer
                ).read():
                    await self._add(consumer, letter.message, State.DEAD)
            else:
                text = f"the broker's dead letters of {consumer.name} cannot be read passively"
                sources.warn("broker_not_read", text)

    def _has_other_producers(self, consumer: Consumer) -> bool:
        """Return whether the outbox's sample may not show what the consumer receives."""
        if consumer.broker is None or is_local(consumer):
            return False
        if Identifier(consumer).has_rules:
            return True
        rows = self._types.values()
        return not any(row.consumer == consumer.name and row.states["sent"] for row in rows)

    async def _read_broker(
        self, consumer: Consumer, limit: int, confirm: Callable[[str], bool] | None
    ) -> None:
        sources = self._sources
        broker = resources_of(sources.postroom).broker_for(consumer)
        skipped = f"the broker's messages for {consumer.name} were not sampled"
        if not (isinstance(broker, UsesExisting) and broker.can_sample):
            if _has_source(consumer):
                sources.warn("not_checked", f"{skipped}: its driver cannot")
            return
        risk = broker.sampling_risk(consumer.group)
        if risk is not None and (sources.passive or confirm is None or not confirm(risk)):
            sources.warn("not_sampled", f"{skipped}: {risk}")
            return
        try:
            samples = await broker.sample(consumer.topics, group=consumer.group, limit=limit)
        except BrokerUnavailable as error:
            if _has_source(consumer):
                raise
            # Postroom's own queue need not exist before the first deploy.
            sources.warn("not_checked", f"{skipped}: {error.reason}")
        else:
            await self._add_samples(
                consumer.within(limits=sources.postroom.settings.limits), samples
            )

    async def _add_samples(self, consumer: Consumer, samples: Sequence[Sample]) -> None:
        def warn(problem: str, fix: str) -> None:
            self._sources.warn("order", f"{consumer.name}: {problem}; {fix}")

        identifier = Identifier(consumer, warn)
        deliveries = [await identifier.run(partial(identifier.of_sample, each)) for each in samples]
        for sample in samples:
            self._note_fields(consumer, sample.message)
        id_rule_error = None
        if not all(self._is_left_out(delivery.message) for delivery in deliveries):
            id_rule_error = self._check_rules(consumer, identifier)
        without_id = 0
        for sample, delivery in zip(samples, deliveries, strict=True):
            message = delivery.message
            if self._is_left_out(message):
                continue
            result, error = await self._judge(consumer, message, identity_error(delivery))
            if id_rule_error and message.payload and result in {"ok", "duplicate"}:
                result, error = "unidentified", id_rule_error
            # The rules `topic` and `destination` have replaced the type of `message`.
            rule = _rule_of(consumer, message if consumer.type_from else sample.message)
            self._count(consumer, message, "sampled", result, error, rule=rule)
            has_random_id = stable_name(delivery) is not None
            lacks_id = has_random_id or getattr(delivery, "has_placeholder_id", False)
            if has_random_id and result == "ok" and consumer.handlers.uses_inbox(message):
                without_id += 1
            self._messages.append(
                RehearsedMessage(
                    consumer=consumer.name,
                    id=None if lacks_id else message.id,
                    type=message.type,
                    key=message.key,
                    version=message.version,
                    handler=consumer.handlers.name_of(message) or None,
                    result=result,
                    error=error and first_line(error),
                    matched_by=rule,
                )
            )
        if without_id:
            text = (
                f"{consumer.name}: `ids` found no id for {without_id} of "
                f"{counted(len(samples), 'sampled message')}; such a message takes effect again "
                "if it is redelivered, as after a crash, so let its producer send an id"
            )
            self._sources.note("duplicate_risk", text)

    async def _judge(
        self, consumer: Consumer, message: Message, error: UnidentifiedError | None
    ) -> tuple[Verdict, str | None]:
        if error is not None:
            return ("ignored", None) if error.action == "ignore" else ("unidentified", error.reason)
        result, reason = await self._decode(consumer, message, None, may_skip=True)
        if result == "ignored":
            return result, None
        key, content = (consumer.name, message.id), hash((message.type, message.payload))
        if key not in self._contents or not consumer.handlers.uses_inbox(message):
            self._contents[key] = content
            return result, reason
        if self._contents[key] == content:
            return "duplicate", None
        return "id_conflict", "a different message has this id, so it is dropped; correct `ids`"

    async def _add_row(self, database: Database, row: Entry) -> None:
        postroom, message = self._sources.postroom, row.message
        consumers: Sequence[Consumer | None] = ()
        route = postroom.routes.named(row.route)
        if (name := consumer_of(row.route)) is not None:
            if not (consumers := [named for named in self._receivers if named.name == name]):
                self._unnamed[name] += 1
        elif database is self._sources.main:
            message = replace(message, topic=published_topic(postroom, route, message.topic))
            subscribers = [
                named for named in self._receivers if receives(postroom, named, route, message)
            ]
            if route is not None and route.destination and not row.unreadable:
                consumers = [named for named in subscribers if _must_decode(named, route, message)]
                if not consumers and not self._is_left_out(message):
                    self._for_others[route.name] += 1
            else:
                consumers = [*subscribers] or [None]
        for consumer in consumers:
            if consumer is None or name is None:
                typed = await self._as_typed_by(consumer, message)
                match = None if consumer is None else match_of_row(consumer, route, typed)
                if match is not None and match.type is not None:
                    typed = replace(typed, type=match.type)
                rule = None if match is None else match.rule
                await self._add(consumer, typed, row.state, row.unreadable, rule)
            else:
                await self._add_stored(consumer, row)

    async def _as_typed_by(self, consumer: Consumer | None, message: Message) -> Message:
        if consumer is None or not (consumer.type_from or self._has_only_outbox_sample(consumer)):
            return message
        self._note_fields(consumer, message)
        identifier = self._identifiers[consumer]
        delivery = await identifier.run(partial(identifier.of_sample, Sample(message=message)))
        return replace(message, type=delivery.message.type) if consumer.type_from else message

    async def _add_stored(self, consumer: Consumer, row: Entry) -> None:
        identifier = self._identifiers[consumer]
        message, error = row.message, None
        try:
            message = await identifier.run(partial(identifier.of_stored, message, needs_id=True))
        except UnidentifiedError as unidentified:
            error = unidentified
        if row.unreadable or not (error or identifier.has_rules):
            await self._add(consumer, message, row.state, row.unreadable)
        elif not self._is_left_out(message):
            example = replace(message, id=row.message.id)
            self._count(
                consumer, example, row.state.value, *await self._judge(consumer, message, error)
            )

    async def _add(
        self,
        consumer: Consumer | None,
        message: Message,
        state: State,
        damage: str | None = None,
        rule: MatchRule | None = None,
    ) -> None:
        """Count a row's result; it fails even if `errors` ignores it, as a handler may be lost."""
        if not self._is_left_out(message):
            result, error = await self._decode(consumer, message, damage)
            self._count(consumer, message, state.value, result, error, rule=rule)

    def _is_left_out(self, message: Message) -> bool:
        is_left_out = self._is_ignored(message.type)
        self._has_ignored |= is_left_out
        return is_left_out

    def _is_ignored(self, kind: str) -> bool:
        return any(matches_glob(self._ignore, name) for name in (kind, type_title(kind)))

    def _count(
        self,
        consumer: Consumer | None,
        message: Message,
        state: str,
        result: Verdict,
        error: str | None,
        *,
        rule: MatchRule | None = None,
    ) -> None:
        key = message.type, consumer.name if consumer else None, result
        if key not in self._types:
            self._types[key] = RehearsedType(
                type=message.type,
                consumer=key[1],
                result=result,
                states=Counter(),
                example_id=message.id,
                error=error and first_line(error),
                matched_by=rule or _rule_of(consumer, message),
            )
        self._types[key].states[state] += 1

    async def _decode(
        self,
        consumer: Consumer | None,
        message: Message,
        damage: str | None,
        *,
        may_skip: bool = False,
    ) -> tuple[Verdict, str | None]:
        if damage:
            return "undecodable", damage
        if consumer is None:
            return "no_handler", f"none of the consumers subscribes to {message.topic}"
        limits = consumer.limits or self._sources.postroom.settings.limits
        try:
            registration = consumer.handlers.find(message) or consumer.handlers.refuse(message)
            await registration.event_of(message, limits.max_payload_bytes)
            if task := consumer.handlers.matcher.task_of(message):
                task.decode(message)
        except CodecUnavailable:
            raise
        except Exception as error:  # noqa: BLE001 - a validator or an upcast may raise anything
            hide_if_sensitive(error, [message])
            result: Verdict = "no_handler" if isinstance(error, UnknownType) else "undecodable"
            if may_skip and is_skipped(consumer, result, error):
                return "ignored", None
            return result, reason_of(error)
        return "ok", None


def is_skipped(consumer: Consumer, result: Verdict, error: BaseException | None = None) -> bool:
    """Return whether the consumer's `errors` ignore a message with this result."""
    rule = consumer.errors.get(UnknownType if result == "no_handler" else Undecodable)
    return rule == "ignore" and not isinstance(error, UnknownRevision)


def useless_rules(identifier: Identifier) -> list[RuleStats]:
    """Return the rules that have found nothing in the whole sample."""
    records = _for_all_types(identifier.counts.stats())
    return [stats for stats in records if stats.missed and not stats.has_found]


def _for_all_types(records: Sequence[RuleStats]) -> list[RuleStats]:
    return [stats for stats in records if title_and_type(stats)[1] == ALL_TYPES]


def _advice_on(useless: RuleStats) -> str:
    advice = rule_advice(useless.option, useless.rule, useless.missed)
    return f"{advice.problem}; {advice.fix}"


def _rule_of(consumer: Consumer | None, message: Message) -> MatchRule | None:
    match = None if consumer is None else match_of_delivery(consumer, message)
    return None if match is None else match.rule


def _must_decode(consumer: Consumer, route: Route, message: Message) -> bool:
    """Return False for an unknown type that is ignored, or that a rule may replace on delivery."""
    if match_of_row(consumer, route, message) is not None:
        return True
    return consumer.type_from is None and consumer.errors.get(UnknownType) != "ignore"


def _has_source(consumer: Consumer) -> bool:
    return consumer.source != Source()
