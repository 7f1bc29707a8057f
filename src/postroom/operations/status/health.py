"""The health rules. Every interface shows what `find_problems` yields, and has no rule itself."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta

from postroom._internal import shell
from postroom._internal.clock import span
from postroom._internal.printable import printable
from postroom.app import Postroom
from postroom.broker import (
    ALL_TOPICS,
    HasBacklog,
    HasDeadLetters,
    QueueStatus,
    Source,
    with_defaults,
)
from postroom.checks.broker import missing_queues
from postroom.checks.finding import CONSUMER_PATH
from postroom.checks.store import replication
from postroom.checks.takeovers import takeovers
from postroom.consumer import Consumer
from postroom.message import State
from postroom.operations.groups import consumer_of_group
from postroom.operations.members import AnyApp, outboxes_of
from postroom.operations.notices import Notice, broker_title, counted, paused_by
from postroom.operations.passive import can_ping
from postroom.operations.running import AWAITS_TURN
from postroom.operations.sources import Sources
from postroom.operations.status.attempts import hung_attempts, queue_waiting_since
from postroom.operations.status.model import (
    PENDING,
    UNSENT,
    BrokerStatus,
    ConsumerStatus,
    RouteStatus,
    Status,
)
from postroom.operations.status.problems import ProblemCode, StatusFinding, StatusNotice, with_code
from postroom.operations.status.schedules import (
    periodic_tasks,
    schedule_findings,
    shared_schedule_notices,
    unrecorded_schedules,
)
from postroom.outboxes.member import ABANDONED
from postroom.settings import HealthOptions
from postroom.store import Pause, inbox_route, route_title
from postroom.store.consumers import covers
from postroom.store.external import ReplicationStatus

_ON_DEMAND = "if a scheduler starts the workers, set health.on_demand"
_NO_HEARTBEAT = (
    "one did not stop cleanly or cannot write to the database; if it runs, see its /ready"
)
_FIX_CAUSE = "fix the cause, then run"
_PAUSE_DELAY = timedelta(minutes=1)
"""The time in which a paused consumer should have left a broker that has no delivery limit."""
_WITHOUT_DELIVERY_LIMIT = frozenset({"memory", "sqlite", "redis"})


def find_problems(
    status: Status, sources: Sources, limits: HealthOptions
) -> Iterator[StatusFinding]:
    """Yield what keeps an outbox, its consumers and their queues from being healthy."""
    for name, error in status.consumer_databases.items():
        if error:
            problem = f"cannot read its database: {error}"
            yield _problem(ProblemCode.DATABASE_DOWN, f"consumer {name}", problem, consumer=name)
    yield from _outbox_problems(status, {route.name for route in sources.postroom.routes}, limits)
    for name, outbox in status.consumer_outboxes.items():
        for finding in _outbox_problems(outbox, [route.name for route in outbox.routes], limits):
            about = ": ".join(filter(None, (f"the database of {name}", finding.about)))
            yield replace(finding, about=about, consumer=name, store=outbox.store)
    yield from status.findings
    yield from schedule_findings(status)
    if (connector := replication(status.replication)) and connector.severity == "problem":
        yield with_code(ProblemCode.CONNECTOR_DOWN, connector)
    for inbox in status.consumers:
        # No option selects the database of an unnamed consumer.
        home = sources.discovered.get(inbox.name)
        store = None if home is None else home.url or "URL"
        for finding in _consumer_problems(inbox, status, sources, limits):
            yield replace(finding, consumer=inbox.name, store=store)
    for broker in status.brokers:
        yield from _queue_problems(status, broker, sources, limits)
        yield from _unread_topics(broker, sources)
        yield from _stranded_messages(status, broker, sources.postroom.name)


def blaming_read_only(
    findings: Sequence[StatusFinding], status: Status
) -> tuple[StatusFinding, ...]:
    """Replace the missing relays and workers with the cause: they cannot write their heartbeats.

    With live heartbeats and no such finding, the database is a replica of one that works.
    """
    effects = {ProblemCode.NO_RELAY, ProblemCode.NO_WORKER, ProblemCode.CONSUMER_PAUSED}
    elsewhere = status.consumer_databases
    others = [one for one in findings if one.code not in effects or one.consumer in elsewhere]
    heartbeats = [relay.alive for relay in status.relays]
    heartbeats += [inbox.has_worker for inbox in status.consumers]
    if len(others) == len(findings) and any(heartbeats):
        return tuple(findings)
    cause = StatusFinding(
        code=ProblemCode.DATABASE_DOWN,
        about="store",
        problem="the database is read-only, so no relay or worker can run on it",
        fix="allow writes again, or point the URL at the primary; they then resume on their own",
    )
    return cause, *others


def shared_problems(host: AnyApp, brokers: Iterable[BrokerStatus]) -> Iterator[StatusFinding]:
    """Yield what is reported once for all outboxes."""
    for broker in brokers:
        if broker.error:
            yield _problem(ProblemCode.BROKER_DOWN, broker_title(broker.name), broker.error)
    for name in outboxes_of(host).abandoned:
        yield with_code(ProblemCode.OUTBOX_ABANDONED, replace(ABANDONED, about=f"outbox {name}"))


def _stopped_consumers(status: Status) -> set[str]:
    """Return those of these databases that have no worker; other groups are other services'."""
    return {inbox.name for inbox in status.consumers if not inbox.has_worker}


