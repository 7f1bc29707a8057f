"""Fixed histories for former faults of the product or the checker, which applies to each too."""

import itertools
import sys
import traceback

from tests.sweep import checker, world
from tests.sweep.backends import Memory
from tests.sweep.history import CONSUMER_OPTIONS, HANDLER_OPTIONS
from tests.sweep.plan import TASKS, ConsumerPlan, Plan, Step, TaskPlan, Trigger
from tests.sweep.run import run_repeatably

CASES = []


def case(function):
    CASES.append(function)
    return function


def consumer(name="mail", *, transaction=False, inbox=True, **options):
    defaults = {option: values[0] for option, values in CONSUMER_OPTIONS.items()}
    defaults["derive_ids"] = False  # the cases list their effects, without follow-up messages
    handler = dict.fromkeys(HANDLER_OPTIONS) | {"transaction": transaction, "inbox": inbox}
    return ConsumerPlan(name, name, defaults | options, handler, takes_batches=False)


def put(at, count=1, **arguments):
    defaults = {
        "consumer": "mail",
        "interval": 0,
        "keys": "",
        "behaviour": (0, "works"),
        "seconds": 0.01,
        "variant": "plain",
    }
    return Step(at, "put", {**defaults, "count": count, **arguments})


def kill(at):
    return Step(at, "kill", {"number": 0, "seconds": 1.1})


def pause(at, seconds=20):
    return Step(at, "pause", {"consumer": "mail", "seconds": seconds, "whole_route": False})


def play(consumers, steps, *, route="local", processes=1, seed=1, **options):
    routes = {plan.route: route for plan in consumers}
    options = {"holds_keys": True, **options}
    plan = Plan(processes, is_async=True, routes=routes, consumers=consumers, **options)
    journals = world.play(Memory(), seed, plan, steps, verbose="--trace" in sys.argv)
    problems = list(checker.problems_in(plan, journals))
    assert not problems, problems[:3]
    return journals[0]


def first_start(journal, label):
    return next(run.began for run in journal.runs if run.label == label)


@case
def a_failover_during_the_check_of_begin_does_not_end_the_consumer():
    for milliseconds in range(5, 50, 5):
        play([consumer()], [Step(0, "fail_over", {"seconds": milliseconds / 1000}), put(1)])


@case
def a_repair_reports_that_it_overtakes_a_queued_sensitive_message():
    paused = consumer(transaction=True, on_failover="pause")
    puts = put(2, 2, keys="a", sensitive=(True, False))
    journal = play([paused], [Step(1, "fail_over", {"seconds": 0.3}), puts], route="broker")
    assert journal.unordered == {("mail", "m1")}, journal.unordered


@case
def a_poison_message_is_found_behind_one_without_an_inbox_row():
    for options in ({}, {"transaction": True, "batch": 2}):
        steps = [put(1, 4, keys="a", behaviour=(2, "kills"))]
        journal = play([consumer(inbox=False, **options)], steps)
        assert list(journal.dead) == [("mail", "m3")], journal.dead
        assert len(journal.crashes) == 3, journal.crashes


@case
def a_crash_does_not_dead_letter_the_slow_message_of_another_consumer():
    for seconds in (7, 25):
        poison = put(1, consumer="images", behaviour=(0, "kills"), seconds=3)
        journal = play([consumer(), consumer("images")], [poison, put(1.1, seconds=seconds)])
        assert list(journal.dead) == [("images", "m1")], journal.dead


_TWO_KILLS = [put(1, 8, seconds=7), kill(4), kill(15)]
"""From about 24 s on, the eight calls take turns."""


@case
def calls_that_wait_for_a_turn_obey_a_pause():
    journal = play([consumer()], [*_TWO_KILLS, pause(27)])
    assert any(run.began > 47 for run in journal.runs)


@case
def a_new_key_waits_for_one_turn_at_most():
    journal = play([consumer()], [*_TWO_KILLS, put(27)])
    assert first_start(journal, "m9") < 27 + 8, first_start(journal, "m9")


