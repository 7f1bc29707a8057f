"""Choose the races that end a history: short incidents that put one event inside one wait.

Independent faults seldom meet a wait of milliseconds. So each race lengthens a wait, keeps messages
moving through it, and changes something meanwhile. It starts after the recovery from all earlier
steps, whose faults then excuse little, and whose course it cannot change.
"""

from tests.sweep.plan import TASKS, Step, Trigger

_COUNT = 2
_RACES = []


def _race(weight):
    """Register a race; `weight` takes a plan and its consumer, and is 0 if they cannot have it."""

    def register(function):
        _RACES.append((function, weight))
        return function

    return register


def choose_races(rng, plan):
    """Return the steps of different races, each as a part of its own."""
    consumers = [consumer for consumer in plan.consumers if consumer.name != TASKS]
    steps, used = [], set()
    for part in range(1, _COUNT + 1):
        consumer = rng.choice(consumers)
        weights = [0 if race in used else weight(plan, consumer) for race, weight in _RACES]
        ((race, _),) = rng.choices(_RACES, weights)
        used.add(race)
        tenant = rng.choice(plan.tenants)
        steps += [step._replace(tenant=tenant, part=part) for step in race(rng, plan, consumer)]
    return steps


def _is_published(plan, consumer):
    return plan.routes[consumer.route] != "local"


def _is_stored(plan, consumer):
    """Return whether each message is stored before its first attempt."""
    is_direct = consumer.options["mode"] != "store-first" and consumer.handler["transaction"]
    return plan.routes[consumer.route] != "broker" or not is_direct


def _has_batches(consumer):
    return consumer.handler["transaction"] and consumer.options["batch"] > 1


def _batch_keys(consumer, keys):
    """A message with a key has a version, and joins no batch if that is checked."""
    return "" if _has_batches(consumer) and consumer.options["versions"] else keys


def _shares_commits(consumer):
    return not (consumer.handler["transaction"] or consumer.puts or consumer.options["versions"])


def _put(at, consumer, count, keys, **arguments):
    defaults = {"interval": 0, "behaviour": (0, "works"), "seconds": 0.01, "variant": "plain"}
    chosen = {"consumer": consumer.name, "count": count, "keys": keys}
    return Step(at, "put", defaults | chosen | arguments)


def _stall(at, name, when, *, delay, seconds):
    return Step(at, "stall", {"name": name, "when": when, "delay": delay, "seconds": seconds})


def _fail(at, name, kind, when, seconds):
    return Step(at, "fail", {"name": name, "kind": kind, "when": when, "seconds": seconds})


def _pause(at, consumer, seconds):
    return Step(at, "pause", {"consumer": consumer.name, "seconds": seconds, "whole_route": False})


def _process(at, action, seconds, number=0):
    return Step(at, action, {"number": number, "seconds": seconds})


def _during(step, name, when, *, skip=0, delay=0):
    return step._replace(during=Trigger(name, when, skip, delay))


def _wait_before_handler(rng, consumer):
    if consumer.handler["transaction"]:
        return rng.choice(("pool", "pool", "pool", "begin", "store.read"))
    return rng.choice(("store.count_marked", "store.count_marked", "pool", "store.read"))


@_race(lambda _, consumer: 1 + 3 * _has_batches(consumer))
def _pause_before_handler(rng, plan, consumer):
    # Deliveries form a batch only once they have queued behind a first transaction.
    waits_second = plan.routes[consumer.route] == "broker" and _has_batches(consumer)
    return [
        _put(0, consumer, 6, _batch_keys(consumer, rng.choice(("a", "ab")))),
        _stall(0, _wait_before_handler(rng, consumer), "after", delay=3, seconds=4),
        _pause(3.3 if waits_second else 0.2, consumer, 5),
        _put(4, consumer, 2, "ab", interval=0.5),
    ]


@_race(lambda plan, consumer: 2 * (not _is_published(plan, consumer)))
def _expiry_before_handler(rng, _plan, consumer):
    return [
        _put(0, consumer, 3, rng.choice(("a", "ab", "")), variant="expiring"),
        _stall(0, _wait_before_handler(rng, consumer), "after", delay=3, seconds=1),
    ]


@_race(lambda plan, consumer: 0.5 + _is_stored(plan, consumer))
def _failures_during_slow_calls(rng, _plan, consumer):
    """One message fails, or each does, while its successors are put, read and settled."""
    keys, interval = rng.choice(("a", "a", "ab")), rng.choice((0.1, 0.3))
    failure = rng.choice((0, 0, 0, None)), "fails-once"
    call = rng.choice(("store.read", "store.read", "store.settle", "store.hold"))
    return [
        _put(0, consumer, 4, keys, interval=interval, behaviour=failure, seconds=0.4),
        _stall(0.05, call, rng.choice(("before", "after")), delay=0.5, seconds=3),
    ]


@_race(lambda plan, consumer: 1 + 3 * (plan.routes[consumer.route] == "both"))
def _arrivals_after_a_failure(rng, _plan, consumer):
    """No fault excuses anything, so each retry must wait, and its key with it."""
    failure = 0, rng.choice(("retry-after", "retry-after", "fatal"))
    return [
        _put(6, consumer, 1, "", behaviour=failure),
        _put(6, consumer, 4, "a", interval=0.3, behaviour=failure),
    ]


@_race(lambda _, consumer: 0.5 + 2 * _has_batches(consumer) + 5 * _shares_commits(consumer))
def _failure_of_a_shared_commit(rng, _plan, consumer):
    calls = ("commit", "sql.insert") if consumer.puts else ("commit", "sql.mark-many")
    kind = rng.choice(("deadlock", "deadlock", "outage"))
    failure = _fail(0, rng.choice(calls), kind, "once", 1)
    return [
        _put(0, consumer, 12, _batch_keys(consumer, "abcd"), seconds=0.1),
        *(_during(failure, "handler", "after", skip=skip) for skip in (1, 6)),
    ]


