"""Tell from a consumer's worker records whether it drops messages by mistake.

`status` and the workers' logs share these rules. Each of the records is one process's view, so a
worker whose partition has only unwanted types says nothing about its consumer.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import NamedTuple

from postroom._internal.skips import type_label
from postroom.store.workers import RuleStats, SkipCount, Worker

ENOUGH = 20
"""How many skips in a row are unlikely to be chance."""
_LONG = timedelta(minutes=15)
_RATIO = 10
"""A wrong id or version lets a few messages pass, and stops this many times more."""
_NAMED_TYPES = 3
ALL_TYPES = ""
_PROBLEMS = {
    "ignored": ("were all ignored", "was ignored"),
    "stale": ("were all stale", "was stale"),
    "duplicate": ("were all duplicates", "was a duplicate"),
}
_FIXES = {
    "ignored": "unless that is intended, correct the handlers' type names or `type_from`, or "
    'remove the "ignore" from `errors`; `postroom rehearse` shows each message\'s type and handler',
    "stale": "unless they are late copies, correct `key_from` or `version_from`, or have the "
    "producer continue each key's versions",
    "duplicate": "unless they were sent again, correct `ids`, so that each message has an id of "
    "its own",
}
_FALLBACKS = {
    "ids": "so it does not detect duplicates",
    "type_from": "so it selects no handler",
    "key_from": "so it keeps no order",
    "version_from": "so it detects no stale message",
}


class Advice(NamedTuple):
    """A probable mistake in a consumer's options."""

    subject: str
    """The reason, option or type that it is about."""
    messages: int
    """How many show it."""
    problem: str
    fix: str


def total_skips(workers: Iterable[Worker]) -> list[SkipCount]:
    """Return the sums of one consumer's workers, by reason and then the largest first."""
    totals: dict[tuple[str, str], SkipCount] = {}
    for skipped in (skipped for worker in workers for skipped in worker.skipped):
        total = totals.get((skipped.reason, skipped.type))
        totals[skipped.reason, skipped.type] = (
            skipped
            if total is None
            else replace(
                total,
                count=total.count + skipped.count,
                streak=total.streak + skipped.streak,
                first_at=min(total.first_at, skipped.first_at),
                last_at=max(total.last_at, skipped.last_at),
            )
        )
    return sorted(totals.values(), key=lambda total: (total.reason, -total.count, total.type))


def skip_advice(workers: Sequence[Worker]) -> Iterator[Advice]:
    """Yield the probable mistakes that the records of one consumer show."""
    if not workers:
        return
    last_start = max(worker.started_at for worker in workers)
    live = [worker for worker in workers if worker.is_alive]
    current = live or [worker for worker in workers if worker.seen_at >= last_start]
    yield from _only_skips(workers, current)
    yield from _ignored_by_some(live)
    yield from _rules_without_field(workers, current)


def _only_skips(workers: Sequence[Worker], current: Sequence[Worker]) -> Iterator[Advice]:
    if any(worker.running for worker in current):
        return
    times = [worker.latest_effect_at for worker in workers]
    times += [stats.last_failure_at for worker in workers for stats in worker.handlers]
    active_at = max(filter(None, times), default=None)
    # A type without a handler is taken for unwanted once an effect has followed it.
    handled = {type_label(stats.type) for worker in workers for stats in worker.handlers}
    unwanted = {
        total.type
        for total in total_skips(workers)
        if total.reason == "ignored" and total.count > total.streak and total.type not in handled
    }
    streaks = [
        skipped
        for worker in workers
        for skipped in worker.skipped
        if skipped.streak and skipped.type not in unwanted
        if active_at is None or skipped.last_at > active_at
    ]
    effects = sum(worker.effect_count for worker in workers)
    for reason, (plural, singular) in _PROBLEMS.items():
        own = sorted((each for each in streaks if each.reason == reason), key=_by_streak)
        count = sum(skipped.streak for skipped in own)
        if active_at is None:
            is_suspect = count >= (1 if reason == "ignored" else ENOUGH)
        else:
            is_long = any(skipped.last_at - active_at > _LONG for skipped in own)
            # A restart is the usual cause of redeliveries.
            is_since_start = reason != "duplicate" and all(
                worker.started_at > active_at for worker in current
            )
            is_most = reason != "ignored" and count >= _RATIO * effects
            is_suspect = count >= ENOUGH and (is_long or is_since_start or is_most)
        if is_suspect:
            amount = f"{count:,} messages {plural}" if count > 1 else f"message {singular}"
            problem = f"its last {amount} ({_names(skipped.type for skipped in own)})"
            yield Advice(reason, count, problem, _FIXES[reason])


