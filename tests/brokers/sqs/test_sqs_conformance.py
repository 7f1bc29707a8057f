"""The SQS driver keeps the contract: queues on ElasticMQ, and SNS topics on moto."""

import pytest

from postroom.testing.conformance import sqs_suite
from tests.support.servers import needed, sns_servers, sqs_servers


class OnElasticMq(sqs_suite.SqsSuite):
    wait_time = "0s"

    @pytest.fixture(scope="class", autouse=True, params=needed(sqs_servers(), "ElasticMQ"))
    @classmethod
    def _server(cls, request):
        cls.server = request.param

    def url(self):
        return f"{self.server.url}&wait_time={self.wait_time}"


class TestFifoQueues(OnElasticMq):
    pass


@pytest.mark.soak
class TestWithLongPolling(OnElasticMq):
    wait_time = "1s"


@pytest.mark.soak
class TestStandardQueues(OnElasticMq):
    fifo = False


class TestSnsTopics(sqs_suite.SqsSuite):
    sns = True

    @pytest.fixture(scope="class", autouse=True, params=needed(sns_servers(), "moto"))
    @classmethod
    def _server(cls, request):
        cls.server = request.param

    def url(self):
        return f"{self.server.url}&wait_time=0s"
