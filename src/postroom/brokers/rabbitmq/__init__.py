"""RabbitMQ driver: topics are routing keys of an exchange, and groups are queues.

The driver implements AMQP 0-9-1 itself, because aio-pika needs several times the CPU for a message,
which would slow down batched deliveries; the benchmark `amqp-client` compares the two. pamqp took
24 µs to pack a message, against 4.7 µs for `frames.py` (for 160 bytes), and fails on a header that
is not UTF-8. So pamqp handles only control methods, and property tests compare `frames.py` with it.
AMQP 1.0, streams and publishing over several connections are not supported.

- A message's lane is a header, which costs 64 bindings per partitioned group. In the routing key it
  would break other subscribers, and in `BCC` it would match wildcard bindings further on.
- Members announce their claims on partitions every second, because AMQP has no compare-and-set
  record, and consumer counts do not say who owns what.
- The prefetch is recorded, because a full window does not show whether more requeued messages
  follow. Probing with a larger one would use up a delivery limit, and one large prefetch would cost
  memory and risk `consumer_timeout`.
- On Postroom's own queues, a consumer cannot be replaced on its channel to get more messages,
  because a standby would become active in between.
- A retry passes through queues with fixed TTLs. Per-message TTLs would block short delays behind
  long ones, a queue per delay would need declaring at run time, and the delayed message plugin is
  not bundled.
"""

from postroom.brokers.rabbitmq.broker import RabbitmqBroker

__all__ = ["RabbitmqBroker"]
