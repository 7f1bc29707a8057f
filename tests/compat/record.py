"""Record a release for the compatibility tests by running its code.

    python tests/support/servers.py python -m tests.compat.record COMMIT NAME [PART ...]

Writes tests/compat/releases/NAME.
The part `manual` copies programs from the release's pages; all other parts record stored data.

1. Add the release's new formats in `tests/compat/`: rows to `data.py` or `reserved_rows.py`, and
   brokers to `wire.py`, `wire_fields.py`, `partitions.py` and `broker_gaps.py`. Another stored
   format gets a module like `claims.py` (rows in each database) or `archive.py` (files), a part
   in `record.py`, a line in the list below, and tests that read and write it. Add new guides to
   `programs.py`.
2. Run this module with the release's commit and version. It needs git, all test servers, and a
   `pg_dump` at least as new as the oldest PostgreSQL server. Names of parts after the version,
   such as `manual`, record only those. Record before you raise the version in `pyproject.toml`
   and reinstall, because heartbeats take the version from the installed package.
3. Check that the files have no host name or path of your machine; MySQL's dumps have text in hex.
   The recorder replaces the checkout's path in stored tracebacks with `/app`, and the host name
   with `host`.
4. Delete `programs` and `json-keys.json` of the previous release, and keep its other files.
5. Commit the new directory, which the tests pick up automatically, and add the release to the
   table of formats in docs/reference/compatibility.md.

These formats are frozen beside the schemas, each since the release that first wrote it:

- 0.1.0: the embedded broker's file; wire headers and topology of RabbitMQ, Kafka, NATS and Redis.
- 0.2.0: partition layouts; Service Bus messages and topology.
- 0.3.0: archive files; SQS and SNS messages and topology; reserved rows; what `erase` leaves;
  queued Celery and Django tasks; queued and received webhooks. A prune's audit record is only a
  sentence; later releases add JSON.
- 0.4.0: the types, arguments and headers of task calls, failure hooks and ticks; schedules and the
  ids of ticks; claims; positions; server records; derived ids; the headers `postroom-sensitive` and
  `postroom-reprocess`; the inbox rows of a webhook's id and first body.
- 0.5.0: running attempts and requests to cancel, with their files on SQLite; handed-over rows;
  cancelled calls; the ids of failure hooks; debounces; typed arguments (`$types`); task types that
  include a module; the headers `task-module`, `task-positional`, `task-unset` and `task-key`;
  pauses and triggered runs of periodic tasks.
- 0.6.0: broker fields, in the header `postroom-fields` and on each broker; ids of the application's
  own; messages for a route's exchange, queue or stream; the digests of Kafka, RabbitMQ, Redis and
  SQS; the topology of sources; payloads, keys and derived ids of codecs; the ids, keys and versions
  that rules give; placeholder ids, with the header `postroom-unidentified`; cancellations that last
  until a replay; a heartbeat's cancellations, rate, bottleneck and standby.
- 0.7.0: the audit records `gap` and `clear-gap`, the names of their logs, a group's checkpoint on
  NATS and its note on Redis; a heartbeat's skip counts, effects and counts of rules.
- 0.8.0: chain headers, with `x-postroom-chain`; the audit records `move` and `retire`, the pauses
  of an unfinished move, and the header `postroom-moved-from`; a heartbeat's history of types and
  its pausing messages; AsyncAPI documents.

SQL Server is recorded without rows, and Service Bus and SQS on stand-ins. Erasures, webhooks,
cancelled calls, typed arguments, paused tasks, the results of rules, placeholder ids, the audit
records of gaps, skip counts, and the tasks of Celery and Django are recorded only on SQLite. Avro
is recorded with a stand-in for the schema registry. Broker fields are not recorded on SNS or on
standard SQS queues. No recording covers retries that are pending inside RabbitMQ, NATS or Redis.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from unittest.mock import patch

import postroom
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.stores.mssql import MssqlStore
from postroom.testing.clock import ManualClock
from tests.compat import (
    archive,
    broker_fields,
    broker_gaps,
    cancellations,
    celery_tasks,
    chains,
    claims,
    contracts,
    data,
    databases,
    debounces,
    derived_ids,
    django_queue,
    durable_cancellations,
    erasure,
    gaps,
    identities,
    moves,
    partitions,
    payload_codecs,
    positions,
    programs,
    reserved_rows,
    running,
    sensitive,
    server_records,
    skips,
    stalls,
    task_calls,
    task_pauses,
    ticks,
    typed_calls,
    webhooks,
    wire,
    wire_fields,
)
from tests.compat.databases import SQLITE, dump_sqlite, flavor_of
from tests.compat.recordings import RELEASES
from tests.support.servers import Server, mysql_servers


def output_of(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, **options).stdout


def server(kind):
    name = kind.partition("-")[0]
    return os.environ[f"POSTROOM_TEST_{name.upper()}"].split()[0]


def database_servers():
    """Return SQLite, the oldest PostgreSQL, MySQL and MariaDB."""
    servers = [SQLITE, Server("postgresql", server("postgresql")), *mysql_servers()]
    assert set(map(flavor_of, servers)) == {"sqlite", "postgresql", "mysql", "mariadb"}
    return servers


def encodings(_tree):
    return {"encoding.json": data.encoding(), "migrations.json": data.migration_checksums()}


async def stores(_tree):
    files = {}
    for database_server in database_servers():
        async with databases.migrated(database_server) as database:
            await data.fill_store(database.store, database.begin, database.clock)
            files[f"{database.flavor}.json"] = await data.read_store(database.store)
            files[f"{database.flavor}.sql"] = database.dump()
    return files


async def reserved(_tree):
    """These rows get databases of their own, because a pause would stop the other rows."""
    files = {}
    for database_server in database_servers():
        async with databases.migrated(database_server) as database, reserved_rows.filled(database):
            files[f"{database.flavor}-reserved.json"] = reserved_rows.read_rows(database)
            files[f"{database.flavor}-reserved.sql"] = database.dump()
    return files


async def _fill_each(subject, fill, servers):
    """Return the rows that `fill` reports and a dump, for a new database on each server."""
    files = {}
    for database_server in servers:
        async with databases.migrated(database_server) as database:
            files[f"{database.flavor}-{subject}.json"] = await fill(database)
            files[f"{database.flavor}-{subject}.sql"] = database.dump()
    return files


async def tasks(_tree):
    files = await _fill_each("calls", task_calls.fill, database_servers())
    files |= await _fill_each("ticks", ticks.fill, database_servers())
    # These use no table or column of their own, so one kind of store is enough.
    files |= await _fill_each("typed-calls", typed_calls.fill, [SQLITE])
    return files | await _fill_each("task-pauses", task_pauses.fill, [SQLITE])


async def attempts(_tree):
    files = await _fill_each("running", running.fill, database_servers())
    files |= await _fill_each("pausing", stalls.fill, database_servers())
    files |= await _fill_each("cancellations", cancellations.fill, [SQLITE])
    fill = durable_cancellations.fill
    return files | await _fill_each("durable-cancellations", fill, database_servers())


async def formats(_tree):
    files = await _fill_each("fields", broker_fields.fill, database_servers())
    files |= await _fill_each("identities", identities.fill, [SQLITE])
    return files | {"codecs.json": await payload_codecs.record()}


async def puts(_tree):
    files = await _fill_each("claims", claims.fill, database_servers())
    files |= await _fill_each("chains", chains.fill, database_servers())
    files |= await _fill_each("debounces", debounces.fill, database_servers())
    return files | await _fill_each("sensitive", sensitive.fill, database_servers())


async def recovery(_tree):
    files = await _fill_each("positions", positions.fill, database_servers())
    servers = [candidate for candidate in database_servers() if candidate != SQLITE]
    files |= await _fill_each("servers", server_records.fill, servers)
    return files | {"derived-ids.json": await derived_ids.record()}


async def archives(tree):
    return {"archive.json": await archive.record(Path(mkdtemp(dir=tree)))}


async def erased(tree):
    path = tree / "erasure.db"
    return {"erasure.json": await erasure.fill(path), "erasure.sql": dump_sqlite(path)}


async def queued(tree):
    """Tasks and webhooks are ordinary rows, so one kind of store is enough."""
    django_report = django_queue.run_and_enqueue(tree / "django-tasks.db")
    files = {
        "celery.json": await celery_tasks.fill(tree / "celery.db"),
        "webhooks.json": await webhooks.fill(tree / "webhooks.db"),
        "django-tasks.json": django_report["stored"],
        "django.json": django_report["names"],
        "django-calls.json": django_report["deferred"],
    }
    for name in ("celery", "webhooks", "django-tasks"):
        files[f"{name}.sql"] = dump_sqlite(tree / f"{name}.db")
    return files


def mssql(_tree):
    return {"mssql.sql": MssqlStore(data.MSSQL_URL).schema()}


async def embedded(tree):
    path = tree / "broker.db"
    broker = EmbeddedBroker(path, clock=ManualClock(data.START))
    async with data.opened(broker), data.filled_broker(broker):
        return {"embedded.json": await data.read_broker(broker), "embedded.sql": dump_sqlite(path)}


async def brokers(_tree):
    partitioned = [f"{kind}?partitions={partitions.PARTITIONS}" for kind in partitions.SITES]
    kinds = [*wire.SITES, *partitioned, "sns?fifo=false&prefix=shop-"]
    return {
        "topology.json": {kind: wire.topology(kind) for kind in kinds},
        "partitions.json": {
            kind: await partitions.record(kind, server(kind)) for kind in partitions.SITES
        },
        "wire.json": {kind: await wire.record(kind, server(kind)) for kind in wire.SITES},
    }


async def neighbours(_tree):
    """Sources, destinations and broker fields, which other applications' clients see."""
    sites = wire_fields.SITES
    return {
        "sources.json": wire_fields.topology(),
        "wire-fields.json": {kind: await wire_fields.record(kind, server(kind)) for kind in sites},
    }


