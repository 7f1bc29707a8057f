"""Warnings that accompany a result, and the phrases that all operations share.

These are the codes of a `Notice`, by subject:

- A server was left out, so the result is `incomplete`: `broker_unreachable`, `store_unreachable`.
- A broker was not inspected: `broker_not_read`, `broker_not_tested`, `broker_not_listed`.
- A search, timeline or preview is partial: `search_paused`, `search_bounded`, `not_readable`,
  `truncated`.
- A corrected message with a discarded id would be dropped: `id_stays_used`.
- Effects may repeat: `duplicate_risk`, `handler_committed`, `follow_ups`.
- A task's hook is discarded, is left, has changed or cannot be checked: `hook_dropped`,
  `hook_left`, `hook_changed`, `hook_unknown`, `call_gone`.
- A replay or discard leaves out calls: `ready_skipped`, `hook_skipped`, `cancelled_skipped`,
  `expired`.
- A key may lose its order: `out_of_order`, `overtakes_dead`, `overtakes_sensitive`,
  `replay_unlocked`, `unordered_mode`.
- A selection matched less or more than expected: `unknown_route`, `numbered_keys`,
  `inbox_not_found`, `shared_inbox`, `head_waiting`, `not_parked`, `not_kept`, `dead_skipped`,
  `running_skipped`.
- What a reconcile, repair or rehearsal could not decide, or left out: `unknown`, `backlog`,
  `not_checked`, `not_sampled`, `order`, `nothing_compared`, `none_sent`, `before_subscription`,
  `never_seen`, `skipped`.
- What an erasure leaves, or why it ended early: `messages_left`, `mentions_kept`, `pause_reason`,
  `in_flight` (also of a discard), `running`, `other_outboxes`, `in_archive`,
  `archive_not_searched`, `stopped`.
- A handler has changed its consumer, or a move or retirement leaves something: `not_moved`,
  `not_retired`, `not_deleted`, `still_subscribed`, `still_declared`, `paused`, `retries_unknown`,
  `messages_ignored`, `version_gaps`, `versions_not_moved`.
- A prune keeps messages, or their loss would go unnoticed: `not_handled`, `losses_not_checked`.
- A pause may not reach every process: `no_heartbeat`, `local_consumers`.
- A resumed task may catch up on ticks of its pause: `ticks_not_covered`.
- Rows or files were left out of an archive or its reading: `not_archived`, `not_read`.
- A prune kept a consumer's ids, or messages of external routes: `longer_retention`,
  `consumer_idle`, `not_confirmed`.
- A cancellation or a change in a broker was not recorded: `not_audited`.
- A failover or restore happened in the last day: `server_changed`.
- A gap may contain no message of its group, or a broker's or the recorded gaps could not be
  checked: `possible_gap`, `gaps_not_checked`.
- A consumer has no worker, or its workers lack a periodic task: `no_worker`, `schedule_unrecorded`.
- Two services seem to have a periodic task of the same name: `schedule_shared`.
- Messages wait to run alone after repeated crashes: `awaiting_turn`.
- A consumer is behind, and a change would speed it up: `backlog_advice`.
- A consumer skips everything, or has an id, type, key or version rule that finds nothing:
  `skip_advice`.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from postroom._internal.redact import redacted
from postroom.policies.route import DEFAULT_BROKER
from postroom.store import Pause

_COMMAND = re.compile(
    r"(?:(?<=[`(])|(?<=: ))postroom (?=(?:init(?!` in an empty|` writes)|relay|consume|status"
    r"|doctor|topology|find|show|dead|held|replay|retry|discard|cancel|prune|audit|resume"
    r"|debezium|move|retire)\b)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """Something that an operator should know about a result."""

    code: str
    """A stable identifier, such as `out_of_order`; later releases may add others."""
    message: str
    level: Literal["note", "warning"] = "warning"
    """A note explains the result; a warning reports a risk or missing data."""


def has_outage(notices: Iterable[Notice]) -> bool:
    """Return whether a result leaves out a database or broker that is down."""
    return any(one.code in {"store_unreachable", "broker_unreachable"} for one in notices)


def counted(number: int, noun: str) -> str:
    """Return `1 message`, or `2 messages`."""
    return f"{number} {noun}{'s' if number != 1 else ''}"


def first_line(text: str | None) -> str:
    """Return the first line of an error, without its traceback and without passwords."""
    return redacted((text or "").partition("\n")[0])


def with_outbox_option(text: str, outbox: str | None) -> str:
    """Add `--outbox` to the commands in the free text of an error or hint."""
    return text if outbox is None else _COMMAND.sub(lambda _: f"postroom --outbox {outbox} ", text)


def of_outbox(name: str, error: str) -> str:
    """Return an error with the outbox's name, also in the commands that it suggests."""
    return f"outbox {name}: {with_outbox_option(error, name)}"


def paused_by(pause: Pause) -> str:
    """Return who made the pause, when, and why."""
    text = f"paused by {pause.actor} since {pause.since:%Y-%m-%d %H:%M:%SZ}"
    return f"{text}: {pause.reason}" if pause.reason else text


def broker_title(name: str) -> str:
    """Return `broker` for the default broker, and `broker NAME` for any other."""
    return "broker" if name == DEFAULT_BROKER else f"broker {name}"