def _has_no_consumer(queue: QueueStatus, status: Status, outbox: str | None) -> bool:
    """A consumer may also unsubscribe while it is paused, as it is while its database is down."""
    name = consumer_of_group(outbox, queue.group)
    is_paused = any(
        inbox.name == name and (inbox.paused or inbox.operator_pause) for inbox in status.consumers
    )
    return queue.consumers == 0 and not is_paused and not status.consumer_databases.get(name)


def unserved_problems(unsent: Mapping[str, int]) -> Iterator[StatusFinding]:
    """Yield a problem for each of these routes without a relay that has unsent rows."""
    for route, count in unsent.items():
        if count:
            problem = f"no relay serves route {route}: {counted(count, 'unsent row')}"
            fix = "is it in the settings of the relays?"
            yield StatusFinding(
                code=ProblemCode.NO_RELAY, about="", problem=problem, fix=fix, route=route
            )


def _problem(
    code: ProblemCode,
    about: str,
    problem: str,
    *command: str,
    route: str | None = None,
    consumer: str | None = None,
) -> StatusFinding:
    return StatusFinding(
        code=code, about=about, problem=problem, command=command, route=route, consumer=consumer
    )


def _because(
    code: ProblemCode, about: str, effect: str, error: str, route: str | None = None
) -> StatusFinding:
    problem = f"{effect}, because {error}"
    return StatusFinding(code=code, about=about, problem=problem, quoted=error, route=route)


def _dead_letters(
    part: RouteStatus | ConsumerStatus, about: str, route: str, *options: str
) -> Iterator[StatusFinding]:
    if dead := part.counts[State.DEAD]:
        cause = part.dead_cause
        because = f", {'the first ' if dead > 1 else ''}because {cause}" if cause else ""
        finding = _problem(ProblemCode.DEAD_LETTERS, about, f"{dead} dead{because}", route=route)
        yield replace(finding, quoted=cause, command=("dead", "list", *options))
    for key, message_id in part.parked:
        problem = f"key {printable(key)} is blocked by the dead letter {printable(message_id)}"
        separator = ["--"] if message_id.startswith("-") else []
        command = "dead", "replay", *options, *separator, shell.quote(message_id)
        finding = _problem(ProblemCode.DEAD_LETTERS, about, problem, *command, route=route)
        yield replace(finding, fix="fix its cause, and run", message_id=message_id)
    if part.parked and (more := part.blocked_keys - len(part.parked)) > 0:
        problem = f"{counted(more, 'more blocked key')}, {part.blocked_keys} in all"
        finding = _problem(ProblemCode.DEAD_LETTERS, about, problem, route=route)
        yield replace(finding, command=("held", "list", *options), is_about_keys=True)


