"""Warnings that accompany a result, and the phrases that all operations share."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from postroom._internal.redact import redacted
from postroom.route import DEFAULT_BROKER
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


def pause_ignored(process: str) -> str:
    """Return the sentence about a process of an older release."""
    return f"process {process} ignores the pause, because it is older than 0.3; stop or upgrade it"


def broker_title(name: str) -> str:
    """Return `broker` for the default broker, and `broker NAME` for any other."""
    return "broker" if name == DEFAULT_BROKER else f"broker {name}"
