"""Choose a deployment and a history from a seed.

Each seed enables only some actions and handler behaviours, so that rare combinations get dense.
Most faults wait for a call of a busy process, because at a random time they would meet an idle one.
"""

import random
from dataclasses import replace

from tests.sweep.debounces import with_debounces
from tests.sweep.foreign import with_foreign_producers
from tests.sweep.handovers import with_handover_race
from tests.sweep.late_commits import with_late_shared_commit, with_lost_hook
from tests.sweep.limits import with_broker_limits
from tests.sweep.long_calls import with_long_calls
from tests.sweep.plan import TASKS, ConsumerPlan, Plan, Step, TaskPlan, Trigger
from tests.sweep.races import choose_races
from tests.sweep.stuck_ticks import with_paused_retry, with_stuck_ticks

CONSUMER_OPTIONS = {
    "mode": ("direct", "store-first", "broker"),
    "timeout": (None, 9),
    "on_dead": ("continue", "park"),
    "derive_ids": (None, True),
    "on_failover": ("continue", "pause"),
    "versions": (None, "ignore-stale", "park-gaps"),
    "concurrency": (8, None, 2),
    "batch": (1, 4),
    "prefetch": (None, 2, 6),
    "starts": (3, 2, 4),
    "keep_handled": (False, True),
    "retention": (None, "90d"),
    "confirm_commits": (None, True, False),
    "rate_limit": (None, 2, 5),
}
RELAY_OPTIONS = {"batch": (500, 1, 4), "overlap": (2, 1)}
HANDLER_OPTIONS = {"transaction": (True, False), "inbox": (True, False), "timeout": (None, 8)}
"""The first value of each option is chosen more often."""
BEHAVIOURS = (
    *("fails-once", "fails", "fatal", "retry-after", "ignored"),
    *("hangs-once", "kills-once", "kills"),
)
REFUSALS = ("refused-once", "refused", "too-large", "unconfirmed-once", "closes-connection")
FAULTS = (
    *("kill", "freeze", "restart", "fail", "cut_off", "delay", "slow"),
    *("duplicate", "purge", "restore", "fail_over"),
)
COMMANDS = (
    *("pause", "retry_waiting", "replay_dead", "discard_dead", "discard_waiting", "release"),
    *("replay_sent", "reprocess", "prune", "erase", "reconcile", "inspect"),
    *("replay_refused", "misuse"),
)
_PLAIN = {"transaction": True, "inbox": True, "rate_limit": None, "versions": None}
_PROFILES = (
    {},
    {},
    {"rate_limit": None, "transaction": False},
    _PLAIN | {"transaction": False, "concurrency": 8, "puts": False},
    _PLAIN | {"transaction": False, "concurrency": 8, "puts": False, "route": "local"},
    _PLAIN | {"route": "local"},
    {"transaction": True, "rate_limit": None, "batch": 4},
    {"transaction": True, "rate_limit": None, "mode": "direct", "route": "both"},
    {"transaction": True, "rate_limit": None, "mode": "direct", "route": "broker"},
    _PLAIN | {"mode": "direct", "route": "broker", "batch": 1},
    _PLAIN | {"mode": "direct", "route": "broker", "batch": 4},
    _PLAIN | {"mode": "broker", "route": "broker"},
)
"""The first consumer takes one. Independent choices would seldom leave it on these paths."""
_INCIDENTS = {
    "errors": ("cut_off", "fail", "fail", "fail", "cut_off", "duplicate"),
    "takeovers": ("freeze", "cut_off", "cut_off", "restart", "restart", "kill", "delay", "slow"),
    "failovers": ("fail_over", "slow", "slow", "delay"),
    "pauses": ("pause", "pause", "delay"),
    "failing handlers": ("slow", "delay", "fail", "duplicate", "replay_dead"),
    "refusals": ("slow", "delay", "fail", "cut_off", "replay_refused"),
    "late replays": ("replay_sent", "replay_sent", "prune", "replay_dead"),
}
"""The actions that may meet a burst of messages; most bursts get the first."""
_FOCUSES = (*_INCIDENTS, "errors", "takeovers", "takeovers", "failovers", "failing handlers")
"""A seed keeps mostly to one kind, because each fault excuses something that another would show."""
_NEED_BROKER = {"refusals", "late replays"}
_BURST_BEHAVIOURS = {
    "takeovers": ("works", "works", "hangs-once"),
    "failing handlers": (*BEHAVIOURS, "fails", "fatal", "fatal", "fails-once", "retry-after"),
    "late replays": ("works", "works", "fatal"),
}
_BURST_SECONDS = {"takeovers": (0.01, 0.4, 1.5, 3), "pauses": (0.01, 0.4, 1.5, 3)}
_THEMES = (
    ("kill", "freeze", "restart", "fail", "pause"),
    ("kills", "kills-once", "pause"),
    ("fail_over", "fail", "kill", "fails-once"),
    ("pause", "purge", "replay_sent", "reconcile"),
    ("prune", "replay_sent", "duplicate", "purge"),
    ("fails", "fails-once", "retry-after", "fail", "replay_dead", "retry_waiting", "duplicate"),
)
"""Actions and behaviours that affect each other; a seed takes most of one group."""
_CALLS = (
    *("begin", "commit", "commit", "sql.mark", "sql.keep", "sql.start", "sql.insert"),
    *("store.lease", "store.read", "store.settle", "store.settle", "store.hold", "store.sweep"),
    *("store.take_tokens", "store.replay", "store.prune", "store.redeliver"),
    *("sql.on-server", "store.server", "store.record_server"),
    *("broker.publish", "broker.publish", "broker.receive", "broker.ack", "broker.reject"),
)
_FEATURE_CALLS = {
    "tasks": ("store.settle", "store.settle", "commit"),
    "periodic": (
        "store.schedules",
        "store.now",
        "store.advance_schedule",
        "store.advance_schedule",
    ),
    "unique": ("sql.claim", "sql.insert", "commit"),
    "sensitive": ("store.settle", "store.settle", "broker.publish"),
}
"""The optional features, each with the calls whose failure matters most to it."""
_FEATURE_ACTIONS = (
    *("fail", "fail", "fail", "fail", "kill", "freeze", "restart", "restore", "fail_over"),
    *("replay_dead", "prune", "pause"),
)