def _pause_findings(part: RouteStatus | ConsumerStatus, *arguments: str) -> Iterator[StatusFinding]:
    """A pause degrades the status, so that it is not forgotten, but does not fail `doctor`."""
    if (pause := part.operator_pause) is not None:
        about, route = route_title(pause.route), pause.route
        # Its reason has the steps; a resume alone would repeat or reorder messages.
        command = () if pause.is_for_move else ("resume", *arguments)
        finding = _problem(
            ProblemCode.OPERATOR_PAUSED, about, paused_by(pause), *command, route=route
        )
        yield replace(finding, severity="warning")


def _still_subscribed(
    status: Status, broker: BrokerStatus, sources: Sources, outbox: str | None
) -> Iterator[StatusFinding]:
    """Find the processes that miss a pause and have no heartbeat, as in the mode `broker`."""
    for group in sorted({queue.group for queue in broker.queues or () if queue.consumers}):
        name = consumer_of_group(outbox, group)
        inbox = next((inbox for inbox in status.consumers if inbox.name == name), None)
        if inbox is not None and _workers_explain_subscribers(inbox, group, broker, sources):
            continue
        if (pause := _pause_of(group, status, outbox)) and status.at - pause.since > _PAUSE_DELAY:
            yield StatusFinding(
                code=ProblemCode.PAUSE_IGNORED,
                about=f"group {group}",
                problem="a process is still subscribed during an operator's pause",
                fix="unless its handler is still running, it is frozen, or cannot read "
                "this database or record its heartbeat there; see its log",
                consumer=name,
            )


def _workers_explain_subscribers(
    inbox: ConsumerStatus, group: str, broker: BrokerStatus, sources: Sources
) -> bool:
    """A paused worker stays subscribed if a return could bring its messages near a limit."""
    if not inbox.is_alive or sources.postroom.brokers[broker.name].name in _WITHOUT_DELIVERY_LIMIT:
        return False
    receiver = sources.receiver(broker.name, group)
    if receiver is not None and receiver.source.queue:
        return True  # one worker can count several times on an existing queue
    subscribers = max(queue.consumers or 0 for queue in broker.queues or () if queue.group == group)
    return subscribers <= max(1, sum(worker.is_alive for worker in inbox.workers))


def _stranded_messages(
    status: Status, broker: BrokerStatus, outbox: str | None
) -> Iterator[StatusFinding]:
    for queue in broker.queues or ():
        if queue.stranded and _has_no_consumer(queue, status, outbox):
            about, name = f"group {queue.group}", consumer_of_group(outbox, queue.group)
            yield _problem(ProblemCode.NO_WORKER, about, queue.stranded, consumer=name)


def _unread_topics(broker: BrokerStatus, sources: Sources) -> Iterator[StatusFinding]:
    """A consumer on Kafka continues without a missing topic, and pauses only if all are missing."""
    if sources.postroom.brokers[broker.name].name != "kafka":
        return
    for consumer in sources.consumers:
        listed = {queue.topic for queue in broker.queues or () if queue.group == consumer.group}
        unread = [topic for topic in consumer.topics if topic not in listed]
        if 0 < len(unread) < len(consumer.topics):
            problem = f"these topics are missing, or may not be read: {', '.join(unread)}"
            about, name = f"group {consumer.group}", consumer.name
            command = "doctor", CONSUMER_PATH
            yield _problem(ProblemCode.NO_SUBSCRIPTION, about, problem, *command, consumer=name)


