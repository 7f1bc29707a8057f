r"""Run the broker suite on your own AWS account, or on an emulator.

    POSTROOM_TEST_BROKER=sqs://eu-west-1 \
        pytest --tb=short --pyargs postroom.testing.conformance.own_account

Each test creates queues and topics whose names start with `postroom-test-`, and deletes only those.
"""

import os
from typing import NoReturn

import pytest

from postroom.testing.conformance import sqs_suite

VARIABLE = "POSTROOM_TEST_BROKER"


class _OwnAccount(sqs_suite.SqsSuite):
    def url(self) -> str:
        if not (url := os.environ.get(VARIABLE, "")).startswith("sqs:"):
            self.unusable(f"set {VARIABLE} to a URL such as sqs://eu-west-1")
        return url

    def unusable(self, reason: str) -> NoReturn:
        pytest.exit(reason, pytest.ExitCode.USAGE_ERROR)


class TestFifoQueues(_OwnAccount):
    """Topics that are FIFO queues."""


class TestStandardQueues(_OwnAccount):
    """Topics that are standard queues."""

    fifo = False


class TestSnsTopics(_OwnAccount):
    """SNS FIFO topics, which is the default."""

    sns = True