def generate(seed):
    """Return a plan and its steps."""
    rng = random.Random(seed)
    focus = rng.choice(_FOCUSES)
    plan = _plan(rng, focus)
    has_theme = rng.random() < 0.4
    theme = [name for name in rng.choice(_THEMES) if has_theme and rng.random() < 0.7]
    share = 0.08 if has_theme else 0.01
    actions = [name for name in (*FAULTS, *COMMANDS) if name in theme or rng.random() < share]
    behaviours = [name for name in BEHAVIOURS if name in theme or rng.random() < share]
    behaviours += ["works"] * rng.randint(1, 3)
    length = rng.choice((1, 3, 10, 20))
    steps = []
    for _ in range(rng.randint(1, 5) if has_theme else 1):
        at = round(rng.uniform(0, length), 2)
        steps.append(Step(at, "put", _put(rng, plan, behaviours), rng.choice(plan.tenants)))
    actions = [name for name in actions for _ in range(rng.randint(1, 6 if name == "fail" else 3))]
    rng.shuffle(actions)
    for action in actions:
        anchor = rng.choice((steps[-1], rng.choice(steps)))
        steps.append(_step_near(anchor, rng, plan, action))
    at = rng.choice((0.5, 3, 5))
    for _ in range(rng.randint(2, 3)):
        kind = focus if rng.random() < 0.8 else rng.choice(("errors", "failing handlers", "pauses"))
        steps += _incident(rng, plan, kind, at)
        at += rng.uniform(3, 8) + (10 if kind == "takeovers" else 0)
    # A stream of its own, so that a change to the features leaves the other histories as they are.
    feature_rng = random.Random(f"features {seed}")
    if feature_rng.random() < 0.35:
        plan, steps = _with_features(feature_rng, plan, steps, behaviours, length)
    steps.sort(key=lambda step: step.at)
    shift = max(-steps[0].at, 0)
    steps = [step._replace(at=round(step.at + shift, 2)) for step in steps]
    plan, steps = with_stuck_ticks(random.Random(f"stuck ticks {seed}"), plan, steps)
    steps = with_paused_retry(random.Random(f"paused retries {seed}"), plan, steps)
    # Later parts only from here on: all ticks are due in the first part.
    steps += choose_races(random.Random(f"races {seed}"), plan)
    plan, steps = with_long_calls(random.Random(f"long calls {seed}"), plan, steps)
    plan = with_foreign_producers(random.Random(f"foreign {seed}"), plan)
    steps = with_debounces(random.Random(f"debounces {seed}"), plan, steps)
    steps = with_handover_race(random.Random(f"handovers {seed}"), plan, steps)
    plan, steps = with_broker_limits(random.Random(f"limits {seed}"), plan, steps)
    steps = with_late_shared_commit(random.Random(f"shared commits {seed}"), plan, steps)
    return plan, with_lost_hook(random.Random(f"hooks {seed}"), plan, steps)