async def losses(_tree):
    """Audit records and heartbeats have no new column, so one kind of store is enough."""
    files = await _fill_each("gaps", gaps.fill, [SQLITE])
    files |= await _fill_each("skips", skips.fill, [SQLITE])
    kept = {kind: await broker_gaps.record(kind, server(kind)) for kind in broker_gaps.SITES}
    return files | {"broker-gaps.json": kept}


async def changes(_tree):
    return await _fill_each("moves", moves.fill, database_servers())


def contract(tree):
    return {"asyncapi.json": contracts.record(Path(mkdtemp(dir=tree)))}


def manual(tree):
    return programs.record(tree)


PARTS = {
    part.__name__: part
    for part in (
        encodings,
        stores,
        reserved,
        tasks,
        attempts,
        puts,
        formats,
        recovery,
        archives,
        erased,
        queued,
        mssql,
        embedded,
        brokers,
        neighbours,
        losses,
        changes,
        contract,
        manual,
    )
}


def to_json(value, depth, indent=""):
    """Indent only the first levels, so that a row takes one line."""
    if not (depth and value and isinstance(value, dict | list)):
        return json.dumps(value, ensure_ascii=False)
    inner = indent + "  "
    if isinstance(value, list):
        return "[\n" + ",\n".join(inner + to_json(one, 0) for one in value) + f"\n{indent}]"
    lines = [f"{inner}{to_json(k, 0)}: {to_json(v, depth - 1, inner)}" for k, v in value.items()]
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"


