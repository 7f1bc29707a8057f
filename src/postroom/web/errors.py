"""The errors that the console shows as a page."""

from postroom._internal.logs import get_logger
from postroom._internal.redact import redacted
from postroom.connections.failures.redaction import redact_error
from postroom.errors import (
    BrokerError,
    ConsumerNotFound,
    DuplicateRisk,
    InboxUnknown,
    MessageNotFound,
    OperationError,
    PostroomError,
    StoreError,
)

_log = get_logger("postroom.web")


class PageError(Exception):
    """Ends a request with this status, a title and some sentences."""

    def __init__(self, status: int, title: str, *lines: str) -> None:
        super().__init__(title)
        self.status = status
        self.title = title
        self.lines = [redacted(one) for one in lines if one]


def page_error(error: Exception) -> PageError:
    """Return what to show for any error; an unexpected one is logged, and its text is not shown."""
    if isinstance(error, PageError):
        return error
    if isinstance(error, PostroomError):
        return _library_error(error)
    if isinstance(error, TimeoutError):
        return PageError(
            504,
            "No answer in time",
            "A database or broker did not answer in time.",
            "Narrow the filters, or see the overview for what is down.",
        )
    shown = redact_error(error, keep_frames=False)  # they may hold any message's payload
    _log.error("a request to the console failed", exc_info=shown)
    return PageError(500, "Internal error", "The server's log has the traceback.")


def _library_error(error: PostroomError) -> PageError:
    notes = getattr(error, "__notes__", ())
    match error:
        case MessageNotFound() | ConsumerNotFound():
            return PageError(404, "Not found", error.problem, *notes)
        case DuplicateRisk():
            fix = "Nothing was changed. Open the preview again to accept the risk."
            return PageError(409, "Risk of a repeated effect", error.problem, fix)
        case InboxUnknown():
            fix = "Name the consumer when you start the console, or replay without a canary."
            return PageError(400, "The canary cannot be checked", error.problem, fix)
        case OperationError():
            return PageError(400, "Invalid request", error.problem, error.fix)
        case StoreError() | BrokerError():
            what = "database" if isinstance(error, StoreError) else "broker"
            return PageError(503, f"The {what} cannot be used", error.reason)
        case _:
            return PageError(500, "The console is not set up correctly", error.reason)