def _incident(rng, plan, kind, at):
    """Return two bursts of messages, and a few faults or commands at the calls that they cause."""
    consumer = plan.consumers[0]
    if kind not in _NEED_BROKER and rng.random() < 0.3:
        consumer = rng.choice(plan.consumers)
    tenant = rng.choice(plan.tenants)
    bursts = [
        Step(start, "put", _burst(rng, plan, kind, consumer), tenant)
        for start in (at, at + rng.choice((0.3, 1, 3)) * rng.random())
    ]
    steps = list(bursts)
    if kind in {"pauses", "takeovers"}:  # one more, when the process has noticed
        arguments = _burst(rng, plan, "errors", consumer) | {"count": 4, "interval": 0.5}
        steps.append(Step(at + rng.uniform(4, 8), "put", arguments, tenant))
    if kind == "late replays":
        for action in (*rng.choices(_INCIDENTS[kind], k=2), "prune", "replay_sent"):
            at += rng.choice((0.5, 1, 4, 8))
            steps.append(Step(at, action, _arguments(rng, plan, action, consumer.name), tenant))
        return steps
    calls = _calls_of(plan, consumer)
    usual = _INCIDENTS[kind][:1] if rng.random() < 0.6 else ()
    for action in (*usual, *rng.choices(_INCIDENTS[kind], k=rng.randint(1, 2))):
        arguments = _arguments(rng, plan, action, consumer.name)
        trigger = _trigger(rng, calls, is_delay=action == "delay")
        if action == "fail":
            name = rng.choice((trigger.name, rng.choice(calls))).replace("handler", "begin")
            kinds = ["outage", "outage", "timeout", "refusal", "kill"]
            kinds += [] if name.startswith(("store.", "broker.")) else ["deadlock"] * 3
            arguments |= {"name": name, "kind": rng.choice(kinds)}
        if action == "cut_off" and kind == "errors":
            connection = rng.choice(("store", "begin", "begin", "broker", "all"))
            arguments |= {"connection": connection, "share": rng.choice((0.1, 0.2)), "seconds": 4}
        if action in {"freeze", "cut_off"} and kind == "takeovers":
            arguments["seconds"] = rng.choice((None, None, 11))
            arguments |= {"share": 1} if action == "cut_off" else {}
        start = rng.choice(bursts).at - rng.choice((0.01, 0.01, 1))
        is_lasting = action == "slow" or arguments.get("share", 1) < 1
        steps.append(Step(start, action, arguments, tenant, None if is_lasting else trigger))
    return steps + _late_failures(rng, kind, consumer, at, tenant)


def _late_failures(rng, kind, consumer, at, tenant):
    """Return failures of the calls that follow a handler."""
    steps = []
    if kind == "errors" and rng.random() < 0.6:  # once a handler has run, a retry has more to undo
        failure = {"name": "commit", "kind": rng.choice(("deadlock", "outage")), "when": "once"}
        trigger = Trigger("handler", "after", rng.choice((0, 1, 3)), 0)
        steps.append(Step(at, "fail", failure | {"seconds": 3}, tenant, trigger))
    if consumer.options["mode"] == "broker" and kind in {"failing handlers", "late replays"}:
        reply = {"name": rng.choice(("broker.reject",) * 2 + ("broker.retry",)), "when": "once"}
        failure = {"kind": rng.choice(("refusal", "refusal", "outage")), "seconds": 8}
        steps.append(Step(at, "fail", reply | failure, tenant))
    return steps


