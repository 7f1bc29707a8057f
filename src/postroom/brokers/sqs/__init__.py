"""The driver for Amazon SQS and SNS."""

from postroom.brokers.sqs.broker import SqsBroker

__all__ = ["SqsBroker"]
