"""The logger that receives librdkafka's own log."""

import logging
import re
import threading

from postroom._internal.logs import get_logger

_REPEAT_SECONDS = 30.0
_FAILURE = re.compile(r"FAIL \[[^]]*\] (.*?)(?: \(after \d+ms in state .*)?", re.DOTALL)
"""A failed connection, without the client's number and the time that the attempt took."""


class _RepeatedFailures(logging.Filter):
    """Passes the same connection failure once in 30 seconds.

    In an outage, each new client logs every attempt to connect: about 20 errors a second.
    """

    def __init__(self) -> None:
        super().__init__()
        self._logged_at: dict[str, float] = {}
        self._lock = threading.Lock()

    def filter(self, record: logging.LogRecord) -> bool:
        match = _FAILURE.fullmatch(record.getMessage())
        if match is None:
            return True
        with self._lock:
            self._logged_at = {
                failure: logged_at
                for failure, logged_at in self._logged_at.items()
                if 0 <= record.created - logged_at < _REPEAT_SECONDS
            }
            is_new = match[1] not in self._logged_at
            self._logged_at.setdefault(match[1], record.created)
        return is_new


client_logger = get_logger("postroom.kafka.client")
"""Silent unless the application configures logging."""
client_logger.addHandler(logging.NullHandler())
client_logger.addFilter(_RepeatedFailures())
# All clients share one configuration, so each consumer would say that it ignores the partitioner.
client_logger.addFilter(
    lambda record: "partitioner is a producer property" not in record.getMessage()
)