def _burst(rng, plan, kind, consumer):
    behaviours = _BURST_BEHAVIOURS.get(kind, ("works", "works", "works", "fails-once"))
    seconds = rng.choice(_BURST_SECONDS.get(kind, (0, 0.01, 0.01, 0.01, 0.4, 0.4, 1.5)))
    count = rng.choice((3, 5, 8) if seconds > 0.1 else (3, 3, 5, 5, 8, 8, 20))
    expiring = ("expiring",) * (4 if kind == "pauses" else 1)
    arguments = _put(rng, replace(plan, consumers=[consumer]), behaviours) | {
        "count": count,
        "interval": rng.choice((0, 0, 0, 0.005, 0.1, 0.3)),
        "keys": rng.choice(("a", "a", "ab", "ab", "abcdef", "abcdef", "")),
        "behaviour": (rng.randrange(min(count, 4)), rng.choice(behaviours)),
        "seconds": seconds,
        "variant": rng.choice(("plain",) * 9 + expiring),
    }
    if kind == "refusals":
        arguments["refusal"] = rng.randrange(min(count - 1, 4)), rng.choice(REFUSALS)
    if kind == "late replays" and rng.random() < 0.2:
        arguments["refusal"] = count - 1, "too-large"
    return arguments


def _calls_of(plan, consumer):
    """Return the calls that a message of this consumer causes."""
    mode, route = consumer.options["mode"], plan.routes[consumer.route]
    calls = ["handler", "handler", "handler", "begin", "commit"]
    calls += ["store.read", "store.settle", "store.lease"]
    calls += ["sql.mark-many" if consumer.options["batch"] > 1 or not consumer.puts else "sql.mark"]
    if route != "local":
        calls += ["broker.publish", "broker.ack"]
        calls += ["broker.reject", "broker.retry"] if mode == "broker" else ["sql.keep"]
    if not consumer.handler["transaction"]:
        calls += ["store.count_marked", "sql.has-epoch"]
    return calls


def _trigger(rng, calls, *, is_delay):
    name = rng.choice([name for name in calls if not (is_delay and name == "handler")])
    delay = rng.choice((0.3, 1, 3, 9) if is_delay else (0, 0, 0, 0.3, 3))
    when = "after" if name == "store.read" else rng.choice(("before", "after"))
    return Trigger(name, when, rng.choice((0, 0, 1, 2, 4)), 0 if name == "handler" else delay)


def _with_features(rng, plan, steps, behaviours, length):
    """Add tasks, a periodic task, unique puts or sensitive messages, and faults that meet them."""
    # A `TenantConsumer` has no tasks.
    possible = list(_FEATURE_CALLS) if None in plan.tenants else ["unique", "sensitive"]
    features = [name for name in possible if rng.random() < 0.6] or [rng.choice(possible)]
    plan = replace(plan, unique="unique" in features, sensitive="sensitive" in features)
    if {"tasks", "periodic"} & {*features}:
        plan = _with_tasks(rng, plan, behaviours, is_periodic="periodic" in features)

    def put_near(at, consumers, behaviours):
        arguments = _put(rng, replace(plan, consumers=consumers), behaviours)
        return Step(at, "put", arguments, rng.choice(plan.tenants))

    added = []
    for _ in range(rng.randint(1, 3) if "tasks" in features else 0):
        added.append(put_near(rng.uniform(0, length), plan.consumers[-1:], [*behaviours, "fails"]))
        added.append(_step_near(added[-1], rng, plan, rng.choice(COMMANDS)))
    if plan.unique:
        first = put_near(rng.uniform(0, length), plan.consumers, behaviours)
        first.arguments["second_type"] = (False,)  # each type has its own claims
        for _ in range(rng.randint(2, 4)):
            arguments = first.arguments | {
                "count": min(first.arguments["count"], 3),
                "unique": (rng.choice(("x", "x", "xy")), rng.choice((1, 4, 3600))),
                "variant": rng.choice(("plain", "plain", "rollback")),
            }
            added.append(first._replace(at=first.at + rng.uniform(0, 5), arguments=arguments))
    steps = [_marked(rng, step) if plan.sensitive else step for step in (*steps, *added)]
    anchors = [step for step in steps if step.action == "put"]
    if "periodic" in features:
        anchors += [Step(at, "tick", {"consumer": TASKS}) for at in plan.tasks.ticks[:3]]
    for action in rng.choices(_FEATURE_ACTIONS, k=rng.randint(1, 4)):
        step = _step_near(rng.choice(anchors), rng, plan, action)
        if action == "fail":
            step.arguments["name"] = rng.choice(_FEATURE_CALLS[rng.choice(features)])
        steps.append(step)
    if plan.sensitive:  # its errors quote the secret
        failing = put_near(rng.uniform(0, length), plan.consumers, ["fails-once", "fails"])
        failing.arguments.update(count=1, behaviour=(0, failing.arguments["behaviour"][1]))
        steps.append(failing._replace(arguments=failing.arguments | {"sensitive": (True,)}))
    return plan, steps