def _pause_of(group: str, status: Status, outbox: str | None) -> Pause | None:
    name = consumer_of_group(outbox, group)
    return next((inbox.operator_pause for inbox in status.consumers if inbox.name == name), None)


def _is_due(part: RouteStatus | ConsumerStatus) -> bool:
    """Return whether it has a message that is not scheduled for later."""
    is_overdue = bool(part.counts[State.SCHEDULED]) and part.oldest_at is not None
    return is_overdue or any(part.counts[state] for state in UNSENT)


def _outbox_problems(
    status: Status, configured: Collection[str], limits: HealthOptions
) -> Iterator[StatusFinding]:
    for route in status.routes:
        about = f"route {route.name}"
        yield from _dead_letters(route, about, route.name, "--route", route.name)
        if route.operator_pause:
            yield from _pause_findings(route, "--route", route.name)
            continue
        effect = "messages wait"
        if route.blocked_keys and not route.parked:
            effect += f" and block {counted(route.blocked_keys, 'key')}"
        for error in route.errors:
            refused = _because(ProblemCode.MESSAGES_REFUSED, about, effect, error, route.name)
            yield replace(refused, fix=_FIX_CAUSE, command=("retry", "--route", route.name))
        if route.oldest_at and (age := status.at - route.oldest_at) > limits.max_age:
            problem = f"the oldest unsent message has waited for {span(age)}"
            yield _problem(ProblemCode.MESSAGE_TOO_OLD, about, problem, route=route.name)
    alive = [relay for relay in status.relays if relay.alive]
    unsent = {route.name: sum(route.counts[state] for state in PENDING) for route in status.routes}
    is_due = any(map(_is_due, status.routes))
    if any(unsent.values()) and not alive and (is_due or not limits.on_demand):
        problem = f"{sum(unsent.values())} unsent and no relay alive"
        finding = _problem(ProblemCode.NO_RELAY, "", problem, "relay")
        finding = replace(finding, routes=tuple(name for name in unsent if unsent[name]))
        yield finding if is_due else replace(finding, fix=f"{_ON_DEMAND}; otherwise run")
    elif status.relays and not alive:
        # A clean stop removes the heartbeat, so this relay was killed or lost the database.
        last = max(status.relays, key=lambda relay: relay.seen_at)
        silence = f"no heartbeat for {span(status.at - last.seen_at)} and no clean stop"
        problem = f"{silence}, and no other relay is alive"
        yield _problem(ProblemCode.NO_RELAY, f"relay {last.name}", problem, "relay")
    served = {name for relay in alive for name in relay.routes} if alive else configured
    yield from unserved_problems({name: unsent[name] for name in unsent if name not in served})
    for name in sorted({name for relay in alive for name in relay.paused_routes}):
        problem = "paused by an outage, because its broker cannot be reached or used"
        yield _problem(ProblemCode.ROUTE_PAUSED, f"route {name}", problem, route=name)


