"""Slow parameters of tests whose other parameters run in `make test`; these run in `make soak`."""

import re

_PATTERNS = (
    r"test_matrix\.py::.*((mysql|mariadb)-|servicebus)",
    r"test_a_killed_relay_loses_nothing\[.*(kafka|nats|redis)",
    r"test_field_14_a_short_outage_burns_no_delivery_budget\[postgresql-(kafka|redis|embedded)",
    r"test_field_11_a_message_that_kills_the_process\[postgresql-(kafka|redis)",
    r"test_field_19_outage_spends_no_attempts\[postgresql",
    r"test_redis_partitions.*(spread_evenly|a_standby|a_live_owner|\[asyncio.*-4-3\])",
    r"test_nats_partitions.*(come_first\[nats-before|\[asyncio.*-4-3\])",
    r"test_secrets\.py::.*\[.*(redis|nats)",
    r"test_other_keys_pass_a_full_prefetch_window\[.*(broker-False|direct-False)",
    r"test_a_handler_that_ignores_its_timeout_commits_nothing_on_p.*\[.*(session|connection)",
    r"test_backends_that_are_terminated_cost_no_attempt\[.*(scoped|connection)",
    r"test_contending_async_sessions\[.*psycopg",
    r"test_kafka_conformance.*test_what_a_frozen_consumer_had.*-(retry|release|reject)\]",
    r"TestQuorumQueues::test_many_dead_letters_are_replayed_oldest_first",
    r"TestClassicQueues::test_many_dead_letters_are_replayed_oldest_first\[uvloop",
    r"test_a_broker_that_is_cut_off_is_told_until_it_is_back\[(redis|nats)-silence",
    r"test_no_output_holds_a_password\[.*POSTROOM_BROKER\]",
    # The SDK takes half a second to open each link, so only these run in `make test`.
    (
        r"test_servicebus_conformance\.py::TestWithSessions::(?!"
        r"(test_a_key_is_with_one|test_others_flow|test_leaving_gives|test_a_refusal_stops"
        r"|test_the_largest_message|test_every_field.*unicode|test_what_a_frozen.*-ack).*$(?<!uvloop\]))"
    ),
)
SLOW_REPEAT = re.compile("|".join(_PATTERNS))
