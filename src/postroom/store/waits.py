"""What a row's `wait_reason` says about it."""

from dataclasses import replace
from datetime import timedelta

from postroom.message import Entry, State
from postroom.store.outcome import Dead, Retry

IDENTIFIED_AGAIN = Retry(
    timedelta(0),
    "it was identified again, and waits for its turn",
    attempted=False,
    wait_reason="identified_again",
)


def with_error(row: Entry, outcome: Retry | Dead | None) -> Entry:
    """Return the row with the outcome's error and its cause, or without any."""
    return replace(
        row,
        error=outcome.error if outcome else None,
        wait_reason=outcome.wait_reason if outcome else None,
        wait_detail=outcome.wait_detail if outcome else None,
    )


def waits_without_failure(row: Entry) -> bool:
    """Return whether the row only waits because a handler runs, or is about to."""
    return row.wait_reason in {"running", "peer", "key", "interrupted", "identified_again"}


def needs_attention(row: Entry) -> bool:
    """Return whether a consumer's waiting row is a problem of the status.

    A wait for an earlier version blocks nothing and ends by itself, and a first failure is what
    retries are for.
    """
    is_first_failure = row.attempts == 1 and row.wait_reason != "no_handler"
    return row.blocks and not (is_first_failure or waits_without_failure(row))


def running_in(row: Entry) -> str | None:
    """Return the worker that has handed the row over; it may have died since."""
    return row.wait_detail if row.wait_reason == "running" else None


def queued_hook_id(row: Entry) -> str | None:
    """Return the id of a dead call's `on_failure` hook; it outlasts every record of the hook."""
    return row.wait_detail if row.state is State.DEAD else None