def _consumer_problems(
    inbox: ConsumerStatus, status: Status, sources: Sources, limits: HealthOptions
) -> Iterator[StatusFinding]:
    now = status.at
    about, route = f"consumer {inbox.name}", inbox_route(inbox.name)
    option = sources.consumer_option(inbox.name)
    yield from _pause_findings(inbox, inbox.name, *option)
    yield from _dead_letters(inbox, about, route, "--from", inbox.name, *option)
    stored = sum(inbox.counts[state] for state in PENDING)
    if stored and not inbox.has_worker and (_is_due(inbox) or not limits.on_demand):
        are = f"{counted(stored, 'message')} {'are' if stored > 1 else 'is'}"
        finding = _problem(
            ProblemCode.NO_WORKER, "", f"{are} stored for {about}, which is not running"
        )
        finding = replace(finding, fix="start its worker" if _is_due(inbox) else _ON_DEMAND)
        yield _if_moved(finding, inbox.name, status, sources)
    if not inbox.operator_pause:
        for error in inbox.errors:
            finding = _because(ProblemCode.HANDLER_FAILING, about, "messages wait", error, route)
            retry = "retry", "--from", inbox.name, *option
            fix = _if_frozen(inbox) + _FIX_CAUSE if error in inbox.lock_errors else _FIX_CAUSE
            finding = replace(finding, fix=fix, command=retry)
            if unhandled := inbox.unhandled_types.get(error):
                type_name = shell.quote(unhandled)
                discard = "discard", "--from", inbox.name, "--type", type_name, *option
                finding = replace(finding, fix=_unhandled_fix(inbox.name, sources), command=discard)
                finding = _if_moved(finding, inbox.name, status, sources, unhandled)
            yield finding
        if inbox.oldest_at and (age := now - inbox.oldest_at) > limits.max_queue_age:
            problem = f"the oldest stored message has waited for {span(age)}"
            yield _problem(ProblemCode.CONSUMER_BEHIND, about, problem)
    if inbox.paused:
        reason = inbox.pause_reason or "a dependency is unavailable (see its log)"
        paused = _because(ProblemCode.CONSUMER_PAUSED, about, "paused by an outage", reason)
        fix = "it resumes when that is repaired; if its own pool is exhausted, restart its workers"
        yield replace(paused, fix=fix)
    yield from hung_attempts(inbox, now, limits.max_queue_age, ("--from", inbox.name, *option))


def _if_frozen(inbox: ConsumerStatus) -> str:
    """Name the worker that has gone silent last, because a frozen process keeps its locks."""
    lost = [worker for worker in inbox.workers if worker.state == "lost"]
    if not lost:
        return ""
    worker = max(lost, key=lambda worker: worker.seen_at)
    return f"worker pid {worker.pid} on {worker.host} is silent: end it if it is frozen, or else "


def _if_moved(
    finding: StatusFinding, name: str, status: Status, sources: Sources, message_type: str = ""
) -> StatusFinding:
    """Name the command for a consumer whose handlers have moved, or that the code no longer has."""
    workers = [worker for inbox in status.consumers for worker in inbox.workers]
    application = sources.application
    is_declared = any(consumer.name == name for consumer in (*sources.consumers, *application))
    if is_declared and not message_type:
        return finding
    for takeover in takeovers(sources.records, workers, sources.consumers, application):
        types = [period.type for period in takeover.types]
        if takeover.old == name and (not message_type or covers(types, message_type)):
            fix = f"{takeover.new} has taken its handler over; stop both consumers' workers and run"
            return replace(finding, fix=fix, command=takeover.command)
    if message_type or not application:
        return finding
    fix = (
        f"the application has no {name}: unless another service runs it, import its module or roll "
        "the deploy back; after a rename, use `postroom move`; only if its messages are unwanted, "
        f"delete them with `postroom retire {shell.quote(name)}`"
    )
    return replace(finding, fix=fix, command=())


def _unhandled_fix(name: str, sources: Sources) -> str:
    """Say how to stop a type from arriving; a command for its stored messages follows."""
    brokers = sources.postroom.brokers
    is_bound = any(with_defaults(broker).keeps_unused_bindings for broker in brokers.values())
    order = ""
    for consumer in sources.consumers:
        if consumer.name == name:
            if consumer.source != Source() and not consumer.key_from:
                order = "if it has no key, later messages pass it until you pause the consumer; "
            can_prune = with_defaults(brokers.get(consumer.broker or "")).keeps_unused_bindings
            is_bound = can_prune and consumer.source.queue is None
    stop = 'set errors={UnknownType: "ignore"}, or'
    if is_bound:
        stop = (
            f"remove its binding with `postroom topology {CONSUMER_PATH} --prune` or, on a shared "
            'topic, set errors={UnknownType: "ignore"}; then'
        )
    moved = f"if that has moved to another consumer, run `postroom move {shell.quote(name)} NEW`"
    unwanted = f"if the type is unwanted, {stop} delete its stored messages"
    return f"{order}deploy its handler; {moved}; {unwanted}"


