"""Mark the errors of sensitive messages, and copy errors so that a log record reveals no payload.

An error tracker reads the variables of each frame that a record's exception leads to.

These errors are logged as a copy without frames, with the traceback as text in a note; all others
keep their frames:

- An error of a handler, task, hook or observer for a sensitive message, or for a batch that has
  one.
- An error whose text has a credential, such as a key in a URL.
- A failed put of a sensitive message, also in the handler of an ordinary one.
- An unexpected error of tracing, of the console, or of a relay or consumer in an ASGI application,
  because its frames may hold any message.

The text of Postroom's own errors stays readable if it quotes no payload.
"""

import traceback
from collections.abc import Callable, Iterator

from postroom._internal.redact import without_credentials

HIDDEN_TEXT = "(not shown, because the message is sensitive)"
_MARK = "__postroom_hidden__"
"""Set on each error of a sensitive message; its value says whether the text is hidden too."""


def hide_text(error: BaseException, *, keep: tuple[type[BaseException], ...] = ()) -> None:
    """Make `error_text` and `redact_error` omit the text of this error and of those behind it.

    The errors are only marked, so that retry rules still see their classes and codes. Those of
    the classes in `keep` stay readable.
    """
    for current in linked_errors(error):
        vars(current)[_MARK] = not isinstance(current, keep)  # `setattr` fails on a frozen class


def hide_frames(error: BaseException) -> None:
    """Make `redact_error` omit the frames of an error whose text quotes no payload."""
    vars(error).setdefault(_MARK, False)


def has_hidden_text(error: BaseException) -> bool:
    """Return whether `hide_text` has hidden the error's text."""
    return bool(vars(error).get(_MARK))


def is_sensitive_error(error: BaseException) -> bool:
    """Return whether `hide_text` or `hide_frames` has marked the error, or one behind it."""
    return any(_MARK in vars(current) for current in linked_errors(error))


def quotes_credentials(error: BaseException) -> bool:
    """Return whether a text or note of the error, or of one behind it, has a credential."""
    text = "".join(traceback.format_exception(error, limit=0))
    return without_credentials(text) != text


def linked_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and all those behind it."""
    pending, seen = [error], set()
    while pending:
        current = pending.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        yield current
        pending += [link for link in (current.__cause__, current.__context__) if link is not None]
        if isinstance(current, BaseExceptionGroup):
            pending += current.exceptions


def without_frames(
    error: BaseException, text_of: Callable[[BaseException], str] = lambda _: HIDDEN_TEXT
) -> BaseException:
    """Copy the error and those behind it: the class names, and each traceback as a note of text."""
    copies: dict[int, BaseException] = {}

    def copy_of(original: BaseException) -> BaseException:
        if id(original) not in copies:
            text = text_of(original)
            if isinstance(original, BaseExceptionGroup):
                members = [copy_of(member) for member in original.exceptions]
                copies[id(original)] = BaseExceptionGroup(text, members)
            else:
                copies[id(original)] = named_like(type(original))(text)
        return copies[id(original)]

    for original in linked_errors(error):
        copy = copy_of(original)
        if original.__cause__ is not None:
            copy.__cause__ = copy_of(original.__cause__)
        if original.__context__ is not None:
            copy.__context__ = copy_of(original.__context__)
        copy.__suppress_context__ = original.__suppress_context__
        if original.__traceback__ is not None:
            copy.add_note(_traceback_text(original))
    return copy_of(error)


def named_like(kind: type[BaseException]) -> type[Exception]:
    """Return a plain exception class that is printed like this one."""
    return type(
        kind.__name__,
        (Exception,),
        {"__module__": kind.__module__, "__qualname__": kind.__qualname__},
    )


def _traceback_text(error: BaseException) -> str:
    try:
        lines = traceback.format_tb(error.__traceback__)
    except Exception:  # noqa: BLE001 - a module's loader may raise anything for its source
        return "(its traceback cannot be formatted)"
    return "Traceback (most recent call last):\n" + "".join(lines).rstrip()
