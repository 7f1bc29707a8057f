"""Exit codes, and errors that end a command with one of them."""

from enum import IntEnum

from postroom.errors import (
    BrokerUnavailable,
    PostroomError,
    SettingsError,
    StoreError,
    StoreUnavailable,
    TopologyMissing,
)


class Exit(IntEnum):
    """What the exit code of a command means; scripts may rely on it."""

    DONE = 0
    """Success, including a relay or consumer that was asked to stop."""
    WRONG = 1
    """A check or the lab found a problem, or a timeout expired."""
    USAGE = 2
    """Usage error: an invalid option, setting, or consumer path."""
    UNREACHABLE = 3
    """The store or the broker is unusable: down, locked, read-only, or missing its tables."""
    NOT_FOUND = 4
    """There is no such message, or no such consumer group."""
    NOT_CONFIRMED = 5
    """Nothing was changed, because the change was not confirmed."""
    FAULT = 70
    """A bug in Postroom or in the imported code; `--debug` shows the traceback."""


MEANINGS = {
    Exit.DONE: "done (also after a planned stop)",
    Exit.WRONG: "the check or the lab found something wrong, or a time-out passed",
    Exit.USAGE: "wrong use: an option, a setting, or the path of a consumer",
    Exit.UNREACHABLE: "the store or the broker cannot be used",
    Exit.NOT_FOUND: "no such message, or no such consumer group",
    Exit.NOT_CONFIRMED: "nothing was changed, because nobody confirmed it",
    Exit.FAULT: "a fault in Postroom or in imported code",
}


class CommandFailed(Exception):
    """Ends the command with one line and an exit code."""

    def __init__(self, code: Exit, reason: str, *, cure: str = "") -> None:
        """Take the exit code, the problem (`reason`) and the suggested fix (`cure`)."""
        super().__init__(reason)
        self.code = code
        self.reason = reason
        self.cure = cure


def code_of(error: PostroomError) -> Exit:
    """Return the exit code for a library error."""
    match error:
        case SettingsError():
            return Exit.USAGE
        case StoreError() | BrokerUnavailable():
            return Exit.UNREACHABLE
        case _:
            return Exit.FAULT


def cure_of(error: PostroomError, *, broker: str = "POSTROOM_BROKER") -> str:
    """Return the suggested fix for an error; empty if its reason is enough.

    `broker` is the environment variable that holds the URL of the broker in question.
    """
    match error:
        case StoreUnavailable():
            return "nothing was changed; set POSTROOM_STORE if another database is meant"
        case TopologyMissing():
            return (
                "messages wait in the outbox meanwhile; if it is there under another name, write "
                f"that behind the address in {broker}, as in ?exchange=NAME for RabbitMQ or "
                "?stream=NAME for NATS"
            )
        case BrokerUnavailable():
            return f"messages wait in the outbox meanwhile; set {broker} if another is meant"
        case SettingsError():
            return "`postroom init` in an empty folder writes a file with every setting"
        case _:
            return ""
