"""`doctor` and `init` on the tables of the last release, and the grants that `doctor` names."""

import json
import re
import sqlite3
import time
from contextlib import closing
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest

from postroom.lab.servers import redis
from postroom.stores.ddl import table_names, tables_for
from postroom.stores.postgresql import grants
from tests.brokers.kafka.fixtures import make_topic
from tests.support import kafka, mysql
from tests.support.releases import ROOT
from tests.support.servers import kafka_servers, missing, mysql_servers, needed

LAST_VERSION = 9
APPLICATION = """
import os
from dataclasses import dataclass

from postroom import Postroom, message

app = Postroom.from_url(os.environ["DATABASE"])
accounts = app.consumer("accounts", **{options})


@message("{prefix}opened", key="account")
@dataclass
class Opened:
    account: int


@message("{prefix}closed", key="account")
@dataclass
class Closed:
    account: int


@accounts.on(Opened, Closed)
def handle(event): ...
"""


def query(url, sql):
    if url.startswith(("mysql", "mariadb")):
        return mysql.query(url, sql)
    if url.startswith("sqlite"):
        connecting = closing(sqlite3.connect(url.removeprefix("sqlite:///"), autocommit=True))
    else:
        connecting = psycopg.connect(url, autocommit=True)
    with connecting as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []


def create_older_tables(url):
    for step in tables_for(urlsplit(url).scheme).upgrade(LAST_VERSION, concurrently=False):
        query(url, step.sql)


def versions(url):
    return query(url, "select version from postroom_schema order by 1")


def application(shop, url, broker=None, prefix="", **options):
    """Return a function that runs a command with the application."""
    module = f"bank_{uuid4().hex}"
    (shop.path / f"{module}.py").write_text(APPLICATION.format(options=options, prefix=prefix))
    environ = {"DATABASE": url} | ({"POSTROOM_BROKER": broker} if broker else {})
    return lambda *arguments: shop.cli("--app", f"{module}:app", *arguments, **environ)


def problems(document, kind="findings"):
    return [f"{each['about']}: {each['problem']}; {each['cure']}" for each in document[kind]]


@pytest.fixture
def older(empty_shop):
    create_older_tables(url := f"sqlite:///{empty_shop.path}/bank.db")
    return url


@pytest.fixture
def unsafe_redis():
    if not (programs := redis.installed()):
        missing("Redis")
    server = redis.RedisServer(next(iter(programs.values())), settings={"appendonly": "no"})
    server.start()
    yield server.url
    server.remove()


def test_init_waits_until_the_application_could_start(empty_shop, older, unsafe_redis):
    refused = application(empty_shop, older, unsafe_redis)
    corrected = application(empty_shop, older, f"{unsafe_redis}?accept_losses=true", ordered=False)
    before = versions(older)

    found, init = refused("doctor", "--json").json, refused("init")

    tables, keys, losses = problems(found)
    assert "docs/upgrading.md" in tables
    assert keys.startswith("consumer accounts: the types closed, opened have the key 'account'")
    assert "appendonly yes" in losses
    assert any("one process reads" in note for note in problems(found, "notes"))
    assert init.code != 0
    assert "ordered=False" in init.err
    assert "accept_losses=true" in init.err
    assert versions(older) == before
    assert len(corrected("doctor", "--json").json["findings"]) == 1
    corrected("init")
    assert versions(older) != before


def test_doctor_names_the_changed_defaults_and_the_older_processes(empty_shop, older):
    run = application(empty_shop, older, concurrency=4, on_dead="continue")
    now, report = time.time_ns() // 1000, json.dumps({"state": "running", "valid_seconds": 600})
    query(older, f"insert into postroom_worker values ('worker-1', {now}, 1, '{report}')")  # noqa: S608
    content = [query(older, f"select * from {name}") for name in table_names()[:8]]  # noqa: S608

    done = run("doctor", "--json")

    notes = "\n".join(problems(done.json, "notes"))
    assert (done.code, len(done.json["findings"])) == (1, 1)
    assert "are alive: worker-1" in notes
    assert "consumer accounts: by default, now retries last about twelve hours" in notes
    assert "route default: by default, now a dead letter blocks its key" in notes
    assert "accounts: by default, now a dead letter" not in notes
    assert "concurrency=8" not in notes
    assert [query(older, f"select * from {name}") for name in table_names()[:8]] == content  # noqa: S608


