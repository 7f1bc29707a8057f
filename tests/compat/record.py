"""Record a release for the compatibility tests by running its code.

    python tests/support/servers.py python -m tests.compat.record COMMIT NAME [PART ...]

Writes tests/compat/releases/NAME. Needs git, pg_dump and all test servers.
"""

import argparse
import asyncio
import json
import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from pymysql.converters import escape_item

import postroom
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.stores.mssql import MssqlStore
from postroom.stores.mysql import MysqlStore
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.compat import (
    api,
    archive,
    celery_tasks,
    configuration,
    data,
    django_app,
    django_queue,
    erasure,
    flask_app,
    http_routes,
    metrics,
    outputs,
    partitions,
    reserved_rows,
    webhooks,
    wire,
)
from tests.compat.recordings import RELEASES
from tests.support import mysql as mysql_helpers
from tests.support.postgresql import database
from tests.support.servers import mysql_servers


def output_of(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, **options).stdout


def server(kind):
    name = kind.partition("-")[0]
    return os.environ[f"POSTROOM_TEST_{name.upper()}"].split()[0]


def dump_sqlite(path):
    with closing(sqlite3.connect(path)) as connection:
        pragmas = [
            f"PRAGMA {name} = {connection.execute(f'PRAGMA {name}').fetchone()[0]};"
            for name in ("journal_mode", "application_id", "user_version")
        ]
        return "\n".join([*pragmas, *connection.iterdump(), ""])


def dump_postgresql(url):
    dump = output_of("pg_dump", "--inserts", "--no-owner", "-n", data.SCHEMA, url).decode()
    # Comments, psql commands and session settings depend on the version of pg_dump.
    # Strings are kept whole, because they may have empty lines.
    return re.sub(r"(?m)^(?:--.*|\\.*|SET .*|)\n|('[^']*')", r"\1", dump)


def dump_mysql(url):
    def literal(value):
        return f"x'{value.hex()}'" if isinstance(value, bytes) else escape_item(value, "utf8mb4")

    query, lines = partial(mysql_helpers.query, url), []
    for (table,) in query("show tables"):
        lines.append(f"{query(f'show create table {table}')[0][1]};")
        columns = [
            row[0]
            for row in query(f"show columns from {table}")
            if "GENERATED" not in row[5].split()
        ]
        names = ", ".join(f"`{column}`" for column in columns)
        rows = [", ".join(map(literal, row)) for row in query(f"select {names} from {table}")]  # noqa: S608
        lines += [f"insert into {table} ({names}) values ({row});" for row in rows]  # noqa: S608
    return "\n".join([*lines, ""])


def interface(tree):
    def run_each(sources):
        return {name: source(Path(mkdtemp(dir=tree))) for name, source in sources.items()}

    django_app.set_up()
    return {
        "api.json": api.record(tree),
        "cli.json": configuration.commands(),
        "settings.toml": configuration.settings_file(tree),
        "urls.json": configuration.url_options(),
        "outputs.json": run_each(outputs.SOURCES),
        "http.json": run_each(http_routes.SOURCES),
        "metrics.json": metrics.definitions(),
        "django.json": django_app.describe(),
        "flask.json": flask_app.describe(Path(mkdtemp(dir=tree))),
        "encoding.json": data.encoding(),
        "migrations.json": data.migration_checksums(),
    }


async def sqlite(tree):
    path, clock = tree / "store.db", ManualClock(data.START)
    with closing(sqlite3_transactions(path)) as begin:
        async with data.opened(SqliteStore(path, clock=clock)) as store:
            await data.fill_store(store, begin, clock)
            return {"sqlite.json": await data.read_store(store), "sqlite.sql": dump_sqlite(path)}


async def postgresql(_tree):
    clock = ManualClock(data.START)
    with database(server("postgresql")) as url:
        async with data.opened(PostgresqlStore(url, schema=data.SCHEMA, clock=clock)) as store:
            await data.fill_store(store, partial(data.postgresql_transaction, url), clock)
            rows = await data.read_store(store)
        return {"postgresql.json": rows, "postgresql.sql": dump_postgresql(url)}


