"""The lab's verification, on constructed final states."""

from collections.abc import Mapping, Sequence

import pytest

from postroom.lab.faults.storm import schedule
from postroom.lab.inspection import at_broker
from postroom.lab.verification import Effect, FinalState, Order, Row, verify

ORDERS = [
    Order(message_id=f"{customer}{n}", customer=customer, n=n, amount=n)
    for customer in ("a", "b")
    for n in (1, 2, 3)
]


def effect(message_id: str, **changes: int) -> Effect:
    customer, n = message_id[0], int(message_id[1])
    return Effect(
        message_id=message_id,
        customer=customer,
        n=changes.get("n", n),
        amount=changes.get("amount", n),
    )


def row(message_id: str, state: str, *, blocks: bool = False) -> Row:
    return Row(message_id=message_id, key=message_id[0], state=state, blocks=blocks)


def figures(
    effects: str,
    *,
    outbox: Sequence[Row] = (),
    stored: Sequence[Row] = (),
    waiting: Sequence[str] = (),
    dead_letters: Sequence[str] = (),
    order_exempt: Sequence[str] = (),
    ghosts: Sequence[str] = (),
) -> Mapping[str, int]:
    ids = effects.split()
    verdict = verify(
        FinalState(
            orders=ORDERS,
            effects={"shipping": [effect(one) for one in ids]},
            outbox=outbox,
            stored={"shipping": stored},
            waiting={"shipping": waiting},
            dead_letters={"shipping": dead_letters},
            arrivals=[*ids, *ghosts],
            order_exempt=order_exempt,
        )
    )
    counted = {
        "lost": verdict.lost,
        "double": verdict.duplicate_effects,
        "disorder": verdict.out_of_order,
        "stuck": verdict.stuck,
        "ghosts": verdict.ghosts,
    }
    return {name: count for name, count in counted.items() if count}


@pytest.mark.parametrize("effects", ["a1 a2 a3 b1 b2 b3", "b1 a1 b2 a2 b3 a3"])
def test_each_order_once_and_in_its_key_s_order_is_clean(effects: str) -> None:
    assert figures(effects) == {}


def test_what_is_nowhere_is_lost() -> None:
    assert figures("a1 a3 b1 b2 b3") == {"lost": 1}


def test_what_waits_in_the_outbox_or_at_the_broker_is_stuck() -> None:
    assert figures("a1 a2 b1 b2 b3", outbox=[row("a3", "ready")]) == {"stuck": 1}
    assert figures("a1 a2 b1 b2 b3", outbox=[row("a3", "held")]) == {"stuck": 1}
    assert figures("a1 a2 b1 b2 b3", waiting=["a3"]) == {"stuck": 1}


def test_a_second_effect_is_counted() -> None:
    assert figures("a1 a2 a1 a3 b1 b2 b3") == {"double": 1}


def test_a_later_order_before_an_earlier_one_is_disorder() -> None:
    assert figures("a2 a1 a3 b1 b2 b3") == {"disorder": 1}
    assert figures("a3 a2 a1 b1 b2 b3") == {"disorder": 2}


def test_a_later_copy_is_no_disorder() -> None:
    assert figures("a1 a2 a3 b1 b2 b3 a1") == {"double": 1}


def test_dead_under_continue_is_visible_and_excuses_the_order() -> None:
    assert figures("a2 a3 b1 b2 b3", outbox=[row("a1", "dead")]) == {}
    assert figures("a1 a3 b1 b2 b3", dead_letters=["a2"]) == {}


def test_a_parked_key_must_wait() -> None:
    parked = [row("a1", "dead", blocks=True), row("a2", "held"), row("a3", "held")]

    assert figures("b1 b2 b3", outbox=parked) == {}
    assert figures("a2 b1 b2 b3", outbox=parked) == {"disorder": 1}


@pytest.mark.parametrize("state", ["ready", "waiting", "held"])
def test_what_a_consumer_has_stored_and_not_done_is_stuck(state: str) -> None:
    assert figures("a1 a2 b1 b2 b3", stored=[row("a3", state)]) == {"stuck": 1}


