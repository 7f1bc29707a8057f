"""RabbitMQ as the shop's broker."""

from postroom.lab.brokers.base import Kind
from postroom.lab.brokers.rabbitmq.kind import RabbitmqKind

KIND: Kind = RabbitmqKind()