@case
def calls_that_wait_for_a_turn_obey_the_rate_limit():
    play([consumer(rate_limit=2)], [put(1, seconds=7), kill(4), kill(15), put(25, 12)])


@case
def handlers_that_wait_for_a_connection_obey_a_pause():
    for route in ("local", "broker"):
        play([consumer(transaction=True)], [put(1, 4, seconds=4), pause(2)], route=route)


@case
def handlers_that_wait_for_a_connection_obey_the_rate_limit():
    play([consumer(transaction=True, rate_limit=2)], [put(1, seconds=7), put(1, 8)])


@case
def repeats_after_a_deadlock_obey_the_rate_limit():
    deadlocks = {"name": "commit", "kind": "deadlock", "when": "while", "seconds": 3}
    play([consumer(transaction=True, rate_limit=2)], [put(1, 4), Step(1.2, "fail", deadlocks)])


@case
def a_repair_after_a_replay_keeps_the_order():
    replay = Step(6, "replay_sent", {"position": 0, "count": 1})
    purge = Step(7, "purge", {"consumer": "mail"})
    journal = play([consumer()], [pause(1, 10), put(5, 3, keys="a"), replay, purge], route="broker")
    assert [label for _, label in journal.effects] == ["m1", "m2", "m3"], journal.effects


@case
def a_message_that_the_broker_lost_before_its_retry_is_repaired():
    steps = [put(1, behaviour=(0, "retry-after")), Step(2, "purge", {"consumer": "mail"})]
    journal = play([consumer(transaction=True, mode="broker")], steps, route="broker")
    assert journal.effects == [("mail", "m1")], journal.effects
    assert not journal.delivered_after_repair  # so the checker excuses no early retry


@case
def expired_messages_use_no_tokens():
    for keys in ("", "a"):
        steps = [put(1, 120, interval=0.05, keys=keys, variant="expiring")]
        journal = play([consumer(rate_limit=5)], steps)
        assert len(journal.effects) >= 6 * 5, len(journal.effects)


@case
def a_stalled_process_gives_its_waiting_lanes_to_an_idle_one():
    steps = [put(6, seconds=40), put(7, 40)]
    journal = play([consumer(concurrency=1)], steps, processes=2)
    late = [run.label for run in journal.runs if run.began > 7 + 2 * checker.LEASE]
    assert len(late) <= 3, late  # those that share the slow message's lane


@case
def equally_slow_messages_keep_both_processes_busy():
    journal = play([consumer(concurrency=1)], [put(6, 24, seconds=5)], processes=2)
    assert journal.runs[-1].ended < 6 + 15 * 5, journal.runs[-1]


@case
def a_timeout_of_a_unique_or_derived_put_counts_no_attempt():
    for name, options in (
        ("sql.has-row", {"derive_ids": True}),
        ("sql.has-row", {"derive_ids": True, "transaction": True}),
        ("sql.claim", {"transaction": True}),
    ):
        fault = Step(0.9, "fail", {"name": name, "kind": "timeout", "when": "while", "seconds": 12})
        journal = play([consumer(**options)], [fault, put(1)], unique=name == "sql.claim")
        assert not journal.dead, name


@case
def a_consumer_that_restarts_within_its_process_obeys_a_pause_until_the_resume():
    refusals = {"name": "begin", "kind": "refusal", "when": "while", "seconds": 8}
    steps = [pause(1, 6), put(2), kill(3), Step(3, "fail", refusals)]
    steps = [step._replace(tenant="acme") for step in steps]
    journal = play([consumer(transaction=True)], steps, route="broker", tenants=("acme", "globex"))
    assert first_start(journal, "m1") > 7, first_start(journal, "m1")


@case
def the_skip_of_a_tick_is_not_the_commit_of_its_call_that_a_failover_has_lost():
    """Reduced from seed 900077. The failover also undoes the move of the tick's lane."""
    tasks = TaskPlan(3, None, ticks=range(1, 4), missed="latest", tick_behaviour="works")
    steps = [Step(1, "fail_over", {"seconds": 4.1}), put(5.5, consumer=TASKS)]
    journal = play([consumer(TASKS)], steps, processes=2, lanes=8, tasks=tasks)
    first_skipped, _, _, skipped_at = journal.skips[0]
    assert first_skipped == 1, journal.skips
    assert first_start(journal, "t1") < skipped_at, journal.runs
    assert (TASKS, "t1") not in journal.effects + journal.commits, journal.commits


