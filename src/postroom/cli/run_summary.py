"""Count and print what a relay and consumers have done."""

from collections.abc import Sequence
from typing import Any

from postroom import events
from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.outboxes import Results
from postroom.cli.output import eprint, print_json
from postroom.operations.members import AnyConsumer
from postroom.operations.notices import paused_by
from postroom.operations.status.health import unserved_problems
from postroom.store import Pause, route_title

Summary = dict[str, Any]


def relay_counts(counter: EventCounter) -> Summary:
    """Return what the relay has done."""
    return {
        "sent": counter.count(events.Sent),
        "retried": counter.count(events.Retried),
        "dead": counter.count(events.Dead),
    }


def consumer_counts(consumers: Sequence[AnyConsumer], counter: EventCounter) -> Summary:
    """Return what the consumers have done."""
    return {
        "consumers": [consumer.name for consumer in consumers],
        "handled": counter.count(events.Committed),
        "duplicates": counter.count(events.Duplicate),
        "failed": counter.count(events.HandlerFailed),
        "dead": counter.count(events.DeadLettered),
    }


def run_counts(counter: EventCounter) -> Summary:
    """Return what the relay and the consumers have done."""
    relayed, consumed = relay_counts(counter), consumer_counts((), counter)
    del consumed["consumers"]
    return {**relayed, **consumed, "dead": relayed["dead"] + consumed["dead"]}


def left_paused(pauses: Sequence[Pause]) -> Summary:
    """Return the key `paused`, if pauses have left messages behind."""
    sentences = [f"{route_title(pause.route)} is {paused_by(pause)}" for pause in pauses]
    return {"paused": sentences} if sentences else {}


def with_outboxes(totals: Summary, results: Results[Summary], summed: str) -> Summary:
    """Add each outbox's summary, and the sum of one of their keys."""
    counts = [one[summed] for one in results.done.values() if summed in one]
    return {
        **totals,
        **({summed: sum(counts)} if counts else {}),
        "outboxes": results.document(dict),
    }


def finish(done: Summary, results: Results[Summary], *, as_json: bool) -> None:
    """Print the summary; fail if an outbox has failed, or has unserved or paused messages."""
    if as_json:
        print_json(done)
    else:
        eprint(", ".join(f"{value} {key}" for key, value in done.items() if isinstance(value, int)))
    for outbox, summary in results.done.items():
        if failure := _not_empty(summary):
            results.failed[outbox] = failure
    results.exit_if_failed()
    if failure := _not_empty(done):
        raise failure


def _not_empty(done: Summary) -> CommandFailed | None:
    left = [finding.sentence() for finding in unserved_problems(done.get("unserved", {}))]
    left += done.get("paused", ())
    return CommandFailed(Exit.PROBLEM, f"not empty: {'; '.join(left)}") if left else None
