"""The `init` and `schema` commands: create the settings file and the tables."""

import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.app.resources import driver_url
from postroom.app.wiring import resources_of
from postroom.checks.broker import uses_default_broker
from postroom.checks.store import alembic
from postroom.cli.exit_codes import CommandFailed, InvalidUsage, exit_code_for
from postroom.cli.outboxes import on_each
from postroom.cli.output import echo, eprint, print_json
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    chosen_settings,
    covers_all,
    examples,
    global_options,
    is_broker_needed,
    lacks_broker,
    opened,
    opened_all,
    run,
)
from postroom.cli.views.template import SECRETS_OMITTED, template
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.drivers import broker_of, store_of
from postroom.errors import BrokerError, TopologyMissing
from postroom.operations.members import AnyApp, AnyConsumer, belonging_to, for_outbox, outboxes_of
from postroom.operations.status.doctor import fix_for
from postroom.operations.status.upgrade import require_startable
from postroom.outboxes.outboxes import sample_of
from postroom.policies.route import DEFAULT_BROKER, Routes
from postroom.settings import FILE, PREFIX, Settings, resolve_sqlite_url

app = typer.Typer()

_OUTBOX_VARIABLES = (f"{PREFIX}OUTBOXES__", f"{PREFIX}DISCOVERY__CALLBACK")
_STORE_NOT_NAMED = (
    "The store has to be the database of your application, and none was named: if that is not "
    "{store}, set its URL as `store` in {config}, and run this again. If your code creates the "
    "Postroom, delete both files and pass --app MODULE:NAME."
)


@app.command(
    epilog=examples(
        "postroom init",
        "POSTROOM_STORE=sqlite:////srv/shop.db postroom init --json",
        "postroom --config /etc/postroom.toml init",
    )
)
def init(context: typer.Context, *, as_json: Json = False) -> None:
    """Write postroom.toml, create the tables, and check the broker.

    The store has to be the database of your application: name it in POSTROOM_STORE the first time,
    or in postroom.toml. It is idempotent, so it can run before every start of a program.
    It does not upgrade an older release's tables while the application could not start on them.
    Exchanges, queues and streams are created by `postroom topology --apply`, before or after this.
    """
    chosen = global_options(context)
    config = chosen.config or Path(os.environ.get(f"{PREFIX}CONFIG") or FILE)
    if _has_many_outboxes(context, config):
        run(_init_many(context, as_json=as_json))
        return
    has_file = (chosen.given is None and chosen.app is None) or chosen.config is not None
    written = has_file and _write_config(config)

    # Report each step as it finishes, so that a broker failure still shows that the store is ready.
    report = (lambda _: None) if as_json else echo
    if has_file:
        report(f"{config}: {'written' if written else 'exists, not changed'}")

    async def work() -> dict[str, object]:
        async with opened(context) as postroom:
            await _require_startable(postroom, postroom, chosen_consumers(context, ()))
            await _migrate_inboxes([postroom], chosen_consumers(context, ()), report)
            return await _prepare(context, postroom, report)

    try:
        done = run(work())
    except BaseException:
        if written:
            # The file contains the URL that failed, and a rerun would not overwrite it.
            config.unlink(missing_ok=True)
            report(f"{config}: removed again")
        raise
    if written and not os.environ.get(f"{PREFIX}STORE", "").strip():
        report(_STORE_NOT_NAMED.format(store=done["store"], config=config))
    if written and SECRETS_OMITTED in config.read_text(encoding="utf-8"):
        report(f"{config} has no passwords: keep the full URLs in {PREFIX}STORE and {PREFIX}BROKER")
    if as_json:
        print_json(
            {"config": {"path": str(config) if has_file else None, "written": written}, **done}
        )