@case
def a_message_that_is_repaired_in_flight_has_two_first_attempts_and_one_effect():
    """Reduced from seed 900138."""
    paused = consumer(transaction=True, on_failover="pause")
    steps = [Step(1, "fail_over", {"seconds": 0.3}), put(5, 4, behaviour=(None, "fails-once"))]
    journal = play([paused], steps, route="broker", processes=2)
    assert [run.attempt for run in journal.runs if run.label == "m1"] == [1, 1], journal.runs
    assert journal.effects.count(("mail", "m1")) == 1, journal.effects


@case
def a_parked_key_is_released_beside_a_dead_letter_without_a_key():
    """Reduced from seed 910210. After the prune, a replay of the dead letters is refused."""
    refused = [put(1, keys=keys, refusal=(0, "too-large")) for keys in ("a", "")]
    prune = Step(3, "prune", {"seconds": 1, "keeps_sent": True})
    steps = [*refused, put(2), prune, put(12, keys="a")]
    journal = play([consumer()], steps, route="broker", route_on_dead="park")
    assert [label for _, label in journal.effects] == ["m3", "m4"], journal.effects


@case
def a_skip_is_audited_again_after_a_failover_has_lost_its_record():
    """Reduced from seed 911076. In the longer delay, the process accepts the new server."""
    tasks = TaskPlan(3, None, ticks=range(1, 3), missed="skip", tick_behaviour="works")
    slow_call = put(0.5, consumer=TASKS, seconds=4)
    for delay in (0.2, 5):
        after_audit = Trigger("store.record", "after", skip=0, delay=delay)
        failover = Step(4, "fail_over", {"seconds": 0}, during=after_audit)
        journal = play([consumer(TASKS, concurrency=1)], [slow_call, failover], tasks=tasks)
        assert [first for first, *_ in journal.skips].count(1) == 1, journal.skips


@case
def a_skipped_tick_that_an_operator_reprocesses_runs_after_later_ones():
    """Reduced from seed 912229."""
    tasks = TaskPlan(3, None, ticks=range(1, 8, 6), missed="skip", tick_behaviour="works")
    reprocess = Step(9, "reprocess", {"consumer": TASKS, "position": 0.5})
    steps = [put(0.5, consumer=TASKS, seconds=4), reprocess]
    journal = play([consumer(TASKS, concurrency=1, keep_handled=True)], steps, tasks=tasks)
    assert [label for _, label in journal.effects] == ["m1", "t7", "t1"], journal.effects


@case
def a_sensitive_message_that_a_failover_has_lost_is_sent_again_behind_its_successor():
    """Reduced from seed 914223. The failover loses the effect of m1 and the relay's settle."""
    paused = consumer(transaction=True, on_failover="pause")
    route_pause = Step(0, "pause", {"consumer": "mail", "seconds": 5, "whole_route": True})
    puts = put(3, 2, keys="a", seconds=0.4, sensitive=(True,))
    after_ack = Trigger("broker.ack", "after", skip=0, delay=0.2)
    failover = Step(5.1, "fail_over", {"seconds": 0}, during=after_ack)
    journal = play([paused], [route_pause, puts, failover], route="broker")
    assert [label for _, label in journal.effects] == ["m2", "m1"], journal.effects
    assert journal.unordered == {("mail", "m1")}, journal.unordered


@case
def a_call_may_start_until_a_renewal_reports_that_a_failover_has_taken_its_lane():
    """Reduced from seed 913467. The standby has the lanes from before the peer has stopped."""
    steps = [
        Step(3, "fail_over", {"seconds": 10}),
        Step(4, "restart", {"number": 1, "seconds": 14}),
        put(12, 40, seconds=0.4),
        Step(13, "stall", {"name": "store.lease", "when": "after", "delay": 1, "seconds": 2}),
        Step(13, "stall", {"name": "store.server", "when": "before", "delay": 2, "seconds": 2}),
    ]
    journal = play([consumer(concurrency=8, rate_limit=2)], steps, processes=2, lanes=8)
    assert any(run.began > 13 for run in journal.runs), journal.runs
    assert not journal.effects, journal.effects  # the failover has lost their puts