def test_a_database_server_needs_its_broker_before_the_migration(empty_shop, postgresql):
    create_older_tables(postgresql)
    run, before = application(empty_shop, postgresql), versions(postgresql)

    _, *refusals = problems(run("doctor", "--json").json)
    init = run("init")

    assert [refusal.partition(";")[0] for refusal in refusals] == [
        f"{about}: no broker is configured, and a database server has no default one"
        for about in ("relay", "consumer accounts")
    ]
    assert "no broker is configured" in init.err
    assert versions(postgresql) == before


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(kafka_servers(), "Kafka"))
def test_doctor_lists_every_refusal_of_a_consumer(empty_shop, older, server):
    log = kafka.sandbox(server.url)
    make_topic(log.servers, f"{log.prefix}opened", config={"cleanup.policy": "compact"})
    run = application(empty_shop, older, log.url, log.prefix)

    _, keys, compacted, *_ = problems(run("doctor", "--json").json)

    assert "have the key 'account'" in keys
    assert f"compacts {log.prefix}opened" in compacted


def documented(driver, pattern):
    page = (ROOT / f"docs/drivers/{driver}.md").read_text()
    return re.findall(pattern, page, re.MULTILINE)


def as_account(url, name):
    parts = urlsplit(url)
    return parts._replace(netloc=f"{name}:{name}@{parts.hostname}:{parts.port}").geturl()


def printed_grants(run):
    return re.findall(
        r"grant [^;]+ on \w+ to [^;]+;", " ".join(problems(run("doctor", "--json").json))
    )


@pytest.mark.soak_except("mysql")
@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL", all_versions=True))
def test_doctor_prints_the_grants_of_mysql_in_advance(empty_shop, server):
    needs = documented("mysql", r"^grant (.+) on (\w+) to service;$")
    name = f"service_{uuid4().hex[:8]}"
    with mysql.database(server.url) as url:
        create_older_tables(url)
        existing = {table for (table,) in query(url, "show tables")}
        run = application(empty_shop, as_account(url, name), "memory:")
        query(url, f"create user {name} identified by '{name}'")
        try:
            for privileges, table in needs:
                if table in existing:
                    query(url, f"grant {privileges} on {table} to {name}")
            in_advance = printed_grants(run)
            assert application(empty_shop, url, "memory:")("init").code == 0
            afterwards = printed_grants(run)
            for statement in in_advance:
                query(url, statement)

            assert printed_grants(run) == []
        finally:
            query(url, f"drop user {name}")

    assert afterwards == in_advance
    assert sorted(in_advance) == sorted(
        f"grant {privileges} on {table} to '{name}'@'%';"
        for privileges, table in needs
        if table not in existing
    )


def test_the_migration_grants_what_was_optional_and_doctor_names_a_revoked_grant(
    empty_shop, postgresql
):
    create_older_tables(postgresql)
    name = f"relay_{uuid4().hex[:8]}"
    run = application(empty_shop, as_account(postgresql, name), "memory:")
    query(postgresql, f"create role {name} login")
    try:
        for table in ("schema", "outbox", "lane", "relay"):
            query(postgresql, f"grant {grants.RELAY[table]} on postroom_{table} to {name}")
        assert printed_grants(run) == []
        assert application(empty_shop, postgresql, "memory:")("init").code == 0
        assert printed_grants(run) == []

        query(postgresql, f"revoke insert, delete on postroom_failure from {name}")

        assert printed_grants(run) == [f"grant insert, delete on postroom_failure to {name};"]
    finally:
        query(postgresql, f"drop owned by {name}; drop role {name}")


def test_doctor_expects_the_documented_grants_of_postgresql():
    (role,) = documented("postgresql", r"(?s)^-- The relay\..*?\n\n")
    always, *by_feature = re.split(r"(?m)^-- (?!The relay)", role)
    by_default = ("for consumers:", "to find lost messages:", "for that check")
    for_consumers = "".join(part for part in by_feature if part.startswith(by_default))

    def by_table(lines):
        granted = re.findall(r"grant (.+) on (postroom\..+) to", lines)
        return {
            table.removeprefix("postroom.postroom_"): privileges
            for privileges, tables in granted
            for table in tables.split(", ")
            if table.removeprefix("postroom.") in table_names()
        }

    assert (by_table(always), by_table(for_consumers)) == (grants.RELAY, grants.WORKER)
