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

SLOW_CASES = (
    "silence",
    "test_a_close_during_a_publish_loses_nothing",
    "test_a_consumer_that_is_slow_but_not_frozen_keeps_its_deliveries",
    "test_a_delayed_retry_outlasts_its_client",
    "test_a_group_receives_from_many_topics",
    "test_a_large_batch_arrives_whole_and_in_order",
    "test_a_message_outlasts_many_redeliveries",
    "test_a_retry_holds_its_key_for_the_next_consumer",
    "test_a_subscription_reports_an_outage_or_resumes",
    "test_an_answer_in_an_outage_loses_nothing",
    "test_an_answer_sends_no_copy_to_another_group",
    "test_an_unusual_message_is_refused_or_arrives_unchanged",
    "test_groups_with_similar_names_each_get_a_message",
    "test_only_the_selected_dead_letter_is_taken",
    "test_several_deliveries_of_a_key_come_again_in_order",
    "test_the_groups_of_tenants_have_their_own_dead_letters",
    "test_topics_with_similar_names_are_kept_apart",
)
"""Each waits for a lease, a delay or a timeout, or makes many requests."""
