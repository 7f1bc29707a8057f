"""Redact row values from database errors, and the text of errors that may quote a secret.

PostgreSQL errors keep row data separate from the message, and SQLAlchemy errors keep parameters
separate from the statement, but `str(error)` includes all of it. MySQL quotes values in the
message itself, and SQL Server does so in many forms.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from postroom._internal.redact import without_credentials
from postroom._internal.sensitive_errors import (
    HIDDEN_TEXT,
    has_hidden_text,
    hide_frames,
    is_sensitive_error,
    linked_errors,
    named_like,
    quotes_credentials,
    without_frames,
)
from postroom.connections.failures import mssql_errors, mysql_errors
from postroom.connections.failures.sqlstates import django_cause, sqlstate

_HIDDEN = "(not shown)"
_MYSQL_SIGNAL = 1644
_QUOTED = re.compile(r"'.*'(?= for (?:key|column|function) )|['\"].*", re.DOTALL)
"""From the first quote to the name that ends a MySQL message, or else to its end."""


def remove_values(error: BaseException) -> None:
    """Remove row values from a failed statement's error, its causes and their frames' variables.

    It changes the errors themselves, because the caller needs their classes and codes.
    """
    from postroom.process.frames import clear_locals

    errors = list(linked_errors(error))
    values = [value for current in errors for value in _values(current)]
    texts = [text for current in errors for text in _quoting_texts(current)]
    for current in errors:
        arguments = tuple(_without(argument, values, texts) for argument in current.args)
        object.__setattr__(current, "args", arguments)  # its class may be frozen
        attributes = vars(current)
        if "params" in attributes:  # SQLAlchemy
            attributes["params"] = None
        for name in ("detail", "context", "message", "msg"):  # asyncpg and asyncmy print these
            if isinstance(attributes.get(name), str):
                attributes[name] = _without(attributes[name], values, texts)
    clear_locals(error)
    hide_frames(error)  # those of the callers, which have not finished


def _quoting_texts(error: BaseException) -> Iterator[tuple[str, str]]:
    """Yield a driver's message that may quote a value, with its replacement."""
    text = error.args[-1] if error.args else None
    if not isinstance(text, str) or hasattr(error, "orig"):
        return
    number = mysql_errors.number(error)
    if number == _MYSQL_SIGNAL or (sqlstate(error) or "").startswith("P0"):  # a trigger's text
        yield text, HIDDEN_TEXT
    elif number and number not in mysql_errors.WITHOUT_VALUES:
        yield text, _QUOTED.sub(_HIDDEN, text, count=1)


def _without(argument: object, values: Sequence[str], texts: Sequence[tuple[str, str]]) -> object:
    if isinstance(argument, str):
        for text, replacement in texts:
            # SQLAlchemy prints a MySQL error as a tuple, with the text's `repr`.
            argument = argument.replace(repr(text), repr(replacement)).replace(text, replacement)
        for value in values:
            argument = argument.replace(value, _HIDDEN)
    return argument


def error_text(error: BaseException) -> str:
    """Return the error's text without row values or parameters, even if `str(error)` raises."""
    if has_hidden_text(error):
        return HIDDEN_TEXT
    original = getattr(error, "orig", None)
    statement = getattr(error, "statement", None)
    if isinstance(original, BaseException) and isinstance(statement, str):
        kind = type(original)
        return f"({kind.__module__}.{kind.__name__}) {error_text(original)}\n[SQL: {statement}]"
    if (numbered := _numbered_text(error)) is not None:
        return numbered
    try:
        text = str(error)
    except Exception:  # noqa: BLE001 - a third-party `__str__` may raise anything
        return "(str() of the error failed)"
    for values in _values(error):
        text = text.replace(values, _HIDDEN)
    return text


def redact_error(error: BaseException, *, keep_frames: bool = True) -> BaseException:
    """Return an error that prints like this one, causes included, but without row values.

    Returns the error itself if there is nothing to redact. Without `keep_frames`, for the errors
    of a sensitive message, and if a credential is redacted, the tracebacks are only text.
    """
    if keep_frames and not is_sensitive_error(error):
        redacted = _redacted(error, set())
        if not quotes_credentials(redacted):
            return redacted
    return without_frames(error, lambda each: without_credentials(error_text(each)))


def _numbered_text(error: BaseException) -> str | None:
    """Return the number and redacted text of a MySQL or SQL Server error.

    The clients print a tuple, whose quoted text would not tell dead letters' causes apart.
    """
    error = django_cause(error) or error
    if (number := mysql_errors.number(error)) and error.args:
        text = str(error.args[-1])
        if number not in mysql_errors.WITHOUT_VALUES:
            text = _QUOTED.sub(_HIDDEN, text, count=1)
        return f"errno {number}: {text}"
    if (number := mssql_errors.number(error)) and number not in mssql_errors.WITHOUT_VALUES:
        return f"errno {number}: {_HIDDEN}"
    return None


def _values(error: BaseException) -> Iterator[str]:
    # SQLAlchemy's error of a commit has no statement, but it has the driver's text.
    if isinstance(original := getattr(error, "orig", None), BaseException):
        error = original
    if sqlstate(error) is None:
        return
    # SQLAlchemy wraps asyncpg's error, and some fields stay on the cause.
    for source in (error, error.__cause__):
        fields: Any = getattr(source, "diag", source)
        for name in ("message_detail", "detail", "context"):
            value = getattr(fields, name, None)
            if value and isinstance(value, str):
                yield value


def _redacted(error: BaseException, seen: set[int]) -> BaseException:
    if id(error) in seen:  # a cycle, which Python also prints only once
        return error
    seen.add(id(error))
    before = error.__cause__, error.__context__
    cause, context = (None if one is None else _redacted(one, seen) for one in before)
    copy: BaseException
    if isinstance(error, BaseExceptionGroup):
        members = [_redacted(member, seen) for member in error.exceptions]
        copy = error.derive(members)
    elif (cause, context) == before and not _has_values(error):
        return error
    else:
        copy = named_like(type(error))(error_text(error))
    copy.__cause__, copy.__context__ = cause, context
    copy.__suppress_context__ = error.__suppress_context__
    for note in getattr(error, "__notes__", ()):
        copy.add_note(note)
    return copy.with_traceback(error.__traceback__)


def _has_values(error: BaseException) -> bool:
    """Return whether the error's own text contains values."""
    original = getattr(error, "orig", None)
    quotes = _numbered_text(original if isinstance(original, BaseException) else error) is not None
    return quotes or getattr(error, "params", None) is not None or any(_values(error))