def _by_streak(skipped: SkipCount) -> int:
    return -skipped.streak


def _names(types: Iterable[str]) -> str:
    names = list(dict.fromkeys(types))
    more = len(names) - _NAMED_TYPES
    return ", ".join(names[:_NAMED_TYPES]) + (f" and {more} more" if more > 0 else "")


def _ignored_by_some(live: Sequence[Worker]) -> Iterator[Advice]:
    """Find the types whose fate depends on which worker gets them."""
    types = {worker.name: {type_label(stats.type) for stats in worker.handlers} for worker in live}
    handled = set().union(*types.values())
    dropped = [
        skipped
        for worker in live
        for skipped in worker.skipped
        if skipped.reason == "ignored" and skipped.last_at >= worker.started_at
        if skipped.type in handled and skipped.type not in types[worker.name]
    ]
    if dropped:
        names = _names(skipped.type for skipped in dropped)
        yield Advice(
            "workers",
            sum(skipped.count for skipped in dropped),
            f"some of its workers ignore types that others handle ({names})",
            "run the same handlers in all workers, and send the ignored messages again",
        )


def rule_for_type(title: str, label: str) -> str:
    """Return `RuleStats.rule` for one type's counts; titles and labels have no tabs."""
    return title if label == ALL_TYPES else f"{title}\t{label}"


def title_and_type(stats: RuleStats) -> tuple[str, str]:
    """Return the arguments of `rule_for_type`."""
    title, _, label = stats.rule.partition("\t")
    return title, label


def _rules_without_field(workers: Sequence[Worker], current: Sequence[Worker]) -> Iterator[Advice]:
    in_use = {(each.option, title_and_type(each)[0]) for worker in current for each in worker.rules}
    records = [stats for worker in workers for stats in worker.rules]
    for option, rule in sorted(in_use):
        own = [stats for stats in records if (stats.option, stats.rule) == (option, rule)]
        if any(stats.has_found for stats in own):
            yield from advice_by_type(option, rule, records)
        elif missed := sum(stats.missed for stats in own):
            yield rule_advice(option, rule, missed)


def advice_by_type(option: str, rule: str, records: Iterable[RuleStats]) -> Iterator[Advice]:
    """Yield the advice on a rule that fits some types, if it has never fitted others."""
    missed = Counter[str]()
    fitted = {ALL_TYPES}
    for stats in records:
        title, label = title_and_type(stats)
        if (stats.option, title) == (option, rule):
            missed[label] += stats.missed
            if stats.has_found:
                fitted.add(label)
    if labels := [label for label, _ in missed.most_common() if label not in fitted]:
        count = sum(missed[label] for label in labels)
        yield Advice(
            f"{option} in {len(labels)} types",
            count,
            _rule_problem(option, rule, count, f" of {_names(labels)}"),
            f"unless that is intended, make `{option}` a function that finds their field too",
        )


def rule_advice(option: str, rule: str, missed: int) -> Advice:
    """Return the advice on a rule that has found nothing in this many messages."""
    fix = f"correct the field's name in `{option}`, or remove the rule"
    return Advice(option, missed, _rule_problem(option, rule, missed), fix)


def _rule_problem(option: str, rule: str, missed: int, of_types: str = "") -> str:
    messages = f"{missed:,} message{'s' if missed > 1 else ''}{of_types}"
    effect = _FALLBACKS.get(option, "so it has no effect")
    # Without `=`, or `key_from` would be redacted like a secret.
    return f"the rule {rule} of `{option}` has found nothing in {messages}, {effect}"