@_race(lambda _, consumer: 0.5 * (consumer.handler["transaction"] and consumer.handler["inbox"]))
def _failure_after_own_commit(_rng, _plan, consumer):
    return [_put(6, consumer, 1, "", behaviour=(0, "commits"))]


@_race(lambda _, consumer: 0.5 + 1.5 * (not consumer.handler["transaction"]))
def _stop_during_a_handler(rng, _plan, consumer):
    return [
        _put(6, consumer, 2, rng.choice(("a", "ab")), seconds=rng.choice((3, 3, 7))),
        _during(_process(6, "restart", 1.1), "handler", "before"),
    ]


@_race(_is_published)
def _stop_during_a_publish(rng, _plan, consumer):
    """The relay first drains what was put before the stop, so the puts go on."""
    return [
        _put(6, consumer, 5, rng.choice(("a", "ab", "")), interval=0.3),
        _stall(6, "broker.publish", rng.choice(("before", "after")), delay=0.5, seconds=2),
        _during(_process(6, "restart", 1.1), "broker.publish", "before"),
    ]


@_race(lambda plan, consumer: 1.5 * _is_published(plan, consumer))
def _lease_loss_in_a_round(rng, _plan, consumer):
    """The refusal gives the round more steps between its read and its publish."""
    call = rng.choice(("store.hold", "store.hold", "store.read", "broker.publish"))
    return [
        _put(0, consumer, 1, "a", refusal=(0, "refused-once")),
        _put(0.1, consumer, 4, "aabc"),
        _during(_process(0.09, "freeze", 7), call, "after"),
    ]


@_race(lambda plan, consumer: 0.3 + 3 * (plan.is_async and not consumer.handler["transaction"]))
def _outage_after_a_late_renewal(rng, _plan, consumer):
    return [
        _put(0, consumer, 3, "abc", behaviour=(0, "hangs-once"), seconds=rng.choice((0.4, 3))),
        _stall(0, "store.lease", "after", delay=rng.choice((3, 4)), seconds=2),
        _fail(2, "store.lease", "outage", "while", 9),
    ]


@_race(lambda plan, _: 1.5 * (plan.processes > 1))
def _lost_reply_to_a_handover(rng, plan, consumer):
    """A process returns, and its peers do not learn that they have handed it lanes."""
    return [
        _process(0, "restart", 3, rng.randrange(plan.processes)),
        _fail(3.1, "store.lease", "timeout", "while-after", 2.5),
        _put(3.1, consumer, 8, "abcdef", interval=0.4),
    ]


@_race(lambda plan, consumer: 0.3 + 1.5 * (not _is_published(plan, consumer)))
def _failover_during_a_read(rng, _plan, consumer):
    failover = Step(0, "fail_over", {"seconds": 0})
    return [
        _during(failover, "store.read", "after", delay=rng.choice((3, 5))),
        _put(0.1, consumer, 3, rng.choice(("a", "ab"))),
    ]


@_race(lambda plan, consumer: 2 * _may_pause_itself(plan, consumer))
def _failover_before_a_transaction(rng, _plan, consumer):
    return [
        Step(0, "fail_over", {"seconds": 0.5}),
        _put(0.1, consumer, 2, "a"),
        _stall(0.5, "pool", "after", delay=rng.choice((1, 3)), seconds=3),
        _put(0.7, consumer, 4, "a", interval=0.3),
    ]


def _may_pause_itself(plan, consumer):
    return _is_published(plan, consumer) and consumer.options["on_failover"] == "pause"


@_race(lambda _, consumer: 10 * (consumer.options["mode"] == "broker"))
def _failure_of_a_reply_to_the_broker(rng, _plan, consumer):
    call, behaviour = rng.choice((("broker.reject", "fatal"),) * 2 + (("broker.retry", "fails"),))
    return [
        _fail(0, call, rng.choice(("refusal", "refusal", "outage")), "once", 2),
        _put(0, consumer, 2, "a", behaviour=(0, behaviour)),
    ]


@_race(lambda plan, consumer: _is_published(plan, consumer) and plan.route_on_dead == "park")
def _replay_during_a_settle(rng, _plan, consumer):
    return [
        _fail(0, "store.settle", "timeout", "after", 2),
        _put(0, consumer, rng.choice((1, 2)), "a", refusal=(0, "too-large")),
        Step(0.5, "replay_refused", {"consumer": consumer.name}),
    ]


@_race(lambda plan, consumer: plan.routes[consumer.route] == "broker" and consumer.handler["inbox"])
def _prune_between_replays(rng, _plan, consumer):
    """The cutoff falls before or after the first replay, which renews the time of sending."""
    replay = {"position": 0.999, "count": 1}
    return [
        _put(0, consumer, 1, rng.choice(("a", ""))),
        Step(4, "replay_sent", replay),
        Step(4.1, "prune", {"seconds": rng.choice((3, 6, 6)), "keeps_sent": True}),
        Step(5, "replay_sent", replay),
    ]


@_race(lambda plan, consumer: 0.7 * (plan.routes[consumer.route] == "broker"))
def _loss_of_a_queue(rng, _plan, consumer):
    keys = rng.choice(("a", "ab"))
    return [
        _pause(0, consumer, 4),
        _put(2.5, consumer, 2, keys),
        Step(3, "purge", {"consumer": consumer.name}),
        _put(3.1, consumer, 2, keys),
    ]
