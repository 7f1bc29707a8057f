"""Decide which handler gets a message.

Drivers report three facts: the sender's type, which is the topic if the sender gave none; the
topic; and the destination, where a route has sent the message to another name than its topic.
`Matcher.match` is the table "Which handler gets a message" of the manual, from top to bottom.
"""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple

from postroom._internal.patterns import is_pattern, matches_glob, matches_pattern
from postroom.codecs.foreign import envelope_types
from postroom.consumer.registration import Registration
from postroom.consumer.task_rules import MODULE, TaskRules
from postroom.errors import SettingsError, UnknownType
from postroom.message import Message, made_at
from postroom.message.chain import DESTINATION
from postroom.policies.route import task_name

MatchRule = Literal["task", "type", "only_handler", "envelope", "pattern", "topic", "destination"]


class Match(NamedTuple):
    """A message's handler, and the row of the table that chose it."""

    registration: Registration
    rule: MatchRule
    type: str | None = None
    """The type that the message must get, so that it also finds this handler once it is stored."""


class Matcher:
    """The handlers of one consumer, indexed by what a message can match."""

    def __init__(self, tasks: Mapping[str, TaskRules]) -> None:
        """`tasks` are those among the handlers, by message type."""
        self._tasks = tasks
        self._by_type: dict[str, list[Registration]] = {}
        self._by_topic: dict[str, list[Registration]] = {}
        self._patterns: list[str] = []
        """The types with wildcards, the most specific first."""
        self.prefix = ""
        """What a tenant's topics start with."""

    def add(self, registration: Registration) -> None:
        """Index a handler. Raises SettingsError if no topic tells it from another."""
        topic = registration.topic
        for name in registration.types:
            for other in self._by_type.get(name, ()):
                if topic is None or other.topic in {None, topic}:
                    raise SettingsError(
                        f"two handlers take {name}; a consumer can have only one per type, unless "
                        "each names another `topic`"
                    )
        for name in dict.fromkeys(registration.types):
            self._by_type.setdefault(name, []).append(registration)
            if is_pattern(name) and name not in self._patterns:
                self._patterns.append(name)
        self._patterns.sort(key=lambda name: (name.count("#"), -len(name.replace("*", ""))))
        if topic is not None:
            self._by_topic.setdefault(topic, []).append(registration)

    def pop_task(self, message_type: str) -> Registration:
        """Remove a task's handler, and return it."""
        return self._by_type.pop(message_type)[0]

    def has_type(self, name: str) -> bool:
        """Return whether a handler has exactly this name."""
        return name in self._by_type

    def handlers_of(self, name: str) -> Sequence[Registration]:
        """Return the handlers with exactly this name; there are several if each has a topic."""
        return self._by_type.get(name, ())

    def match(self, message: Message, *, by_origin: bool = False) -> Match | None:
        """Return None if no handler takes the message.

        `by_origin` adds the last two rows, for a consumer with a source and no `type_from`.
        """
        kind = message.type or message.topic
        if self._tasks and (kind in self._tasks or kind not in self._by_type):
            task = self.task_of(message)
            if task is not None:
                return Match(self._by_type[task.message_type][0], "task")
        if kind not in self._tasks and (registration := self._named(kind, message)):
            return Match(registration, "type")
        if kind == message.topic and (match := self._match_untyped(message)):
            return match
        if registration := self._by_pattern(kind, message):
            return Match(registration, "pattern")
        return self._match_origin(message) if by_origin else None

    def task_of(self, message: Message) -> TaskRules | None:
        """Return the task or hook that runs the message, if there is one."""
        task = self._tasks.get(message.type)
        if not self._tasks or (task and message.headers.get(MODULE) == task.module):
            return task
        from postroom.consumer.task_lookup import find_task  # noqa: PLC0415 - rarely needed

        return find_task(self._tasks.values(), message)

    def _match_untyped(self, message: Message) -> Match | None:
        on_topic = self._by_topic.get(message.topic.removeprefix(self.prefix), [])
        only = on_topic[0] if len(on_topic) == 1 else None
        for name in envelope_types(message):
            registration = self._named(name, message)
            if registration and (only is None or self._is_on_topic(registration, message)):
                return Match(registration, "envelope")
        return None if only is None else Match(only, "only_handler")

    def _match_origin(self, message: Message) -> Match | None:
        """Keep the handler that the message would have had if its sender had given no type."""
        if registration := self._named(message.topic, message):
            return Match(registration, "topic", message.topic)
        destination = _destination_of(message)
        if destination and (registration := self._named(destination, message)):
            return Match(registration, "destination", destination)
        return None

    def _named(self, name: str, message: Message) -> Registration | None:
        """Return the only handler with this name, or among several that of the message's topic."""
        candidates = self._by_type.get(name)
        if candidates is None:
            return None
        if len(candidates) == 1:
            return candidates[0]
        topic = message.topic.removeprefix(self.prefix)
        exact_first = sorted(candidates, key=lambda candidate: candidate.topic != topic)
        return next((entry for entry in exact_first if self._is_on_topic(entry, message)), None)

    def _by_pattern(self, kind: str, message: Message) -> Registration | None:
        for pattern in self._patterns if task_name(kind) is None else ():
            if matches_pattern(pattern, kind) and (registration := self._named(pattern, message)):
                return registration
        return None

    def _is_on_topic(self, registration: Registration, message: Message) -> bool:
        wanted = registration.topic
        topic = message.topic.removeprefix(self.prefix)
        if wanted is None or wanted == topic:
            return True
        return matches_pattern(wanted, topic) or wanted == _destination_of(message)

    def unexpected_topic(self, message: Message) -> str | None:
        """Return the topic of the type's only handler, if the message came from another one."""
        candidates = self._by_type.get(message.type, [])
        if len(candidates) != 1 or message.topic in {"", message.type}:
            return None
        return None if self._is_on_topic(candidates[0], message) else candidates[0].topic

    def unknown_type(self, message: Message) -> UnknownType:
        """Return the error for a message that no handler takes."""
        kind = message.type or ", ".join(envelope_types(message)) or _no_type(message)
        hint = self._hint(message)
        error = UnknownType(f"no handler takes {kind}" + (f"; {hint}" if hint else ""))
        error.lacks_handler = True
        return error

    def _hint(self, message: Message) -> str | None:
        """Name the handler that was probably meant, and the way to reach it."""
        kind, topic = message.type, message.topic
        if kind in self._by_type and kind not in self._tasks:
            topics = " and ".join(str(entry.topic) for entry in self._by_type[kind])
            return f"its handlers are for the topics {topics}, and it came from {topic}"
        if self._tasks:
            from postroom.consumer.task_lookup import explain_unknown  # noqa: PLC0415 - rare

            return explain_unknown(self._tasks.values(), message)
        for name in self._by_type:
            if "*" in name and matches_glob([name], kind) and not matches_pattern(name, kind):
                return f"in the handler's {name}, * is one whole word; # is any number of words"
        return self._topic_hint(message)

    def _topic_hint(self, message: Message) -> str | None:
        topic = message.topic
        if message.type == topic:
            for name in filter(is_pattern, self._by_topic):
                if matches_pattern(name, topic):
                    return f'topic="{name}" only subscribes; name the handler on("{name}")'
            is_foreign = made_at(message.id) is None
            hint = "if its type is in a header or the body, set `type_from` on the consumer"
            return hint if is_foreign else None
        if self._named(topic, message) or self._by_pattern(topic, message):
            return f"to match handlers by its topic {topic}, set `type_from=ids.topic()`"
        return None


def _destination_of(message: Message) -> str | None:
    """Return the queue or routing key that a message of a plain client would have as its topic."""
    routing_key = message.broker_fields.properties.get("routing_key")
    return routing_key if isinstance(routing_key, str) else message.headers.get(DESTINATION)


def _no_type(message: Message) -> str:
    if message.topic:
        return f"a message without a type from the topic {message.topic}"
    return "a message without a type or topic; set `type_from`, or have the sender set a type"
