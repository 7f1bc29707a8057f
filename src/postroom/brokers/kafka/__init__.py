"""Kafka driver, built on confluent-kafka (librdkafka)."""

from postroom.brokers.kafka.broker import KafkaBroker

__all__ = ["KafkaBroker"]
