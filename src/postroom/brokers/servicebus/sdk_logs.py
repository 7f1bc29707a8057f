"""Filter two of the SDK's logs, only for the calls that this driver makes.

Azure refuses the token for a missing entity too. The SDK raises the same error as for a wrong key,
and writes the difference only to its log, at level INFO.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context

_LOGGER = logging.getLogger("azure.servicebus._pyamqp.aio._cbs_async")  # noqa: TID251
_HANDLERS = logging.getLogger("azure.servicebus.aio._base_handler_async")  # noqa: TID251
_reported = ContextVar("reported", default=False)
_listener: ContextVar[Callable[[str], None] | None] = ContextVar("listener", default=None)


@contextmanager
def recording(refused: Callable[[], None]) -> Iterator[list[str]]:
    """Collect the AMQP conditions of refusals in this task and in those that it starts.

    `refused` is called for each. The list stays empty if the application has disabled that log.
    """
    _LOGGER.addFilter(_record)
    if _LOGGER.level == logging.NOTSET:
        _LOGGER.setLevel(logging.DEBUG)
    conditions: list[str] = []

    def listen(condition: str) -> None:
        conditions.append(condition)
        refused()

    token = _listener.set(listen)
    try:
        yield conditions
    finally:
        _listener.reset(token)


def quiet_context() -> Context:
    """Return a task context in which the SDK logs no traceback for an error that it raises."""
    _HANDLERS.addFilter(_is_unreported)
    context = copy_context()
    context.run(_reported.set, True)  # noqa: FBT003 - positional only
    return context


def _is_unreported(record: logging.LogRecord) -> bool:
    return not (_reported.get() and str(record.msg).startswith("Unexpected error occurred"))


def _record(record: logging.LogRecord) -> bool:
    match record.msg, record.args, _listener.get():
        case "CBS Put token error: %r", (bytes(condition),), listen if listen is not None:
            listen(condition.decode("ascii", "replace"))
    # Let through only what the application's own level would.
    return record.levelno >= (_LOGGER.parent or _LOGGER).getEffectiveLevel()
