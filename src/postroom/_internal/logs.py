"""Create Postroom's loggers, and keep Sentry from recording variables that may hold a payload.

To an event without an exception, Sentry adds the current stack with all its variables, unless the
event has `threads`.
"""

import logging
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cache
from typing import Any

type SentryEvent = dict[str, Any]


def get_logger(name: str) -> logging.Logger:
    """Return one of Postroom's loggers."""
    return without_stacks(logging.getLogger(name))  # noqa: TID251


def without_stacks(logger: logging.Logger) -> logging.Logger:
    """Keep Sentry from adding the callers' variables to the logger's records."""
    logger.addFilter(_prepare_sentry)
    return logger


@cache  # routes and consumers are copied, for example for each tenant
def warn_once(about: str, problem: str, fix: str) -> None:
    """Log a warning about a declaration, which has no observers yet."""
    get_logger("postroom").warning("%s: %s; %s", about, problem, fix)


def add_sentry_processor(processor: Callable[[Any, Any], Any]) -> None:
    """Call it before each use, because an application may import Sentry after Postroom."""
    if "sentry_sdk.scope" in sys.modules:
        _add_once(processor)


def uses_sentry() -> bool:
    """Return whether the application has initialized Sentry."""
    # Another thread may still be importing it.
    return bool(getattr(sys.modules.get("sentry_sdk"), "is_initialized", bool)())


def sentry_scope() -> AbstractContextManager[object]:
    """Return a block whose user, tags and breadcrumbs stay out of other events."""
    from sentry_sdk import isolation_scope  # noqa: PLC0415

    return isolation_scope()


def omit_variables(event: SentryEvent) -> None:
    """Remove the variables from the event's frames, and prevent the addition of other frames."""
    threads = event.setdefault("threads", {"values": []})
    for value in (*threads.get("values", ()), *event.get("exception", {}).get("values", ())):
        for frame in (value.get("stacktrace") or {}).get("frames", ()):
            frame.pop("vars", None)


@cache
def _add_once(processor: Callable[[Any, Any], Any]) -> None:
    from sentry_sdk.scope import add_global_event_processor  # noqa: PLC0415

    add_global_event_processor(processor)


def _prepare_sentry(_record: logging.LogRecord) -> bool:
    add_sentry_processor(_omit_stack)
    return True


def _omit_stack(event: SentryEvent, hint: dict[str, Any]) -> SentryEvent:
    if "exception" not in event and "log_record" in hint:
        logger = logging.getLogger(hint["log_record"].name)  # noqa: TID251
        if _prepare_sentry in logger.filters:
            omit_variables(event)
    return event
