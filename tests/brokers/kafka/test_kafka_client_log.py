"""An outage of Kafka does not flood the log."""

import logging
from uuid import uuid4

from postroom.brokers.kafka.client_log import client_logger


def log_at(second, text):
    record = logging.LogRecord(client_logger.name, logging.ERROR, "", 0, "%s", (text,), None)
    record.created = second
    client_logger.handle(record)


def failure(client, host, problem="Connection refused", milliseconds=0):
    return (
        f"FAIL [postroom#producer-{client}] [thrd:{host}:9092/bootstrap]: {host}:9092/bootstrap: "
        f"Connect to {host}:9092 failed: {problem} (after {milliseconds}ms in state CONNECT)"
    )


def test_the_same_failure_of_any_client_is_logged_every_30_seconds(caplog):
    host = uuid4().hex

    for second in range(65):
        log_at(second, failure(second, host, milliseconds=second))

    assert [record.created for record in caplog.records] == [0, 30, 60]


def test_other_failures_and_other_lines_are_logged_at_once(caplog):
    host, other_host = uuid4().hex, uuid4().hex
    lines = [
        failure(1, host),
        failure(1, other_host),
        failure(1, host, "No route to host"),
        *["MAXPOLL [postroom#consumer-2] [thrd:main]: poll interval exceeded"] * 2,
    ]

    for line in lines:
        log_at(0, line)

    assert caplog.messages == lines
