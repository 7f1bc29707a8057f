"""Exit codes, and errors that end a command with one of them."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import IntEnum

from postroom.errors import (
    BrokerUnavailable,
    CodecUnavailable,
    ConsumerNotFound,
    MessageNotFound,
    OperationError,
    PostroomError,
    SettingsError,
    StoreError,
)
from postroom.process import replacement


class Exit(IntEnum):
    """What the exit code of a command means; scripts may rely on it."""

    DONE = 0
    """Success, including a relay or consumer that was asked to stop."""
    PROBLEM = 1
    """A check or the lab found a problem, or a timeout expired."""
    USAGE = 2
    """Usage error: an invalid option, setting, or consumer path."""
    UNREACHABLE = 3
    """The store or the broker is unusable: down, locked, read-only, or missing its tables."""
    NOT_FOUND = 4
    """There is no such message, or no such consumer group."""
    NOT_CONFIRMED = 5
    """Nothing was changed, because the change was not confirmed."""
    BUG = 70
    """A bug in Postroom or in the imported code; `--debug` shows the traceback."""
    REPLACE = replacement.EXIT_CODE
    """The process has stopped so that a new one can take its place."""


MEANINGS = {
    Exit.DONE: "success, including a requested stop",
    Exit.PROBLEM: "a check or the lab found a problem, or a timeout expired",
    Exit.USAGE: "an invalid option, setting or consumer path",
    Exit.UNREACHABLE: "the store or the broker cannot be used",
    Exit.NOT_FOUND: "no such message, or no such consumer group",
    Exit.NOT_CONFIRMED: "not confirmed, so nothing was changed",
    Exit.BUG: "a bug in Postroom or in imported code",
    Exit.REPLACE: "the process must be replaced: start it again",
}


class CommandFailed(Exception):
    """Ends the command with one line and an exit code."""

    def __init__(self, code: Exit, reason: str, *, fix: str = "") -> None:
        """Take the exit code, the problem (`reason`) and the suggested fix (`fix`)."""
        super().__init__(reason)
        self.code = code
        self.reason = reason
        self.fix = fix


class InvalidUsage(CommandFailed):
    """Ends the command with `Exit.USAGE`."""

    def __init__(self, reason: str, *, fix: str = "") -> None:
        super().__init__(Exit.USAGE, reason, fix=fix)


def exit_code_for(error: PostroomError) -> Exit:
    """Return the exit code for a library error."""
    match error:
        case MessageNotFound() | ConsumerNotFound():
            return Exit.NOT_FOUND
        case SettingsError() | OperationError():
            return Exit.USAGE
        case StoreError() | BrokerUnavailable() | CodecUnavailable():
            return Exit.UNREACHABLE
        case _:
            return Exit.BUG


@contextmanager
def suggesting(fixes: Mapping[type[OperationError], str]) -> Iterator[None]:
    """Replace the fix of these errors, which names Python arguments, with one that names flags."""
    try:
        yield
    except OperationError as error:
        if type(error) not in fixes:
            raise
        failure = CommandFailed(exit_code_for(error), error.problem, fix=fixes[type(error)])
        for note in getattr(error, "__notes__", ()):
            failure.add_note(note)
        raise failure from error
