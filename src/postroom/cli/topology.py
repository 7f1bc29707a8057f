"""The `topology` command: show or create what must exist in the brokers."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer

from postroom._redact import redacted
from postroom.broker import Broker, Builder, TopologyPart
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.loader import consumer_at
from postroom.cli.output import document, say, show, table
from postroom.cli.queues import title_of
from postroom.cli.runtime import Json, common, examples, run
from postroom.drivers import broker_of
from postroom.route import DEFAULT_BROKER, Routes
from postroom.settings import Settings, require_broker

app = typer.Typer()

_NOBODY = (
    "note: no consumer of the {} was named, so nothing here takes messages: "
    "`postroom topology MODULE:CONSUMER --apply` makes its queue"
)
Groups = Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class _Site:
    """A broker, and the topology that these groups need in it."""

    name: str
    address: str
    broker: Broker
    groups: Groups
    parts: Sequence[TopologyPart]


@app.command(
    epilog=examples(
        "postroom topology shop.billing:consumer shop.shipping:consumer",
        "postroom topology --group billing=shop.order-placed,shop.order-paid --apply",
        "postroom topology shop.billing:consumer --json",
    )
)
def topology(
    context: typer.Context,
    *,
    consumers: Annotated[
        list[str] | None,
        typer.Argument(metavar="[MODULE:CONSUMER]...", help="Consumers whose queues are wanted."),
    ] = None,
    group: Annotated[
        list[str] | None,
        typer.Option(
            "--group",
            metavar="NAME=TOPIC,...",
            help="A group whose consumer cannot be imported here; may be given several times.",
        ),
    ] = None,
    broker: Annotated[
        str, typer.Option("--broker", metavar="NAME", help="Where the groups of --group are.")
    ] = DEFAULT_BROKER,
    apply: Annotated[
        bool, typer.Option("--apply", help="Make what is missing; change nothing that is there.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Show what has to exist in the brokers: exchanges, queues, bindings, streams, consumers.

    A consumer adds missing topics to its existing group if it is permitted to. Nothing else is
    created automatically, unless the broker's URL has declare=true.
    """
    settings = common(context).settings()
    require_broker(broker, settings.by_broker, "--broker names")
    sites = _sites(settings, _groups(settings, consumers or (), group or (), broker))
    if apply:
        run(_made(sites))
    _tell(sites, applied=apply, as_json=as_json)


def _sites(settings: Settings, wanted: Mapping[str, Groups]) -> Sequence[_Site]:
    """Return the brokers that need a topology, each with its parts."""
    sites = []
    for name, address in settings.by_broker.items():
        broker = broker_of(settings, name)
        if isinstance(broker, Builder):
            groups = wanted.get(name, {})
            try:
                parts = broker.topology(groups)
            except ValueError as error:
                raise CommandFailed(Exit.USAGE, str(error)) from error
            sites.append(_Site(name, redacted(address), broker, groups, parts))
    return sites


async def _made(sites: Sequence[_Site]) -> None:
    for site in sites:
        await site.broker.open()
        try:
            if isinstance(site.broker, Builder):
                await site.broker.apply_topology(site.groups)
        finally:
            await site.broker.close()


def _groups(
    settings: Settings, paths: Sequence[str], given: Sequence[str], broker: str
) -> Mapping[str, Groups]:
    """Return the groups by broker, each with its topics."""
    found: dict[str, dict[str, tuple[str, ...]]] = {}

    def add(place: str, name: str, topics: Sequence[str]) -> None:
        groups = found.setdefault(place, {})
        groups[name] = tuple(dict.fromkeys([*groups.get(name, ()), *topics]))

    for path in paths:
        consumer = consumer_at(path).within(Routes(settings.routes))
        if consumer.broker is None:
            continue
        require_broker(consumer.broker, settings.by_broker, f"{path} consumes from")
        add(consumer.broker, consumer.name, consumer.topics)
    for text in given:
        name, _, topics = text.partition("=")
        wanted = tuple(filter(None, topics.split(",")))
        if not name or not wanted:
            raise CommandFailed(
                Exit.USAGE,
                f"{text!r} is not NAME=TOPIC,...",
                cure="for example --group billing=shop.order-placed,shop.order-paid",
            )
        add(broker, name, wanted)
    return found


def _tell(sites: Sequence[_Site], *, applied: bool, as_json: bool) -> None:
    if as_json:
        listed = [
            {"broker": site.name, "kind": one.kind, "name": one.name, "detail": one.detail}
            for site in sites
            for one in site.parts
        ]
        addresses = {site.name: site.address for site in sites}
        document({"brokers": addresses, "applied": applied, "parts": listed})
        return
    if not sites:
        show("nothing has to be made beforehand in this broker; `postroom init` gets it ready")
    for site in sites:
        own = [one for one in site.parts if not one.common]
        table(("kind", "name", "how"), [(one.kind, one.name, one.detail) for one in own])
        if common := len(site.parts) - len(own):
            show(f"and {common} parts for the delays of retries, which --json lists")
        show("")
        end = "all of it is there" if applied else "nothing was changed; --apply makes it"
        show(f"{site.address}: {end}")
        if not site.groups:
            say(_NOBODY.format(title_of(site.name)), "yellow")
