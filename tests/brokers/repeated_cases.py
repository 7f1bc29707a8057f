"""Cases of the conformance suite that slower brokers leave to `make soak`."""

PLAIN_FIELDS = (
    "cloud event",
    "empty key",
    "large version",
    "least",
    "long texts",
    "names that mean something to others",
    "no payload",
    "trace and revision",
    "version 0",
)
"""Inputs of `test_every_field_arrives_unchanged`; the ones with text, bytes and times remain."""

LATE_ANSWERS = tuple(
    ("test_what_a_frozen_consumer_had_comes_to_another", case)
    for case in ("retry", "release", "reject", "uvloop")
)
"""Each waits for a real timeout. The late acknowledgement remains."""

CORE_TESTS = (
    "test_a_confirmed_message_is_received",
    "test_an_acknowledged_message_does_not_come_again",
    "test_a_key_keeps_its_order_within_and_across_calls",
    "test_a_key_is_with_one_consumer_while_others_flow",
    "test_a_refusal_stops_later_messages_of_its_key_as_declared",
    "test_a_rejected_message_is_kept_with_its_reason",
    "test_a_retry_comes_again_and_counts",
    "test_leaving_gives_back_what_is_out_uncounted",
    "test_others_flow_past_a_retry_and_its_key_waits",
    "test_the_largest_message_survives_retry_and_dead_letter",
    ("test_every_field_arrives_unchanged", "unicode"),
    ("test_what_a_frozen_consumer_had_comes_to_another", "ack"),
)
"""Confirms, order, retries, dead letters and redelivery: enough for a slow or second setup."""
