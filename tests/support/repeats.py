"""Tests that run in `make soak`, because others prove the same in `make test`."""

import re
from collections import defaultdict
from zlib import crc32

_PATTERNS = (
    r"test_matrix\.py::.*((mysql|mariadb)-|servicebus|sqs|sns)",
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
    r"test_(kafka|nats)_conformance.*test_what_a_frozen_consumer_had.*-(retry|release|reject)\]",
    r"TestQuorumQueues::test_many_dead_letters_are_replayed_oldest_first",
    r"test_a_broker_that_is_cut_off_is_told_until_it_is_back\[(redis|nats)-silence",
    r"test_no_output_holds_a_password\[.*POSTROOM_BROKER\]",
    # Each broker runs these on the other database.
    r"test_matrix\.py::test_(killed|copies.*)\[(.*-)?sqlite-(kafka|rabbitmq)\]",
    r"test_field_11_a_message_that_kills_the_process\[sqlite-rabbitmq",
    # The lab kills a consumer before its commit; these keep a kill after it, and one in a batch.
    r"test_field_21_killed_at_every_point_and_handled_once\[Handl(ed|ing)-1\]",
    # These concern the consumer, not the connection: `sqlite3` and `async session` remain.
    (
        r"(test_however_a_handler_ends_its_message_dies|test_none_overtakes_a_stored_one"
        r"|test_a_failed_message_is_stored_and_tried|test_everything_can_be_stored_first)"
        r"\w*\[(asyncio-)?(aiosqlite|async connection|connection|session)"
    ),
    r"test_a_cancelled_handler_runs_again_on_postgresql\[.*store-first",
    r"test_field_18_order_when_one_fails\.py::.*\[.*memory",
    r"test_both_sides_follow_a_failover_behind_one_endpoint\[uvloop",
    # SIGINT and SIGTERM share their handler.
    r"test_(a_relay_stops_in_time|a_consumer_stops_in_time)\w*\[2\]",
    r"test_a_later_second_signal_ends_at_once_whatever_runs\[(0-15|1000-2)\]",
    # SQLAlchemy's sessions run through its connections. Each class and each driver remains.
    r"tests/connections/.*\[(.*-)?(Connection-psycopg2|Session-psycopg)-postgresql",
    r"tests/connections/.*\[(.*-)?(AsyncConnection-asyncpg|AsyncSession-psycopg)-postgresql",
    # Scoped sessions and plain connections keep their tests of duplicates, commits and proxies.
    (
        r"tests/consumer/test_(postgresql|hung_handlers|database_errors|isolation)\.py::"
        r"(?!test_copies_have).*\[.*(scoped session|connection) (psycopg|asyncpg)"
    ),
    # The relay's decisions run on SQLite and in memory, and PostgreSQL has its conformance suite.
    r"tests/relay/test_faults\.py::.*\[.*postgresql",
    r"test_field_18_(after_the_last_failure|a_person_changes)\w*\[.*postgresql",
    r"test_a_local_subscriber_handles_each_message_once_and_in_order\[.*postgresql.*'mode'",
    r"test_field_19_outage_spends_no_attempts\[.*memory",
    # Contending writers remain on asyncpg, with and without sessions.
    r"test_contending_sessions\[",
    # Rows that are kept as sent leave the same dead index entries.
    r"test_field_02_dead_tuples\[.*deleted",
    # These options do not change how a message is encoded.
    r"Test(SingleActiveConsumer|StreamsMadeByPublishing)::test_every_field",
    r"(kafka_conformance.*|TestQuorumQueues)::test_every_field(?!.*(unicode|every byte|times))",
    # The SQLite store has its conformance suite, and the rules also run on the memory store.
    r"test_the_rules_hold_after_every_step\[Sqlite",
    # The same files open on PostgreSQL 15.
    r"compat/test_data\.py::test_postgresql_store\[.*postgresql-18",
    # The consumer's decisions, which also run on RabbitMQ and Kafka.
    r"test_other_keys_pass_a_full_prefetch_window\[.*(redis|nats)",
    # The same test runs with one partition, which is harder to share.
    r"TestSeveralPartitions::test_each_message_goes_to_one",
    # tests/consumer/test_own_statements.py fails the same statement.
    r"test_sweep\.py::test_a_key_waits_while",
    # Each starts processes for another input of the same code.
    r"test_a_person_at_a_terminal_is_asked\[(?!y-|n-)",
    r"test_a_signal_lets_a_command_clean_up\[doctor",
    r"test_a_broker_where_nobody_answers_ends_with_three",
    r"test_a_relay_that_cannot_log_stops_as_well\[.*2>&",
    r"test_a_service_keeps_the_default_action_of_sighup\[.*consume",
    r"test_a_service_picks_up_a_new_tenant\[.*monitor",
    # Walkthroughs start a process per command, and each command has tests of its own. The README
    # and the tutorial remain; `make docs` runs all of them.
    r"test_tutorial\[docs/guides/",
    r"test_docs\.py::(test_the_tenants_of_the_guide|test_a_shop_on_servers)",
    r"test_saga_shop\.py::test_every_outcome_on_sqlite",
    r"test_django\.py::test_guide_from_an_empty_folder",
    r"test_incident\.py::test_from_an_order_number_to_the_repair",
    # The tutorial takes the same steps.
    r"test_cli_running\.py::test_the_whole_story",
    # `TestStreams` gives each late answer.
    r"Test(SingleActiveConsumer|StreamsMadeByPublishing)::test_what_a_frozen.*-re\w+\]",
    # The inbox recognizes copies, whatever the broker.
    r"test_matrix\.py::test_copies\[.*kafka",
    # The same decisions remain on another store or broker.
    r"test_other_keys_pass_a_full_prefetch_window\[.*kafka",
    r"test_a_local_subscriber_handles_each_message_once_and_in_order\[.*memory",
    r"test_the_story_of_a_repaired_message\[.*(postgresql.*broker|sqlite-direct)",
    r"test_an_early_version_waits_for_the_one\w*\[.*(postgresql.*store-first|sqlite3-direct)",
    r"tests/relay/test_(order|lanes)\.py::.*\[.*memory",
    r"compat/test_data\.py::test_mysql_store\[.*mariadb",
    # Each mode, client and input remains, in fewer combinations.
    r"test_a_key_goes_on_when_patience_is_over\[.*(0-store-first|1-direct)",
    r"test_a_relay_that_lives_for_one_request\w*\[.*(lifespan-Outboxes|running_relay-Postroom)",
    r"(test_none_overtakes_a_stored_one|test_everything_can_be_stored_first)\w*\[.*async session",
    r"test_a_handler_that_ignores_its_timeout_commits_nothing_on_p.*psycopg2",
    r"test_field_11_a_message_that_kills_the_process\[direct-1",
    # The harder case remains: a kill, a silent connection.
    r"test_a_server_that_was_away_is_used_again\[.*restarted",
    r"test_nothing_confirmed_is_lost_when_the_server_ends\[.*own-15",
    r"test_a_(database|broker)_that_is_cut_off_is_told\w*\[.*(postgresql-\d+|rabbitmq)-refuse",
    # This checks the test, by planting a bug. The run without the bug remains.
    r"test_contending_writers_are_published_in_commit_order\[.*plant",
    # Examples and browser steps repeat what the tests of their features and pages check.
    r"test_examples\.py::test_example\[(?!shop_sqlalchemy|async_worker)",
    r"test_django\.py::test_example$",
    r"test_browser\.py::test_find_an_order_read_why_it_died_and_replay_it",
    # This runs the lab a second time. The other commands keep their comparison with each release.
    r"test_json_keys\[process_commands",
    # It still runs with a batch, in `broker` mode, and on RabbitMQ and Kafka.
    r"test_field_11_a_message_that_kills_the_process\[(store-first-1|sqlite-nats|sqlite-embedded)",
    # Each broker keeps the kill after the commit, which also needs a redelivery.
    r"test_matrix\.py::test_killed\[before the commit-.*(kafka|redis|nats)",
    # The database decides between concurrent copies; both databases remain.
    r"test_copies_in_two_processes_at_the_same_time\[.*(kafka|redis|nats)",
    # The conformance suite takes a silent consumer's messages away, without a second process.
    r"test_what_a_killed_consumer_had_comes_to_another_uncounted",
    r"test_embedded_processes\.py::test_a_(frozen_consumer_cannot|consumer_that_is_killed)",
    # These start the lab or pytest to check its command line; its scenarios and suites remain.
    r"crash/test_command\.py::test_(a_database_where_nobody|a_variant_that_nothing|it_lists)",
    r"test_own_server\.py::test_(an_unusable_url|the_suite_passes)",
    # The README, the tutorial and one example remain.
    r"test_a_first_application_on_servers|test_example\[async_worker",
    # The stop while the broker is away remains.
    r"test_a_relay_stops_in_time_and_with_0",
    # Pruning, archiving and erasing share their verification.
    r"test_cli_debezium_verify\.py::.*-archive\]",
    r"test_an_unverifiable_row_gets_a_warning\[kafka-True-(config1|None)",
    # One point of freezing remains for a renewal, and one for a settle.
    r"test_postgresql_stalled_sessions\.py::.*(before Sync|in Bind|-True\]|transaction_timeout)",
    # Moto is slow, so only fan-out runs in `make test`.
    r"test_sqs_conformance\.py::TestSnsTopics::(?!test_every_group|test_what_one|test_no_more)",
    r"test_sqs_conformance\.py::.*(uvloop|many_dead|looking_at|frozen.*-re|late_answer.*-re)",
    r"test_sqs_conformance\.py::.*(every_field(?!.*unicode)|do_not_disturb|concurrent_replays)",
    r"test_a_run_until_empty_reports_why.*run\]",
    # The SDK takes half a second to open each link, so only these run in `make test`.
    (
        r"test_servicebus_conformance\.py::TestWithSessions::(?!"
        r"(test_a_key_is_with_one|test_others_flow|test_leaving_gives|test_a_refusal_stops"
        r"|test_the_largest_message|test_every_field.*unicode|test_what_a_frozen.*-ack).*$(?<!uvloop\]))"
    ),
)
SLOW_REPEAT = re.compile("|".join(_PATTERNS))

_ON_A_CLIENT = re.compile(
    r"(tests/(?:consumer|connections)/[^\[]+)\[.*(psycopg|asyncpg|sqlite|session|connection)",
    re.IGNORECASE,
)
_EVERY_CLIENT = re.compile("test_copies_have|test_rollback_leaves|test_commit_keeps")
_MANY_CLIENTS = 6


def client_repeats(node_ids):
    """Yield two thirds of the cases of each test that runs on many database clients.

    The test's name selects them, so every client keeps a third of these tests.
    """
    cases = defaultdict(list)
    for node_id in sorted(node_ids):
        if (match := _ON_A_CLIENT.match(node_id)) and not _EVERY_CLIENT.search(node_id):
            cases[match[1]].append(node_id)
    for name, ids in cases.items():
        if len(ids) >= _MANY_CLIENTS:
            yield from (case for index, case in enumerate(ids, crc32(name.encode())) if index % 3)