@app.command(epilog=examples("postroom schema > schema.sql", "postroom schema --json"))
def schema(
    context: typer.Context,
    *,
    downgrade: Annotated[
        bool, typer.Option("--downgrade", help="Print the SQL that goes back to release 0.8.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Print the SQL that `init` would run on an empty database; changes nothing."""
    settings, application = run(chosen_settings(context)), global_options(context).app
    if isinstance(application, Postroom) and not application.settings.has_many_outboxes:
        store = application.store
    else:
        store = store_of(settings)
    sql = store.downgrade_script() if downgrade else store.schema()
    if as_json:
        print_json({"store": store.name, "sql": sql})
    else:
        typer.echo(sql, nl=False)


async def create_tables(host: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
    """Create or upgrade the tables of all outboxes, and of the consumers' own databases."""
    listed = outboxes_of(host)
    outboxes = [await listed.open(name) for name in listed]
    for postroom in outboxes:
        await _require_startable(host, postroom, consumers)
        await _migrate(postroom, eprint)
    await _migrate_inboxes(outboxes, consumers, eprint)


async def _require_startable(
    host: AnyApp, postroom: Postroom, consumers: Sequence[AnyConsumer]
) -> None:
    homes = {postroom.name, None} if postroom is not host else {None}
    own = [consumer for name in homes for consumer in belonging_to(host, name, consumers)]
    await require_startable(postroom, for_outbox(postroom, own))


async def _migrate_inboxes(
    outboxes: Sequence[Postroom], consumers: Sequence[AnyConsumer], report: Callable[[str], None]
) -> None:
    """Migrate the consumers' databases that are none of the outboxes."""
    migrated = {postroom.store.location for postroom in outboxes}
    for store in (consumer.store for consumer in consumers if isinstance(consumer, Consumer)):
        if store.location not in migrated:
            async with AsyncExitStack() as stack:
                if outboxes:  # the checks may have opened it
                    await resources_of(outboxes[0]).open_store(store, wait=False)
                else:
                    await store.open()
                    stack.push_async_callback(store.close)
                applied = ", ".join(await store.migrate())
                outcome = f"applied {applied}" if applied else "up to date"
                report(f"{redacted(driver_url(store))}: {outcome}")


def _has_many_outboxes(context: typer.Context, file: Path) -> bool:
    """Return whether there are named outboxes, so that no file with a `store` may be written."""
    chosen = global_options(context)
    in_environment = any(name.startswith(_OUTBOX_VARIABLES) for name in os.environ)
    if chosen.outbox is not None:
        return True
    return bool(
        chosen.given or chosen.app is not None or file.exists() or in_environment
    ) and covers_all(context)


async def _init_many(context: typer.Context, *, as_json: bool) -> None:
    """Prepare the outbox that `--outbox` names, or all of them."""
    report = (lambda _: None) if as_json else echo
    if not covers_all(context):
        async with opened(context) as postroom:
            await _require_startable(postroom, postroom, chosen_consumers(context, ()))
            done = await _prepare(context, postroom, report)
        if as_json:
            print_json(done)
        return

    async def migrate(postroom: Postroom) -> dict[str, object]:
        await _require_startable(outboxes, postroom, chosen_consumers(context, ()))
        return await _migrate(postroom, lambda line: report(f"outbox {postroom.name}: {line}"))

    async with opened_all(context) as outboxes:
        results = await on_each(outboxes, migrate)
        await _migrate_inboxes(
            [outboxes[name] for name in outboxes], chosen_consumers(context, ()), report
        )
        try:
            brokers = await _ping(context, outboxes, report)
        except BrokerError as error:
            brokers = {}
            results.others.append(CommandFailed(exit_code_for(error), redacted(error.reason)))
    if as_json:
        print_json({"outboxes": results.document(dict), **brokers})
    results.exit_if_failed()


def _write_config(path: Path) -> bool:
    if path.exists():
        return False
    text = template(*_urls(path))
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError:
        return False
    except OSError as error:
        raise InvalidUsage(f"{path}: cannot be written: {error.strerror}") from error
    return True


def _urls(file: Path) -> tuple[str, str]:
    """Return the store and broker URLs from the environment or the defaults; reject invalid ones.

    An invalid URL would stay in the file after the variable is corrected.
    """
    names = {name: f"{PREFIX}{name.upper()}" for name in ("store", "broker")}
    given = {name: os.environ.get(variable, "").strip() for name, variable in names.items()}
    found = {name: text for name, text in given.items() if text}
    if file.parent.resolve() != Path.cwd():
        # In the file, a relative path would resolve to another database.
        found = {name: resolve_sqlite_url(text, Path.cwd()) for name, text in found.items()}
    defaults = Settings(origins={name: names[name] for name in found})
    settings = replace(
        defaults,
        store=found.get("store", defaults.store),
        broker=found.get("broker", defaults.broker),
    )
    store_of(settings)
    broker_of(settings)
    return settings.store, settings.broker


async def _prepare(
    context: typer.Context, postroom: Postroom, report: Callable[[str], None]
) -> dict[str, object]:
    return {**await _migrate(postroom, report), **await _ping(context, postroom, report)}


async def _migrate(postroom: Postroom, report: Callable[[str], None]) -> dict[str, object]:
    store = redacted(postroom.settings.store)
    migrations = list(await postroom.store.migrate())
    outcome = f"applied {', '.join(migrations)}" if migrations else "up to date"
    report(f"{store}: {outcome}")
    if note := await alembic(store, postroom.store):
        eprint(f"note: {note.about}: {note.problem}; {note.fix}")
    return {"store": store, "migrations": migrations}


async def _ping(
    context: typer.Context, postroom: AnyApp, report: Callable[[str], None]
) -> dict[str, object]:
    urls = {name: redacted(url) for name, url in postroom.settings.by_broker.items()}
    consumers = chosen_consumers(context, ())
    is_needed = is_broker_needed(postroom, consumers)
    for consumer in consumers:
        if isinstance(consumer, Consumer):
            routed = consumer.within(Routes(postroom.settings.routes))
            introduce_consumer(routed, postroom.brokers.get(consumer.broker or ""))
    missing = []
    for name, broker in postroom.brokers.items() if is_needed else ():
        if name == DEFAULT_BROKER and (finding := lacks_broker(postroom)):
            if uses_default_broker(postroom.settings, list(map(sample_of, consumers))):
                eprint(f"warning: {finding.problem}; {finding.fix}", "yellow")
            continue
        try:
            await broker.ping()
        except TopologyMissing as error:
            missing.append(name)
            eprint(f"warning: {urls[name]} is reachable, but {error.reason}", "yellow")
            eprint(fix_for(error, postroom.settings, name))
        else:
            report(f"{urls[name]}: ready")
    return {
        "needs_broker": is_needed,
        "broker": urls.pop(DEFAULT_BROKER),
        "brokers": urls,
        "topology_missing": missing,
    }
