"""Record whether a consumer's rules find their fields; a misspelled one falls back silently."""

from collections.abc import Iterable

from postroom._internal.skips import type_label
from postroom.abilities.workers import RuleStats
from postroom.consumer.options import ConsumerOptions
from postroom.ids import FieldRule, every_delivery, native, own, position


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
        self._missed = dict.fromkeys(self._titles, 0)
        self.unproven = set(self._titles)
        """The options whose rule has found nothing so far."""

    def add_message(self, *, has_handler: bool) -> None:
        """Count a message that the rules have just read; an unwanted one needs only a type."""
        for option in self._missed:
            if option in self.unproven and (has_handler or option == "type_from"):
                self._missed[option] += 1

    def adopt(self, ended: Iterable[RuleStats]) -> None:
        """Add an ended worker's counts for the rules that are still the same."""
        for stats in ended:
            if self._titles.get(stats.option) == stats.rule:
                self._missed[stats.option] += stats.missed
                if stats.has_found:
                    self.unproven.discard(stats.option)

    def stats(self) -> list[RuleStats]:
        """Return the counts of each rule."""
        return [
            RuleStats(
                option=option,
                rule=title,
                has_found=option not in self.unproven,
                missed=self._missed[option],
            )
            for option, title in self._titles.items()
        ]


def rule_title(rule: object) -> str:
    """Return the call that made the rule, or the name of its function."""
    return repr(rule) if isinstance(rule, FieldRule) else getattr(rule, "__name__", "its rule")