def test_what_a_consumer_has_given_up_is_judged_as_in_the_outbox() -> None:
    parked = [row("a1", "dead", blocks=True), row("a2", "held"), row("a3", "held")]

    assert figures("a2 a3 b1 b2 b3", stored=[row("a1", "dead")]) == {}
    assert figures("b1 b2 b3", stored=parked) == {}
    assert figures("a2 b1 b2 b3", stored=parked) == {"disorder": 1}
    assert figures("a1 a2 a3 b1 b2 b3", stored=[row("b4", "dead")]) == {"ghosts": 1}


def test_what_one_consumer_has_stored_is_no_excuse_for_another() -> None:
    ids = ["a1", "a2", "a3", "b1", "b2", "b3"]
    stored = {"shipping": [row("a3", "dead")]}
    done = {"shipping": [effect(one) for one in ids if one != "a3"]}

    verdict = verify(
        FinalState(orders=ORDERS, effects={**done, "billing": done["shipping"]}, stored=stored)
    )

    assert (verdict.lost, verdict.dead) == (1, 1)


def test_a_replayed_order_has_lost_its_place() -> None:
    assert figures("a2 a3 a1 b1 b2 b3", order_exempt=["a1"]) == {}


def test_what_was_never_committed_is_a_ghost() -> None:
    assert figures("a1 a2 a3 b1 b2 b3 b4") == {"ghosts": 1}
    assert figures("a1 a2 a3 b1 b2 b3", outbox=[row("b5", "sent")]) == {"ghosts": 1}
    assert figures("a1 a2 a3 b1 b2 b3", ghosts=["b6"]) == {"ghosts": 1}


def test_another_amount_than_ordered_is_a_ghost() -> None:
    verdict = verify(
        FinalState(
            orders=ORDERS[:1], effects={"shipping": [effect("a1", amount=9)]}, arrivals=["a1"]
        )
    )

    assert verdict.ghosts == 1


def test_copies_beyond_the_first_are_resent() -> None:
    verdict = verify(FinalState(orders=ORDERS[:1], arrivals=["a1", "a1", "a1"]))

    assert verdict.resent == 2


@pytest.mark.parametrize(("arrived", "disorder"), [("a1 a2 a1 a3", 0), ("a2 a1 a3 a2", 1)])
def test_without_consumers_the_first_copies_are_judged(arrived: str, disorder: int) -> None:
    ids = arrived.split()
    orders = ORDERS[:3]

    verdict = verify(
        FinalState(orders=orders, effects={"broker": at_broker(orders, ids)}, arrivals=ids),
    )

    assert (verdict.lost, verdict.out_of_order, verdict.resent) == (0, disorder, 1)


def test_one_seed_is_one_storm() -> None:
    assert schedule(5, 30) == schedule(5, 30)
    assert schedule(5, 30) != schedule(6, 30)


def test_a_storm_begins_with_an_outage_of_everything_that_can_have_one() -> None:
    faults = schedule(5, 10, server=True, broker=True)

    assert {"lock", "crash", "broker-crash"} <= {fault.kind for fault in faults if fault.at < 6}
    assert not any(fault.kind == "broker-crash" for fault in schedule(5, 600, server=True))


def test_two_minutes_of_storm_are_over_a_hundred_kills() -> None:
    for seed in range(20):
        assert sum(fault.kind == "kill" for fault in schedule(seed, 120)) > 130


def test_where_consumers_get_keys_in_any_order_that_of_the_broker_counts() -> None:
    """A consumer may be late with an order; a relay may not, and each inversion counts once."""
    ids = [order.message_id for order in ORDERS]
    late = [effect(one) for one in reversed(ids)]
    done = {"shipping": late, "billing": late}

    kept = verify(
        FinalState(orders=ORDERS, effects=done, arrivals=ids, first_arrivals=at_broker(ORDERS, ids))
    )
    swapped = ["a2", "a1", *ids[2:]]
    lost = verify(
        FinalState(
            orders=ORDERS, effects=done, arrivals=ids, first_arrivals=at_broker(ORDERS, swapped)
        )
    )

    assert kept.out_of_order == 0
    assert lost.out_of_order == 1
