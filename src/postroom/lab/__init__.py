"""The failure lab: run a small shop in real processes, inject faults and verify the outcome.

Order services put a message with each order. The consumers shipping and billing write one effect
row for it, each in its own database. Orders and effects are numbered per customer under a row lock,
so the numbers record commit order. Order is checked at the consumers, or in the broker if its URL
gives order up. The brokers' duplicate detection is off or minimal, so that duplicates reach the
inbox.

An observer counts events, and sends SIGKILL or SIGSTOP to its own process at the n-th event of a
kind. File and server faults are real, except those that a server cannot produce on demand, which
come from a wrapper around the relay's broker.

ElasticMQ has no SNS and cannot throttle, and moto does not keep order. So for SQS, a proxy sends
each SNS publish to both queues, injects faults, and records what was sent and deleted. Order,
visibility timeouts and deduplication are ElasticMQ's.
"""
