"""Rules that find the id, type, key or version of a message from another producer.

    app.consumer("orders", ids=ids.body("eventId"), type_from=ids.header("event-type"))

Any function of a `Delivery` works too; it sees the message as the broker delivered it. A message
without an id is dead-lettered with the reason, because its duplicates cannot be detected; see
`optional` for a queue that has such messages.

The function runs on the event loop, unless a handler's class uses a schema registry. For `ids` it
returns a `str` or None; for the other options it may also return an `int` or a `UUID`. If it raises
an error that `errors` maps to "ignore", the message is dropped and counted, and the consumer warns
at the first, the tenth, the hundredth and so on.
"""

from collections.abc import Callable, Sequence
from typing import Literal
from uuid import UUID

from postroom._internal.arguments import check_arguments
from postroom.broker import Delivery
from postroom.codecs.decoding import TEXT_FIELDS, Body
from postroom.errors import SettingsError
from postroom.message import new_id

Ids = Callable[[Delivery], str | None]
Rule = Callable[[Delivery], str | int | UUID | None]


class FieldRule:
    """Reads a field of a delivery. As `ids`, it falls back to the message's own id."""

    def __init__(
        self,
        title: str,
        read: Callable[[Delivery, Body], str | None],
        names: Sequence[tuple[Literal["header", "body"], str]] = (),
    ) -> None:
        """`read` has no fallback, and shares the parsed body with the other rules."""
        self._title = title
        self.read = read
        self.names = names
        """The names that it looks up, with which `rehearse` finds a misspelling."""

    def __call__(self, delivery: Delivery) -> str | None:
        """Return the field's text, or else the message's own id."""
        return self.read(delivery, Body(delivery.message)) or own(delivery)

    def __repr__(self) -> str:
        """Return the call that made it."""
        return self._title


def own(delivery: Delivery) -> str | None:
    """Return the id in the broker's standard message id field; the default."""
    return delivery.message.id or None


def header(name: str) -> Ids:
    """Read this header, ignoring case."""
    lower = name.lower()

    def read(delivery: Delivery, parsed: Body) -> str | None:
        headers = delivery.message.headers
        values = (text for other, text in headers.items() if other.lower() == lower)
        value = headers.get(name) or next(values, None)
        if value is None and delivery.message.content_type == TEXT_FIELDS:
            return parsed.text_at(name)  # a sensitive message is stored without these headers
        return value

    return FieldRule(f"ids.header({name!r})", read, [("header", lower)])


def body(path: str) -> Ids:
    """Read a string or a number from the JSON body, such as `eventId` or `data.items.0.sku`."""
    check_arguments(body, SettingsError, path=path)
    if not path or path.startswith("$."):
        raise SettingsError(f"ids.body({path!r}) needs field names, as in 'order.id'")
    return FieldRule(
        f"ids.body({path!r})",
        lambda _, parsed: parsed.text_at(path),
        [("body", name) for name in path.split(".")],
    )


def topic(word: int | None = None) -> Ids:
    """Read the topic, routing key or subject, or one of its words between dots; -1 is the last."""
    check_arguments(topic, SettingsError, word=word)

    def read(delivery: Delivery, _body: Body) -> str | None:
        if word is None:
            return delivery.message.topic
        words = delivery.message.topic.split(".")
        return words[word] if -len(words) <= word < len(words) else None

    return FieldRule(f"ids.topic({'' if word is None else word})", read)


def joined(*rules: Rule) -> Ids:
    """Join the values of these rules with `:`; it finds nothing unless all of them do."""
    if not rules or not all(map(callable, rules)):
        raise SettingsError('ids.joined takes rules, as in ids.joined(ids.topic(), ids.body("id"))')

    def read(delivery: Delivery, parsed: Body) -> str | None:
        parts = []
        for rule in rules:
            value = rule.read(delivery, parsed) if isinstance(rule, FieldRule) else rule(delivery)
            if value is None or value == "":
                return None
            parts.append(str(value))
        # Inboxes hold these ids, so no release may change the format.
        if any(":" in part for part in parts):  # escaping would hide a key from `erase`
            parts.append(".".join(str(len(part)) for part in parts))
        return ":".join(parts)

    names = (getattr(rule, "__name__", None) or repr(rule) for rule in rules)
    fields = [name for rule in rules if isinstance(rule, FieldRule) for name in rule.names]
    return FieldRule(f"ids.joined({', '.join(names)})", read, fields)


def position(delivery: Delivery) -> str | None:
    """Return the id that the broker assigned, even if the message has one of its own.

    It protects only against redelivery: a duplicate that is published again gets a new id and takes
    effect again. RabbitMQ assigns no ids.
    """
    return delivery.native_id


def native(delivery: Delivery) -> str | None:
    """Return the message's own id, or else its `position`."""
    return own(delivery) or delivery.native_id


class OptionalId(FieldRule):
    """An id rule with which a consumer also handles the messages that have no id."""

    def __init__(self, rule: Ids) -> None:
        """Read what `rule` reads."""
        title = f"ids.optional({getattr(rule, '__name__', None) or repr(rule)})"
        if isinstance(rule, FieldRule):
            super().__init__(title, rule.read, rule.names)
        else:
            super().__init__(title, lambda delivery, _: rule(delivery))
        self.rule = rule


def optional(rule: Ids = own) -> Ids:
    """Drop duplicates where `rule` finds an id, and handle the other messages at least once.

    A message without an id is known by its `position`. RabbitMQ has none, so there such a message
    takes effect again if it is redelivered after its commit. A rule that raises still gives a dead
    letter.
    """
    if not callable(rule):
        raise SettingsError('ids.optional takes a rule, as in ids.optional(ids.body("eventId"))')
    return OptionalId(rule)


def every_delivery(delivery: Delivery) -> str | None:
    """Return a new unique id, which turns OFF deduplication for every message.

    Every delivery takes effect, including redeliveries, so handling is at least once. Use it only
    for handlers that tolerate duplicates.
    """
    del delivery
    return str(new_id())