def _with_tasks(rng, plan, behaviours, *, is_periodic):
    consumer = _consumer(rng, TASKS, TASKS, may_use_broker_mode=False, profile={})
    consumer.options["versions"] = None
    interval = rng.choice((1, 2, 3))
    tasks = TaskPlan(
        max_attempts=rng.choice((None, 3)),
        hook_behaviour=rng.choice((None, "works", "works", "works", *behaviours)),
        ticks=range(interval, rng.choice((7, 13)) if is_periodic else 0, interval),
        missed=rng.choice(("latest", "all", "skip")),
        tick_behaviour=rng.choice((*behaviours, "fails")),
    )
    consumers = [*plan.consumers, replace(consumer, takes_batches=False)]
    return replace(plan, routes=plan.routes | {TASKS: "local"}, consumers=consumers, tasks=tasks)


def _marked(rng, step):
    """Make all, some or none of a step's messages sensitive."""
    if step.action != "put":
        return step
    pattern = rng.choice(((True,), (True, False), (False, True, True), (False,)))
    return step._replace(arguments=step.arguments | {"sensitive": pattern})


def _step_near(anchor, rng, plan, action):
    """Return a step that is likely to meet the anchor: close in time, and on the same consumer."""
    at = anchor.at + rng.choice((0.05, 1, 1, 10)) * rng.uniform(-0.3, 1.5)
    consumer = anchor.arguments.get("consumer")
    if consumer is None or rng.random() < 0.2:
        consumer = rng.choice(plan.consumers).name
    arguments = _arguments(rng, plan, action, consumer)
    if action in {"pause", "fail"} and rng.random() < 0.5:
        at = anchor.at - arguments["seconds"] * rng.random()  # it is in effect at the anchor
    trigger = _trigger(rng, _CALLS, is_delay=True) if action == "delay" else None
    return Step(at, action, arguments, anchor.tenant, trigger)


def _plan(rng, focus):
    holds_keys = rng.random() < 0.5
    routes = {name: rng.choice(("broker", "broker", "local", "both")) for name in ("r0", "r1")}
    tenants = rng.choice([(None,)] * 5 + [("acme", "globex")])
    profile = rng.choice(_PROFILES + _PROFILES[2:5] * (2 if focus == "takeovers" else 0))
    routes["r0"] = profile.get("route", routes["r0"])
    if focus in _NEED_BROKER and routes["r0"] == "local":
        routes["r0"] = "broker"
    holds_keys |= profile.get("mode") == "broker"
    consumers = []
    for number in range(rng.choice((1, 1, 1, 1, 1, 2, 2, 3))):
        route = rng.choice(list(routes)) if number else "r0"
        may_use_broker_mode = holds_keys and routes[route] == "broker" and None in tenants
        chosen = {} if number else profile
        consumers.append(_consumer(rng, f"c{number}", route, may_use_broker_mode, chosen))
    return Plan(
        processes=rng.choice((2, 2, 2, 3) if focus == "takeovers" else (1, 1, 1, 1, 2, 2, 3)),
        is_async=rng.random() < 0.5,
        holds_keys=holds_keys,
        routes={consumer.route: routes[consumer.route] for consumer in consumers},
        consumers=consumers,
        tenants=tenants,
        relay=_choose(rng, RELAY_OPTIONS),
        lanes=rng.choice((3, 3, 3, 3, 3, 3, 3, 3, 3, 8, 8, 8, 8, 8, 8, 64)),
        refusal_stops_key=rng.random() < 0.5,
        route_on_dead=rng.choice(("continue", "park")),
        publish_attempts=3,
    )


