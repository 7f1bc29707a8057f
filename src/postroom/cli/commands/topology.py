"""The `topology` command: show, create or prune what must exist in the brokers.

A resource is `found`, `missing` or `created`, and a binding that no handler needs is `unused` or
`removed`. The state is `unknown` if the broker cannot tell or does not answer within five seconds;
the plan is then still printed, with exit code 0. RabbitMQ's retry delays are only counted, except
in JSON.

The destinations of routes are checked for up to 20 seconds. The command knows the types and topics
of the routes, of the loaded `@message` classes, and of a sample of the unsent rows. A service
without consumers gets no resources of Postroom's if each of its routes has an `exchange`, `queue`
or `stream`.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Annotated

import typer

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.broker import HasTopology, Move, TopologyPart, UsesExisting
from postroom.checks.routes import RouteCheck
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import add_working_directory
from postroom.cli.outboxes import Results, discovery_failures
from postroom.cli.output import echo, eprint, print_json, print_table
from postroom.cli.runtime import (
    Json,
    chosen_settings,
    consumers_by_argument,
    covers_all,
    examples,
    global_options,
    run,
)
from postroom.cli.topology_checks import (
    adopt_group,
    outbox_rows,
    record_bindings,
    require_no_retries,
    require_pause_after_loss,
    require_stopped,
    stored_topics,
    warn_of_takeovers,
)
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.drivers import broker_of, store_of
from postroom.errors import PostroomError, SettingsError
from postroom.operations.members import AnyApp, AnyConsumer, outboxes_of
from postroom.operations.notices import broker_title, counted
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.policies.route import DEFAULT_BROKER, Routes, introduce_route
from postroom.settings import Settings, require_broker

app = typer.Typer()

_NO_CONSUMER = (
    "note: no consumer of the {} was named, so no queue was checked or created: "
    "run `postroom topology MODULE:CONSUMER --apply` in each service that has a consumer"
)
_INSPECTION_SECONDS = 5.0
_ROUTE_INSPECTION_SECONDS = 20.0
Groups = Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class _BrokerTopology:
    """A broker, and the topology that these groups need in it."""

    name: str
    url: str
    broker: HasTopology
    groups: Groups
    parts: Sequence[TopologyPart]
    has_route_parts: bool = False
    """Whether a route needs parts that the groups do not, because those read existing queues."""
    has_only_destinations: bool = False
    """Whether there is no group, and all routes publish to what others own."""
    stored_topics: frozenset[str] = frozenset()
    unused: Sequence[TopologyPart] = ()
    error: str | None = None
    """Why the broker could not be inspected."""


@app.command(
    epilog=examples(
        "postroom topology shop.billing:consumer shop.shipping:consumer",
        "postroom topology --group billing=shop.order-placed,shop.order-paid --apply",
        "postroom topology shop.billing:consumer --prune",
        "postroom topology shop.billing:consumer --json",
    )
)
def topology(
    context: typer.Context,
    *,
    paths: Annotated[
        list[str] | None,
        typer.Argument(metavar="MODULE:CONSUMER", help="The consumers that need queues."),
    ] = None,
    group: Annotated[
        list[str] | None,
        typer.Option(
            "--group",
            metavar="NAME=TOPIC,...",
            help="A group whose consumer cannot be imported here; repeatable.",
        ),
    ] = None,
    broker: Annotated[
        str, typer.Option("--broker", metavar="NAME", help="The broker of the --group groups.")
    ] = DEFAULT_BROKER,
    apply: Annotated[
        bool,
        typer.Option(
            "--apply", help="Create missing resources, and move groups to the URL's partitions."
        ),
    ] = False,
    prune: Annotated[
        bool,
        typer.Option("--prune", help="Apply, and remove the bindings that no handler needs."),
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Apply although messages could be lost or reordered.")
    ] = False,
    adopt: Annotated[
        str | None,
        typer.Option(
            "--adopt", metavar="NAME", help="Only record that this consumer's group is its own."
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Show or create broker resources: exchanges, queues, bindings, streams and consumers.

    A consumer adds missing topics to its existing group, and creates its Kafka dead-letter topic,
    if it is permitted to. Nothing else is created automatically, unless the broker's URL has
    declare=true. The destinations of routes are checked, and never changed.
    """
    settings = global_options(context).settings()
    require_broker(broker, settings.by_broker, "--broker names")
    named = consumers_by_argument(context, paths)
    if adopt is not None:
        run(_adopt(context, adopt, [consumer for _, consumer in named]))
        return
    per_tenant = any(isinstance(one, TenantConsumer) for _, one in named)
    chosen = global_options(context).outbox is not None
    tenants = run(_tenants(context)) if per_tenant or chosen else Results[None]()
    runs = [(path, one) for path, given in named for one in _for_each(given, tenants.done)]
    wanted = _groups(settings, runs, group or (), broker)
    topologies = _topologies(settings, wanted, runs, global_options(context).app)
    apply = apply or prune

    async def inspect_and_apply() -> tuple[list[_BrokerTopology], list[Move]]:
        consumers = [consumer for _, consumer in runs]
        application = global_options(context).app
        if not per_tenant:
            own = application.consumers if isinstance(application, Postroom) else ()
            await warn_of_takeovers(consumers, own)
        inspected = [
            await _inspect(settings, needed, consumers, required=prune) for needed in topologies
        ]
        applied = [
            (given.within(Routes(settings.routes)), needed)
            for needed, (_, given) in product(inspected, named)
            if apply and isinstance(given, Consumer) and given.broker == needed.name
        ]
        for consumer, needed in applied:
            if not force and any(part.state == "missing" for part in needed.parts):
                await require_pause_after_loss(consumer, needed.broker)
        moves = await _apply(settings, inspected, force=force, prune=prune) if apply else []
        for consumer, needed in applied:
            await record_bindings(consumer, needed.broker)
        if any(isinstance(needed.broker, UsesExisting) for needed in inspected):
            check = await _route_check(context, consumers, tenants.done)
            inspected = [await _inspect_routes(needed, check) for needed in inspected]
        return inspected, moves

    topologies, moves = run(inspect_and_apply())
    show = _print_json if as_json else _print_tables
    show(topologies, applied=apply, pruned=prune)
    if settings.broker_is_implicit and not topologies:
        eprint("note: no broker is configured; if your code names one, pass --app MODULE:NAME")
    for move in moves:
        eprint(f"moved {move}")
    tenants.exit_if_failed()