def without_paths(text, tree):
    """Replace this machine's folders, which stored tracebacks name; a dump may have them in hex."""
    for folder in map(str, (tree, RELEASES.parents[2])):
        text = text.replace(f"{folder}/", "/app/")
        text = text.replace(f"{folder}/".encode().hex(), b"/app/".hex())
    return text


def write(folder, files, tree):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        text = content if isinstance(content, str) else to_json(content, 4) + "\n"
        (folder / name).write_text(without_paths(text, tree), "utf-8")


def record_parts(args):
    assert Path(postroom.__file__).is_relative_to(args.tree), "not running the released code"
    files = {"COMMIT": output_of("git", "rev-parse", f"{args.commit}^{{commit}}").decode()}
    with patch("socket.gethostname", return_value="host"):  # heartbeats store it
        for part in args.parts:
            result = PARTS[part](args.tree)
            files |= asyncio.run(result) if asyncio.iscoroutine(result) else result
    write(RELEASES / args.name, files, args.tree)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("commit")
    parser.add_argument("name")
    parser.add_argument("parts", nargs="*", default=[*PARTS], help=f"of {', '.join(PARTS)}")
    parser.add_argument("--tree", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.tree is not None:
        record_parts(args)
        return
    with TemporaryDirectory() as tree:
        output_of("tar", "-xC", tree, input=output_of("git", "archive", args.commit))
        again = [sys.executable, "-m", __spec__.name, args.commit, args.name, *args.parts]
        variables = os.environ | {"PYTHONPATH": f"{tree}/src"}
        subprocess.run([*again, "--tree", tree], env=variables, check=True)


if __name__ == "__main__":
    main()