def _queue_problems(
    status: Status, broker: BrokerStatus, sources: Sources, limits: HealthOptions
) -> Iterator[StatusFinding]:
    if broker.queues is None:
        return
    outbox, driver = sources.postroom.name, sources.postroom.brokers[broker.name]
    for group in sorted({queue.group for queue in broker.queues if queue.dead}):
        dead = sum(queue.dead for queue in broker.queues if queue.group == group)
        name, letters = consumer_of_group(outbox, group), counted(dead, "dead letter")
        command = "dead", "list", "--from", name
        finding = _problem(
            ProblemCode.DEAD_LETTERS, f"group {group}", letters, *command, route=inbox_route(name)
        )
        fix = f"read and then delete them with the tools of {driver.name}"
        yield (
            finding if isinstance(driver, HasDeadLetters) else replace(finding, command=(), fix=fix)
        )
    groups = [consumer.group for consumer in sources.consumers if consumer.broker == broker.name]
    for missing in missing_queues(driver, broker.queues, groups):
        yield with_code(ProblemCode.NO_SUBSCRIPTION, missing)
    yield from _still_subscribed(status, broker, sources, outbox)
    stopped = _stopped_consumers(status)
    for queue in broker.queues:
        if _pause_of(queue.group, status, outbox):
            continue
        about, ready = f"group {queue.group}", counted(queue.ready, "message")
        unconsumed = " and no consumer is alive" if _has_no_consumer(queue, status, outbox) else ""
        of_topic = f" of {queue.topic}" if queue.topic != ALL_TOPICS else ""
        name = consumer_of_group(outbox, queue.group)
        since = queue_waiting_since(queue, status, outbox)
        if not queue.group:
            problem = f"{ready} and no subscriber"
            finding = _problem(ProblemCode.NO_SUBSCRIPTION, f"topic {queue.topic}", problem)
            yield replace(finding, fix="start its consumer")
        elif queue.ready and unconsumed and not (limits.on_demand and queue.oldest_at):
            finding = _problem(ProblemCode.NO_WORKER, about, f"{ready}{unconsumed}", consumer=name)
            finding = replace(finding, fix="run it", command=("consume", CONSUMER_PATH))
            yield _if_moved(finding, name, status, sources) if name in stopped else finding
        elif since and (age := status.at - since) > limits.max_queue_age:
            problem = f"the oldest message{of_topic} has waited for {span(age)}{unconsumed}"
            finding = _problem(ProblemCode.CONSUMER_BEHIND, about, problem, consumer=name)
            yield _if_moved(finding, name, status, sources) if name in stopped else finding
        elif queue in broker.stalled:
            idle = f"its consumer has committed nothing in the last {span(limits.max_queue_age)}"
            problem = f"a backlog of {ready}{of_topic} is not moving, and {idle}"
            yield _problem(ProblemCode.CONSUMER_BEHIND, about, problem, consumer=name)