async def _adopt(context: typer.Context, name: str, consumers: Sequence[AnyConsumer]) -> None:
    application = global_options(context).app
    stores = [one.store for one in consumers if isinstance(one, Consumer) and one.name == name]
    stores += [application.store] if isinstance(application, Postroom) else []
    await adopt_group(stores[0] if stores else store_of(await chosen_settings(context)), name)
    eprint(f"consumer {name} takes its group at its next start")


async def create_topology(host: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
    """Do what `topology --apply` does, on brokers that are open."""
    settings = host.settings
    tenants = [name for name in outboxes_of(host) if name]
    runs = [(given.name, own) for given in consumers for own in _for_each(given, tenants)]
    for needed in _topologies(settings, _groups(settings, runs, (), DEFAULT_BROKER), runs, host):
        for move in await _apply_open(settings, needed, force=False):
            eprint(f"moved {move}")
        if not needed.has_only_destinations:
            eprint(f"{needed.url}: all resources exist")


async def _tenants(context: typer.Context) -> Results[None]:
    """List the outboxes that the command covers, without connecting to anything."""
    if not covers_all(context):
        if (name := (await chosen_settings(context)).outbox_name) is None:
            fix = "list the tenants under [outboxes], or set discovery.callback"
            raise InvalidUsage("a TenantConsumer needs named outboxes", fix=fix)
        return Results({name: None})
    add_working_directory()
    outboxes = Outboxes(global_options(context).settings(), observers=())
    await outboxes.refresh()
    return Results(dict.fromkeys(sorted(outboxes)), others=discovery_failures(outboxes))


def _for_each(consumer: AnyConsumer, tenants: Iterable[str]) -> list[Consumer]:
    if isinstance(consumer, Consumer):
        return [consumer]
    return [consumer.template(tenant) for tenant in tenants]


def _topologies(
    settings: Settings,
    wanted: Mapping[str, Groups],
    consumers: Sequence[tuple[str, Consumer]],
    application: AnyApp | None,
) -> Sequence[_BrokerTopology]:
    """Return the brokers that need a topology, each with its parts."""
    topologies = []
    for name, url in settings.by_broker.items():
        broker = broker_of(settings, name) if application is None else application.brokers[name]
        for _, consumer in consumers:
            if consumer.broker == name:
                introduce_consumer(consumer.within(Routes(settings.routes)), broker)
        routes = [route for route in settings.routes if route.broker == name and route.uses_broker]
        for route in routes:
            introduce_route(route, broker)
        if not isinstance(broker, HasTopology):
            continue
        has_own_route = any(not route.destination for route in routes)
        groups = wanted.get(name, {})
        if routes and not has_own_route and not groups:
            topologies.append(
                _BrokerTopology(name, redacted(url), broker, {}, (), has_only_destinations=True)
            )
        else:
            try:
                parts = broker.topology(groups)
            except ValueError as error:
                raise InvalidUsage(str(error)) from error
            route_parts = _besides(broker.topology({}), parts) if has_own_route else []
            parts = [*route_parts, *parts]
            topologies.append(
                _BrokerTopology(name, redacted(url), broker, groups, parts, bool(route_parts))
            )
    return topologies


def _besides(parts: Sequence[TopologyPart], listed: Sequence[TopologyPart]) -> list[TopologyPart]:
    names = {(part.kind, part.name) for part in listed}
    return [part for part in parts if (part.kind, part.name) not in names]


async def _inspect(
    settings: Settings, needed: _BrokerTopology, consumers: Sequence[Consumer], *, required: bool
) -> _BrokerTopology:
    """Add what exists. Unless that is `required`, a broker that fails only leaves it unknown."""
    broker = needed.broker
    if needed.has_only_destinations:
        return needed
    topics = frozenset[str]()
    if broker.keeps_unused_bindings:
        topics = await stored_topics(settings, needed.groups, consumers)
    try:
        async with asyncio.timeout(None if required else _INSPECTION_SECONDS):
            await broker.open()
            parts = await broker.inspect_topology(needed.groups, other_topics=topics)
            if needed.has_route_parts:
                parts = [*_besides(await broker.inspect_topology({}), parts), *parts]
    except (PostroomError, TimeoutError) as error:
        if required:
            raise
        if isinstance(error, PostroomError):
            return replace(needed, error=error.reason)
        return replace(needed, error=f"it did not answer in {_INSPECTION_SECONDS:g} s")
    finally:
        await broker.close()
    return replace(
        needed,
        parts=[part for part in parts if part.state != "unused"],
        unused=[part for part in parts if part.state == "unused"],
        stored_topics=topics,
    )


async def _route_check(
    context: typer.Context, consumers: Sequence[Consumer], tenants: Iterable[str]
) -> RouteCheck:
    options = global_options(context)
    if covers_all(context):  # there may be thousands of databases
        routes = Routes(options.settings().routes)
        return RouteCheck(routes=routes, rows=(), consumers=consumers, outboxes=list(tenants))
    settings = await chosen_settings(context)
    store = options.app.store if isinstance(options.app, Postroom) else None
    return RouteCheck(
        routes=Routes(settings.routes),
        rows=await outbox_rows(settings, store),
        consumers=consumers,
        outboxes=[settings.outbox_name] if settings.outbox_name else [],
    )


async def _inspect_routes(needed: _BrokerTopology, check: RouteCheck) -> _BrokerTopology:
    """Add what the routes publish to; a part that is already listed only gets their warnings."""
    if needed.error:
        return needed
    parts = list(needed.parts)
    positions = {(part.kind, part.name): index for index, part in enumerate(parts)}
    reason = None
    try:
        async with asyncio.timeout(_ROUTE_INSPECTION_SECONDS):
            await needed.broker.open()
            async for route_part in check.parts(needed.name, needed.broker):
                part = route_part.part
                index = positions.setdefault((part.kind, part.name), len(parts))
                if index == len(parts):
                    parts.append(part)
                elif part.warning not in parts[index].warning:
                    warning = ". ".join(filter(None, (parts[index].warning, part.warning)))
                    parts[index] = replace(parts[index], warning=warning)
    except PostroomError as error:
        reason = error.reason
    except TimeoutError:
        reason = f"checking its routes took more than {_ROUTE_INSPECTION_SECONDS:g} s"
    finally:
        await needed.broker.close()
    return replace(needed, parts=parts, error=reason)


async def _apply(
    settings: Settings, topologies: Sequence[_BrokerTopology], *, force: bool, prune: bool
) -> list[Move]:
    """Apply the topologies; return the moves that this made."""
    for needed in topologies:
        if not force:
            await require_no_retries(settings, needed.name, needed.broker, needed.groups)
    made: list[Move] = []
    for needed in topologies:
        broker = needed.broker
        await broker.open()
        try:
            made += await _apply_open(settings, needed, force=force)
            if prune and needed.unused:
                await broker.remove_unused(needed.groups, other_topics=needed.stored_topics)
        finally:
            await broker.close()
    return made


async def _apply_open(
    settings: Settings, needed: _BrokerTopology, *, force: bool
) -> Sequence[Move]:
    broker = needed.broker
    if needed.has_only_destinations:
        return ()
    moves = await broker.moves(needed.groups)
    if moves and not force:
        await require_stopped(settings, needed.name, broker, moves)
    try:
        await broker.apply_topology(needed.groups)
        if needed.has_route_parts:
            await broker.apply_topology({})
    except SettingsError as error:
        if not moves:
            raise
        raise InvalidUsage(error.reason) from error  # it names its own fix
    return moves


def _groups(
    settings: Settings, consumers: Sequence[tuple[str, Consumer]], given: Sequence[str], broker: str
) -> Mapping[str, Groups]:
    """Return the groups by broker, each with its topics."""
    found: dict[str, dict[str, tuple[str, ...]]] = {}

    def add(broker_name: str, name: str, topics: Sequence[str]) -> None:
        groups = found.setdefault(broker_name, {})
        groups[name] = tuple(dict.fromkeys([*groups.get(name, ()), *topics]))

    for path, named in consumers:
        consumer = named.within(Routes(settings.routes))
        if consumer.broker is None:
            continue
        require_broker(consumer.broker, settings.by_broker, f"{path} consumes from")
        add(consumer.broker, consumer.group, consumer.topics)
    for text in given:
        name, _, topics = text.partition("=")
        wanted = tuple(filter(None, topics.split(",")))
        if not name or not wanted:
            raise InvalidUsage(
                f"{text!r} is not NAME=TOPIC,...",
                fix="for example --group billing=shop.order-placed,shop.order-paid",
            )
        add(broker, name, wanted)
    return found


def _state(needed: _BrokerTopology, part: TopologyPart, *, applied: bool, pruned: bool) -> str:
    """Return the state of a part after this run."""
    if part.state == "missing" and applied and not part.foreign:
        return "created"
    if part.state == "unused" and pruned and needed.broker.keeps_unused_bindings:
        return "removed"
    return part.state


def _print_json(topologies: Sequence[_BrokerTopology], *, applied: bool, pruned: bool) -> None:
    def described(needed: _BrokerTopology, part: TopologyPart) -> dict[str, object]:
        return {
            "broker": needed.name,
            "kind": part.kind,
            "name": part.name,
            "detail": part.detail,
            "foreign": part.foreign,
            "state": _state(needed, part, applied=applied, pruned=pruned),
            "warning": part.warning,
        }

    print_json(
        {
            "brokers": {needed.name: needed.url for needed in topologies},
            "applied": applied,
            "parts": [described(needed, part) for needed in topologies for part in needed.parts],
            "unused": [described(needed, part) for needed in topologies for part in needed.unused],
            "not_inspected": {needed.name: needed.error for needed in topologies if needed.error},
        }
    )


def _print_tables(topologies: Sequence[_BrokerTopology], *, applied: bool, pruned: bool) -> None:
    if not topologies:
        echo("this broker needs no topology; `postroom init` prepares it")
    for needed in topologies:
        rows = []
        # RabbitMQ's common parts are its retry delays, which would fill most of the table.
        is_rabbitmq = needed.broker.name == "amqp"
        counted_only = [part for part in needed.parts if part.common and is_rabbitmq]
        for part in (*needed.parts, *needed.unused):
            if part not in counted_only:
                state = _state(needed, part, applied=applied, pruned=pruned)
                owner = ", foreign" if part.foreign else ""
                rows.append((part.kind, part.name, state + owner, part.detail))
        print_table(("kind", "name", "state", "settings"), rows)
        if counted_only:
            echo(f"and {len(counted_only)} resources for retry delays, which --json lists")
        echo("")
        echo(f"{needed.url}: {'; '.join(_summary(needed, applied=applied, pruned=pruned))}")
        title = broker_title(needed.name)
        if needed.error:
            eprint(f"warning: the {title} was not inspected: {needed.error}", "yellow")
        for part in needed.parts:
            if part.warning:
                eprint(f"warning: {part.kind} {part.name}: {part.warning}", "yellow")
        if not needed.groups and not _are_all_foreign(needed):
            eprint(_NO_CONSUMER.format(title), "yellow")


def _are_all_foreign(needed: _BrokerTopology) -> bool:
    return needed.has_only_destinations or {part.foreign for part in needed.parts} == {True}


def _summary(needed: _BrokerTopology, *, applied: bool, pruned: bool) -> Iterable[str]:
    if not applied:
        yield "nothing was changed"
    absent = [part.name for part in needed.parts if part.foreign and part.state == "missing"]
    if absent:
        yield f"these must exist, and --apply does not create them: {', '.join(absent)}"
    elif needed.has_only_destinations and {part.state for part in needed.parts} != {"found"}:
        yield "not all destinations of the routes could be checked"
    elif applied or all(part.state == "found" for part in needed.parts):
        yield "all resources exist"
    if not applied and any(part.state != "found" and not part.foreign for part in needed.parts):
        yield "--apply creates what is missing"
    if needed.broker.keeps_unused_bindings and (pruned or needed.unused):
        bindings = counted(len(needed.unused), "unused binding")
        yield f"removed {bindings}" if pruned else f"--prune removes {bindings}"