async def mysql(_tree):
    """MySQL and MariaDB get different tables from the same migration."""
    files = {}
    for running in mysql_servers():
        flavor, clock = running.name.partition("-")[0], ManualClock(data.START)
        with mysql_helpers.database(running.url) as url:
            async with data.opened(MysqlStore(url, clock=clock)) as store:
                await data.fill_store(store, partial(data.mysql_transaction, url), clock)
                files[f"{flavor}.json"] = await data.read_store(store)
            files[f"{flavor}.sql"] = dump_mysql(url)
    assert files.keys() >= {"mysql.sql", "mariadb.sql"}, "both servers are needed"
    return files


async def reserved(tree):
    """These rows get databases of their own, because a pause would stop the other rows."""
    files = {}
    path, clock = tree / "reserved.db", ManualClock(data.START)
    with closing(sqlite3_transactions(path)) as begin:
        store = SqliteStore(path, clock=clock)
        async with data.opened(store), reserved_rows.filled(store, begin, clock):
            files["sqlite-reserved.json"] = reserved_rows.read_rows(begin)
            files["sqlite-reserved.sql"] = dump_sqlite(path)
            files["sqlite-stalls.json"] = reserved_rows.read_stall_files(path)
    with database(server("postgresql")) as url:
        begin, clock = partial(data.postgresql_transaction, url), ManualClock(data.START)
        store = PostgresqlStore(url, schema=data.SCHEMA, clock=clock)
        async with data.opened(store), reserved_rows.filled(store, begin, clock):
            files["postgresql-reserved.json"] = reserved_rows.read_rows(begin, data.SCHEMA)
            files["postgresql-reserved.sql"] = dump_postgresql(url)
    for running in mysql_servers():
        flavor, clock = running.name.partition("-")[0], ManualClock(data.START)
        with mysql_helpers.database(running.url) as url:
            begin, store = partial(data.mysql_transaction, url), MysqlStore(url, clock=clock)
            async with data.opened(store), reserved_rows.filled(store, begin, clock):
                files[f"{flavor}-reserved.json"] = reserved_rows.read_rows(begin)
                files[f"{flavor}-reserved.sql"] = dump_mysql(url)
    assert files.keys() >= {"mysql-reserved.sql", "mariadb-reserved.sql"}, "both are needed"
    return files


async def archives(tree):
    return {"archive.json": await archive.record(Path(mkdtemp(dir=tree)))}


async def erased(tree):
    path = tree / "erasure.db"
    return {"erasure.json": await erasure.fill(path), "erasure.sql": dump_sqlite(path)}


async def queued(tree):
    """Tasks and webhooks are ordinary rows, so one kind of store is enough."""
    files = {
        "celery.json": await celery_tasks.fill(tree / "celery.db"),
        "webhooks.json": await webhooks.fill(tree / "webhooks.db"),
        "django-tasks.json": django_queue.run_and_enqueue(tree / "django-tasks.db")["stored"],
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


PARTS = {
    part.__name__: part
    for part in (
        interface,
        sqlite,
        postgresql,
        mysql,
        reserved,
        archives,
        erased,
        queued,
        mssql,
        embedded,
        brokers,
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


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("name")
    parser.add_argument("parts", nargs="*", default=PARTS, help=f"of {', '.join(PARTS)}")
    parser.add_argument("--tree", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.tree is None:
        with TemporaryDirectory() as tree:
            output_of("tar", "-xC", tree, input=output_of("git", "archive", args.commit))
            again = [sys.executable, "-m", __spec__.name, *sys.argv[1:], "--tree", tree]
            sys.exit(subprocess.call(again, env=os.environ | {"PYTHONPATH": f"{tree}/src"}))
    assert Path(postroom.__file__).is_relative_to(args.tree), "not running the released code"
    files = {"COMMIT": output_of("git", "rev-parse", f"{args.commit}^{{commit}}").decode()}
    for part in args.parts:
        result = PARTS[part](args.tree)
        files |= asyncio.run(result) if asyncio.iscoroutine(result) else result
    folder = RELEASES / args.name
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        text = content if isinstance(content, str) else to_json(content, 4) + "\n"
        (folder / name).write_text(text, "utf-8")


if __name__ == "__main__":
    main()