def worker_notices(
    status: Status, consumers: Sequence[Consumer], limits: HealthOptions
) -> Iterator[Notice]:
    """Warn before any work is late. It is no problem, because cron may start the workers."""
    served = {inbox.name for inbox in status.consumers if inbox.has_worker}
    unreadable = {name for name, error in status.consumer_databases.items() if error}
    silent = {inbox.name for inbox in status.consumers if inbox.silent_since}
    # The last heartbeat of a consumer that was removed from the code stays for good.
    killed = silent & {consumer.name for consumer in consumers}
    periodic = {record.consumer for record in status.schedules if record.next_tick}
    periodic |= {consumer.name for consumer in consumers if periodic_tasks(consumer)}
    expected = killed if limits.on_demand else periodic | killed
    for name in sorted(expected - served - unreadable):
        reason = _NO_HEARTBEAT if name in killed else f"it has periodic tasks; {_ON_DEMAND}"
        message = f"consumer {name} has no worker, and {reason}"
        yield StatusNotice(code=ProblemCode.NO_WORKER, message=message, consumer=name)
    for inbox in status.consumers:
        if {worker.is_standing_by for worker in inbox.workers if worker.is_alive} == {True}:
            message = (
                f"consumer {inbox.name} receives nothing, because another program is reading its "
                "queue; its workers take over when that one stops"
            )
            yield StatusNotice(code=ProblemCode.NO_WORKER, message=message, consumer=inbox.name)
        if count := sum(len(worker.awaiting_turn) for worker in inbox.workers if worker.is_alive):
            waiting = f"consumer {inbox.name}: {counted(count, 'message')} cannot start"
            yield Notice(code="awaiting_turn", message=f"{waiting}, because {AWAITS_TURN}")
    running = [consumer for consumer in consumers if consumer.name in served]
    yield from unrecorded_schedules(status, running)
    yield from shared_schedule_notices(status)


def unjudged_notices(status: Status, outbox: str | None) -> Iterator[Notice]:
    """Name the backlogs to which no rule applies, because they have neither an age nor an inbox."""
    known = {inbox.name for inbox in status.consumers} | status.consumer_databases.keys()
    undated = {
        queue.group
        for broker in status.brokers
        for queue in broker.queues or ()
        if queue.group and queue.ready and queue.oldest_at is None and queue.consumers != 0
    }
    for group in sorted(undated):
        if consumer_of_group(outbox, group) not in known:
            message = (
                f"group {group}: whether its backlog moves is unknown without its inbox; name the "
                "consumer, as in `postroom status MODULE:CONSUMER`"
            )
            yield Notice(code="inbox_not_found", message=message, level="note")


def replication_notices(postroom: Postroom, status: ReplicationStatus | None) -> Iterator[Notice]:
    """Say what `sent` means for the external routes, and warn of a slot that is far behind."""
    if status is None:
        return
    names = ", ".join(route.name for route in postroom.routes.external)
    text = f"messages of external routes ({names}) count as sent from their put"
    if not names:
        text = "no route is external, but the publication of `postroom debezium` exists"
    if status.lag_bytes is not None:
        text += f"; the connector is {status.lag_bytes:,} bytes of write-ahead log behind"
    yield Notice(code="external_routes", message=text, level="note")
    if (finding := replication(status)) and finding.severity == "warning":
        yield StatusNotice(code=ProblemCode.REPLICATION_LAG, message=finding.sentence())


def broker_notices(
    postroom: Postroom, brokers: Sequence[BrokerStatus], *, passive: bool
) -> Iterator[Notice]:
    """Say why a usable broker shows no queues."""
    for broker in brokers:
        driver = postroom.brokers[broker.name]
        if passive and not can_ping(driver) and not isinstance(driver, HasDeadLetters):
            text = f"{broker_title(broker.name)} was not tested, because its ping may write"
            yield Notice(code="broker_not_tested", message=text)
        if broker.error or (broker.queues and not broker.unlisted):
            continue
        if broker.unlisted:
            why = f"its backlog and dead letters are not listed: {broker.unlisted}"
        elif not isinstance(driver, HasBacklog):
            why = f"the backlog in {driver.name} is not listed; use its own tools"
        elif not isinstance(driver, HasDeadLetters):
            why = (
                f"the backlog in {driver.name} is not listed; name the consumers, as in "
                "`postroom status MODULE:CONSUMER`"
            )
        elif driver.name == "amqp":
            why = (
                f"{driver.name} cannot list its groups, and no known consumer has a queue: name "
                "the consumers, as in `postroom status MODULE:CONSUMER`, or add ?groups=NAME,... "
                "to its URL"
            )
        else:
            continue
        message = f"{broker_title(broker.name)}: {why}"
        yield Notice(code="broker_not_listed", message=message, level="note")