@case
def workers_that_pause_together_each_return_a_message_that_has_not_arrived():
    """Reduced from seed 182215589 on SQLite. The slow store lets them pause one after the other."""
    steps = [
        Step(0, "slow", {"connection": "store", "seconds": 6}),
        Step(0, "stall", {"name": "broker.receive", "when": "before", "delay": 4, "seconds": 6}),
        put(1),
        pause(2, seconds=6),
    ]
    journal = play([consumer(mode="direct")], steps, route="broker", processes=2, delivery_limit=3)
    assert len(journal.receipts) == 3, journal.receipts
    assert [label for _, label in journal.effects] == ["m1"], journal.effects


@case
def a_delivery_that_was_stored_while_it_ran_keeps_its_retry_delay():
    """Reduced from seed 8800081. Its key's backlog fills the window; a peer may own its lane."""
    for processes, key in itertools.product((1, 2), "abc"):
        for behaviour in ("fails-once", "retry-after"):
            slow = put(3, 4, keys=key, behaviour=(0, behaviour), seconds=1.5)
            direct = consumer(transaction=True, mode="direct", prefetch=4)
            journal = play([direct], [slow], route="broker", processes=processes, holds_keys=False)
            first, second = (run for run in journal.runs if run.label == "m1")
            assert second.began > first.ended + 0.3, (first, second)
            assert [label for _, label in journal.effects] == ["m1", "m2", "m3", "m4"]


@case
def a_worker_that_stops_just_after_an_outage_records_its_counts():
    """Reduced from seed 8800179. Its last heartbeat has failed, and the next is not due yet."""
    outage = {"name": "store.record_worker", "kind": "outage", "when": "before", "seconds": 1}
    steps = [
        put(1),
        Step(1, "fail", outage),
        Step(3.5, "duplicate", {"position": 0}),
        Step(4.5, "restart", {"number": 0, "seconds": 1}),
    ]
    journal = play([consumer(transaction=True, mode="direct")], steps, route="broker")
    assert journal.reports["mail"].skipped == 1, journal.reports


@case
def a_frozen_call_that_has_become_stale_commits_nothing_without_its_lane():
    """Reduced from seed 9400884. A peer has dead-lettered it, and has handled later versions."""
    for number in (0, 1):
        steps = [
            put(3, 3, keys="a", behaviour=(0, "hangs-once")),
            Step(5, "freeze", {"number": number, "seconds": 14}),
            Step(6, "cancel", {"consumer": "mail", "waiting": False, "seconds": 0}),
        ]
        journal = play([consumer(versions="ignore-stale")], steps, processes=2)
        assert [label for _, label in journal.effects] == ["m2", "m3"], journal.effects


@case
def a_repair_reports_that_it_waits_behind_a_later_parked_message():
    """Reduced from seed 20270191. The replay of the parked message takes effect first."""
    steps = [
        pause(1, seconds=5),
        put(3, keys="a"),
        Step(4, "purge", {"consumer": "mail"}),
        put(8, keys="a", behaviour=(0, "fails")),
    ]
    parking = consumer(transaction=True, mode="direct", on_dead="park")
    journal = play([parking], steps, route="broker")
    assert [label for _, label in journal.effects] == ["m2", "m1"], journal.effects
    assert ("mail", "m1") in journal.unordered, journal.unordered


def main():
    names = [name for name in sys.argv[1:] if name != "--trace"]
    chosen = [function for function in CASES if not names or function.__name__ in names]
    failed = 0
    for function in chosen:
        try:
            function()
        except AssertionError as error:
            failed += 1
            print(function.__name__, *traceback.format_exception_only(error), end="")
    print(f"{len(chosen)} cases, {failed} failed")
    return bool(failed) or not chosen


if __name__ == "__main__":
    run_repeatably(main)