def _consumer(rng, name, route, may_use_broker_mode, profile):
    options = _choose(rng, CONSUMER_OPTIONS)
    handler = _choose(rng, HANDLER_OPTIONS)
    for chosen in (options, handler):
        chosen |= {name: profile[name] for name in chosen if name in profile}
    if options["mode"] == "broker" and not profile.get("transaction", True):
        options["mode"] = "direct"
    if options["mode"] == "broker" and not may_use_broker_mode:
        options["mode"] = "direct"
    # `Consumer` refuses the other combinations.
    if options["mode"] == "broker":
        options["rate_limit"] = None
        options["versions"] = options["versions"] and "ignore-stale"
        handler["transaction"] = True
    if options["rate_limit"]:
        options["batch"] = 1
    takes_batches = handler["transaction"] and rng.random() < 0.3
    is_mixed = name != TASKS and not handler["transaction"] and rng.random() < 0.25
    puts = profile.get("puts", True)
    return ConsumerPlan(name, route, options, handler, takes_batches, puts, is_mixed)


def _choose(rng, options):
    return {
        name: values[0] if rng.random() < 0.3 else rng.choice(values)
        for name, values in options.items()
    }


def _put(rng, plan, behaviours):
    """The behaviour applies to one of the messages, and the duration to all, in one consumer."""
    consumer = rng.choice(plan.consumers)
    is_stream = rng.random() < (0.15 if consumer.options["rate_limit"] else 0.03)
    count = 30 if is_stream else rng.choice((1, 1, 3, 3, 3, 6))
    return {
        "consumer": consumer.name,
        "count": count,
        "interval": 0.2 if is_stream else rng.choice((0, 0, 0.2)),
        "keys": rng.choice(("a", "a", "b", "ab", "abcdef", "")),
        "behaviour": (rng.randrange(count), rng.choice(behaviours)),
        "seconds": 0.01 if is_stream else rng.choice((0, 0, 0.01, 0.01, 0.4, 0.4, 3, 7)),
        "variant": rng.choice(("plain",) * 6 + ("expiring", "expiring", "scheduled", "rollback")),
        "second_type": rng.choice(((False,), (False,), (False, True), (True, False, False))),
    }


def _arguments(rng, plan, action, consumer_name):
    process = {"number": rng.randrange(plan.processes), "seconds": rng.choice((1.1, 4, 14))}
    consumer = {"consumer": consumer_name}
    seconds = {"seconds": rng.choice((3, 12))}
    message = {"position": round(rng.random(), 2)}
    return {
        "kill": process,
        "freeze": process,
        "restart": process,
        "fail": {
            "name": rng.choice(_CALLS),
            "kind": rng.choice(("outage", "timeout", "deadlock", "refusal", "kill", "kill")),
            "when": rng.choice(("once", "while", "after")),
            **seconds,
        },
        "cut_off": {
            **process,
            "connection": rng.choice(("store", "store", "begin", "database", "broker", "all")),
            "share": rng.choice((1, 1, 0.2)),
        },
        "slow": {"connection": rng.choice(("store", "store", "database", "broker")), **seconds},
        "delay": {},
        "misuse": {},
        "duplicate": message,
        "restore": seconds,
        "fail_over": {"seconds": rng.choice((0.05, 0.3, 1, 4))},
        "pause": {**consumer, **seconds, "whole_route": rng.random() < 0.3},
        "replay_dead": {**consumer, "by_token": rng.random() < 0.5},
        "replay_sent": rng.choice(
            ({**message, "count": 1}, {**message, "count": 3}, {"position": 0, "count": 30})
        ),
        "reprocess": {**consumer, **message},
        "prune": {"seconds": rng.choice((3, 7, 12)), "keeps_sent": rng.random() < 0.5},
        "erase": {"key": rng.choice("ab"), "unsent": rng.choice(("keep", "discard"))},
        "reconcile": {},
        "inspect": message,
    }.get(action, consumer)
