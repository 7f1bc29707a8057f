"""Record whether a consumer's rules find their fields; a misspelled one falls back silently."""

from collections.abc import Container, Iterable

from postroom._internal.skips import TypeLabels, type_label
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.skip_advice import ALL_TYPES, rule_for_type, title_and_type
from postroom.ids import FieldRule, every_delivery, native, own, position
from postroom.message import Message
from postroom.store.workers import RuleStats


class RuleCounts:
    """A codec's thread may count while the event loop reads."""

    def __init__(self, options: ConsumerOptions) -> None:
        rules = {
            "ids": None if options.ids in (own, native, position, every_delivery) else options.ids,
            # A function may give a type to only a few messages, such as tombstones.
            "type_from": options.type_from if isinstance(options.type_from, FieldRule) else None,
            "key_from": options.key_from,
            "version_from": options.version_from,
        }
        self._titles = {
            option: type_label(rule_title(rule)) for option, rule in rules.items() if rule
        }
        self._handlers = options.handlers
        self._is_registered = options.handlers.matcher.has_type
        self._labels = TypeLabels()
        self._missed = {(option, ALL_TYPES): 0 for option in self._titles}
        """By option and type; a rule can fit one type, and miss another's spelling."""
        self.unproven = set(self._missed)
        """The options and types for which the rule has found nothing so far."""

    def note_found(self, option: str) -> None:
        """Note that the rule has found its field, also in a stored message."""
        self.unproven.discard((option, ALL_TYPES))

    def add_message(self, message: Message, found: Container[str]) -> None:
        """Count a message that the rules have just read; an unwanted one needs only a type."""
        if not (self._titles and message.payload):  # a tombstone has no fields
            return
        has_handler = self._handlers.find(message) is not None
        for option in self._titles:
            if has_handler or option == "type_from":
                has_found = option in found
                for label in (ALL_TYPES, self._label(option, message.type)):
                    self._add(option, label, 0 if has_found else 1, has_found=has_found)

    def adopt(self, ended: Iterable[RuleStats]) -> None:
        """Add an ended worker's counts for the rules that are still the same."""
        for stats in ended:
            title, kind = title_and_type(stats)
            # Otherwise the note on a type that is no longer handled would never end.
            is_current = kind == ALL_TYPES or stats.has_found or self._is_registered(kind)
            if is_current and self._titles.get(stats.option) == title:
                label = kind and self._label(stats.option, kind)
                self._add(stats.option, label, stats.missed, has_found=stats.has_found)

    def _label(self, option: str, kind: str) -> str:
        """Only the types that senders choose need a bound."""
        return type_label(kind) if self._is_registered(kind) else self._labels.of(option, kind)

    def _add(self, option: str, label: str, missed: int, *, has_found: bool) -> None:
        key = option, label
        if key not in self._missed:
            self.unproven.add(key)
            self._missed[key] = 0
        if key in self.unproven:
            self._missed[key] += missed
        if has_found:
            self.unproven.discard(key)

    def stats(self) -> list[RuleStats]:
        """Return the counts of each rule, for all types and for each."""
        return [
            RuleStats(
                option=option,
                rule=rule_for_type(self._titles[option], label),
                has_found=(option, label) not in self.unproven,
                missed=missed,
            )
            for (option, label), missed in self._missed.copy().items()
        ]


def rule_title(rule: object) -> str:
    """Return the call that made the rule, or the name of its function."""
    return repr(rule) if isinstance(rule, FieldRule) else getattr(rule, "__name__", "its rule")
