"""The `doctor` command: check the stores and brokers for latent problems."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

import typer

from postroom import doctor as doctors
from postroom._redact import redacted
from postroom.app import Postroom
from postroom.cli.exit_codes import cure_of
from postroom.cli.loader import Consumers, consumers_at
from postroom.cli.output import document, show
from postroom.cli.overview import overview
from postroom.cli.runtime import Json, common, examples, fail_if, opened, run
from postroom.consumer import Consumer
from postroom.doctor import SETTLED, Finding
from postroom.drivers import MEMORY
from postroom.errors import PostroomError, StoreUnavailable
from postroom.route import DEFAULT_BROKER
from postroom.settings import PREFIX
from postroom.store import Store

app = typer.Typer()

_LOOK = "`postroom status` has the numbers, `postroom --help` the commands that change them"
_MEND = "mend that, or correct the address (POSTROOM_STORE) if another database is meant"


@app.command(
    epilog=examples(
        "postroom doctor",
        "postroom doctor shop.billing:consumer shop.shipping:consumer",
        "postroom doctor --json | jq .findings",
    )
)
def doctor(
    context: typer.Context,
    paths: Consumers = None,
    *,
    as_json: Json = False,
) -> None:
    """Ask the database and the brokers, and check what nobody notices until it is too late.

    What `status` counts as a problem is one here too.
    Each problem comes with its cure; exit code 1 if there is one. Changes no data; a consumer
    that is named begins one transaction, which shows its database.
    """
    asked, found = run(_examined(context, consumers_at(paths)))
    if as_json:
        findings = [{"about": one.about, "problem": one.problem, "cure": one.cure} for one in found]
        document({"asked": asked, "findings": findings})
    else:
        for name in asked:
            show(f"asked {name}")
        for one in found:
            show(f"! {one.about}: {redacted(one.problem)}", "yellow")
            show(f"  -> {redacted(one.cure)}")
        if not found:
            show("nothing to worry about", "green")
    fail_if(found)


async def _examined(
    context: typer.Context, consumers: Sequence[Consumer]
) -> tuple[list[str], list[Finding]]:
    """Return the names of the checked stores and brokers, and the findings."""
    settings = common(context).settings()
    name = f"store {redacted(settings.store)}"
    asked: list[str] = []
    found: list[Finding] = []
    try:
        async with opened(context) as postroom:
            stores = {name: postroom.store}
            ready = await _prepared(postroom, consumers, stores, asked, found)
            found += [one async for one in _findings(postroom, ready, stores, asked)]
            found += await _of_status(postroom, ready.reached, found)
    except StoreUnavailable as error:
        # Only opening the store raises this. Check the rest with an empty in-memory store.
        asked.append(name)
        found.append(_away(name, error))
        async with Postroom(replace(settings, store=f"{MEMORY}:"), observers=()) as postroom:
            stores = {}
            ready = await _prepared(postroom, consumers, stores, asked, found)
            found += [one async for one in _findings(postroom, ready, stores, asked)]
    # A consumer's store may be the configured one opened again, so drop duplicate findings.
    return asked, list(dict.fromkeys(found))


@dataclass(frozen=True, slots=True)
class _Ready:
    """The consumers, as they would run."""

    every: Sequence[Consumer]
    reached: Sequence[Consumer]
    """The consumers whose store is reachable."""


async def _prepared(
    postroom: Postroom,
    consumers: Sequence[Consumer],
    stores: dict[str, Store],
    asked: list[str],
    found: list[Finding],
) -> _Ready:
    """Prepare the consumers, add their stores to `stores`, and report the unreachable ones."""
    every, reached = [], []
    for consumer in consumers:
        name = f"store of {consumer.name}"
        try:
            reached.append(await postroom.prepare(consumer))
        except StoreUnavailable as error:
            asked.append(name)
            found.append(_away(name, error))
            every.append(consumer.within(postroom.routes, postroom.observers))
        else:
            every.append(reached[-1])
            if isinstance(consumer.store, Store) and consumer.store is not postroom.store:
                stores[name] = consumer.store
    return _Ready(every, reached)


def _away(name: str, error: StoreUnavailable) -> Finding:
    return Finding(about=name, problem=error.reason, cure=_MEND)


async def _findings(
    postroom: Postroom, ready: _Ready, stores: Mapping[str, Store], asked: list[str]
) -> AsyncIterator[Finding]:
    """Yield the findings; an unreachable server does not stop the other checks."""
    postroom.know(consumer.name for consumer in ready.every)
    for name, store in stores.items():
        async for one in _asked(name, _of_store(postroom, store), asked):
            yield one
    for consumer in ready.reached:
        if (found := await doctors.apart(consumer)) is not None:
            yield found
    if (found := postroom.implicit_broker()) is not None:
        yield found
    for name in postroom.brokers:
        variable = f"{PREFIX}BROKER" + ("" if name == DEFAULT_BROKER else f"S__{name.upper()}")
        findings = _of_broker(postroom, name, [one for one in ready.every if one.broker == name])
        async for one in _asked(f"broker {name}", findings, asked, broker=variable):
            yield one


async def _of_status(
    postroom: Postroom, prepared: Sequence[Consumer], said: Collection[Finding]
) -> list[Finding]:
    """Return the problems that `status` reports, except those already in `said`."""
    try:
        problems = (await overview(postroom, prepared)).problems()
    except PostroomError as error:
        if prepared:
            # A consumer's database may be down while the configured one is up.
            return await _of_status(postroom, (), said)
        problems = [error.reason]
    return [
        Finding(about="status", problem=problem, cure=_LOOK)
        for problem in problems
        if not any(one.problem and one.problem in problem for one in said)
    ]


async def _asked(
    name: str, findings: AsyncIterator[Finding], asked: list[str], *, broker: str = ""
) -> AsyncIterator[Finding]:
    asked.append(name)
    try:
        async for one in findings:
            yield one
    except StoreUnavailable as error:
        yield _away(name, error)
    except PostroomError as error:
        yield Finding(about=name, problem=error.reason, cure=cure_of(error, broker=broker))


async def _of_store(postroom: Postroom, store: Store) -> AsyncIterator[Finding]:
    for look in (doctors.linked, doctors.cramped):
        if (found := look("store", store)) is not None:
            yield found
    async for one in doctors.diagnosed("store", store):
        yield one
    now, inboxes = await store.now(), await store.inboxes(window=SETTLED)
    postroom.know(each.consumer for each in inboxes)
    for one in doctors.successors(inboxes, now):
        yield one
    for check in (doctors.old_dead, doctors.unpruned):
        if (found := await check(store, postroom.settings.retention)) is not None:
            yield found


async def _of_broker(
    postroom: Postroom, name: str, consumers: Sequence[Consumer]
) -> AsyncIterator[Finding]:
    broker, kept = postroom.brokers[name], postroom.settings.retention
    for look in (doctors.linked, doctors.cramped):
        if (found := look(f"broker {name}", broker)) is not None:
            yield found
    if (found := doctors.size_limit(name, broker, postroom.settings.limits)) is not None:
        yield found
    await broker.ping()
    topics = {topic for consumer in consumers for topic in consumer.topics}
    if (found := await doctors.window(name, broker, topics, kept)) is not None:
        yield found
    if (found := await doctors.compacted(name, broker, topics)) is not None:
        yield found
    for check in (
        doctors.idle_queues(broker, [consumer.name for consumer in consumers]),
        *(doctors.subscription(consumer, broker) for consumer in consumers),
        doctors.diagnosed(f"broker {name}", broker),
        doctors.old_letters(broker, kept),
    ):
        async for one in check:
            yield one
