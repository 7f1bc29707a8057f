"""Django projects, each in its own process, because Django's settings are global."""

import re
import shutil
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import psycopg
import pytest

from postroom.drivers import open_store
from postroom.integrations.django.operations import UpgradeTables
from postroom.integrations.django.store_url import IN_MEMORY, store_url
from postroom.stores.ddl import LATEST, table_names, tables_for
from postroom.stores.sql.queries import VERSIONS
from tests.connections.mysql import on_servers
from tests.support import mysql
from tests.support.django_site import MIGRATE, SQLITE, Site, on_mysql, on_server
from tests.support.manual import ROOT, blocks, run_console
from tests.support.postgresql import AWKWARD, database
from tests.support.servers import needed, postgresql_servers

PUT = (
    "from django.db import transaction; from shop.billing import *; "
    "transaction.atomic(lambda: put(Placed('1')))()"
)
soak = pytest.mark.soak
pytestmark = pytest.mark.slow


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def postgresql(request):
    with database(request.param.url) as url:
        yield url


@pytest.mark.soak
def test_planted_dual_writes_and_repeated_effects(tmp_path):
    Site(tmp_path, POSTROOM={"celery": "shop.effect_cases:celery"}).run_cases("effect_cases.py")


@soak
def test_planted_effects_on_postgresql(tmp_path, postgresql):
    site = Site(tmp_path, on_server(postgresql), POSTROOM={"celery": "shop.effect_cases:celery"})

    site.run_cases("effect_cases.py")


@soak
def test_cases_on_sqlite_files(tmp_path):
    site = Site(tmp_path)
    for alias, one in site.settings["DATABASES"].items():
        one |= {"TEST": {"NAME": f"test {alias}?.db"}, "OPTIONS": {}, "CONN_MAX_AGE": 60}

    site.run_cases("cases_*.py")


@soak
@pytest.mark.parametrize("migrate", [True, False])
def test_cases_in_memory_and_in_parallel(tmp_path, migrate):
    site = Site(tmp_path)
    site.settings["DATABASES"]["default"]["TEST"] = {"MIGRATE": migrate}

    site.run_cases("cases_in_transaction.py", "--parallel", "2")


@pytest.mark.parametrize(
    "client",
    [
        "psycopg",
        *(
            pytest.param(name, marks=soak)
            for name in ("psycopg2", "pool", "server-side binding", "persistent", "schema")
        ),
    ],
)
def test_cases_on_postgresql(tmp_path, postgresql, client):
    options = {"pool": {"pool": True}, "server-side binding": {"server_side_binding": True}}
    default = on_server(postgresql, **options.get(client, {}))
    default["CONN_MAX_AGE"] = 60 if client in {"persistent", "psycopg2"} else 0
    site = Site(tmp_path, default, psycopg2=client == "psycopg2")
    if client == "schema":
        names = {"schema": AWKWARD, "prefix": "mail_"}
        site.settings["POSTROOM"] = {"databases": {"default": names, "other": {"prefix": "x_"}}}

    site.run_cases("cases_*.py")


@soak
def test_a_test_run_touches_no_real_outbox_or_broker(tmp_path):
    site = Site(tmp_path, POSTROOM={"databases": ["default", "other"]})
    site.settings["DATABASES"]["default"]["TEST"] = {"NAME": "test.db"}
    site.manage("shell", "-c", f"{MIGRATE}; {PUT}")
    real = [shutil.copy(tmp_path / "site.db", tmp_path / name) for name in ("other.db", "eu.db")]
    before = {path: path.read_bytes() for path in [*real, tmp_path / "site.db"]}
    site.settings["POSTROOM"]["outboxes"] = {"eu": "sqlite:///eu.db"}

    site.manage(
        "test",
        "shop.isolation_cases",
        POSTROOM_STORE="sqlite:///site.db",
        POSTROOM_BROKER="sqlite:///real-broker.db",
    )

    assert all(path.read_bytes() == content for path, content in before.items())
    assert not any(b"shop.placed" in path.read_bytes() for path in tmp_path.glob("real-broker*"))


@soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient", "pymysql"]))
def test_cases_on_mysql(tmp_path, case):
    client, server = case
    with mysql.database(server.url) as url:
        default = on_mysql(url) | {"CONN_MAX_AGE": 60 * (client == "pymysql")}

        Site(tmp_path, default, pymysql=client == "pymysql").run_cases("cases_*.py")


@pytest.mark.soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient"], ["mysqlclient"]))
def test_migrate_on_mysql_finishes_an_interrupted_run(tmp_path, case):
    with mysql.database(case[1].url) as url:
        for step in tables_for("mysql").upgrade(LATEST)[:3]:
            mysql.query(url, step.sql)

        Site(tmp_path, on_mysql(url)).manage(
            "shell", "-c", f"from django.core.management import *; call_command('migrate'); {PUT}"
        )

        assert len(mysql.query(url, "show tables like 'postroom%'")) == len(table_names())
        assert mysql.query(url, "select state from postroom_outbox") == [("ready",)]


@pytest.mark.soak
def test_guide_from_an_empty_folder(tmp_path):
    for block in blocks("docs/guides/django.md"):
        if block.language == "console":
            run_console(block.text, tmp_path)
        elif block.language == "sh":
            assert block.text.startswith("pip install")
        elif block.title is None:
            compile(block.text, "django.md", "exec")
        else:
            with (tmp_path / block.title).open("a" if "settings" in block.title else "w") as file:
                file.write(block.text)

    run_console("$ python manage.py makemigrations --check\nNo changes detected\n", tmp_path)
    assert not (tmp_path / "postroom.toml").exists()


@pytest.mark.soak
def test_example(tmp_path):
    shop = shutil.copytree(ROOT / "examples/django_shop", tmp_path / "shop")

    run_console(next(blocks("examples/django_shop/README.md")).text, shop)


def test_last_migration_has_the_latest_tables():
    package = "postroom.integrations.django.migrations"
    files = sorted(Path(import_module(package).__file__).parent.glob("0*.py"))

    migrations = [import_module(f"{package}.{file.stem}").Migration for file in files]
    *_, migration = (one for one in migrations if isinstance(one.operations[-1], UpgradeTables))

    assert (migration.operations[-1].version, migration.atomic) == (LATEST, False)


@soak
@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_migrating_backwards_keeps_unsent_messages(tmp_path, postgresql, kind):
    migrate_backwards(Site(tmp_path, on_server(postgresql) if kind == "postgresql" else None))


@soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient"]))
def test_migrating_backwards_on_mysql(tmp_path, case):
    with mysql.database(case[1].url) as url:
        migrate_backwards(Site(tmp_path, on_mysql(url)))


@soak
@pytest.mark.parametrize("schema", [None, "shared"])
def test_commands_in_a_tenants_schema_keep_the_shared_tables(tmp_path, postgresql, schema):
    settings = {"databases": {"default": {"schema": schema}}}
    public = Site(tmp_path, on_server(postgresql), POSTROOM=settings)
    in_tenant = on_server(postgresql, options="-c search_path=acme,public")
    tenant = Site(tmp_path, in_tenant, POSTROOM=settings)
    public.manage("shell", "-c", f"{MIGRATE}; {PUT}")
    with psycopg.connect(postgresql, autocommit=True) as admin:
        admin.execute("create schema acme; set search_path = shared, public")
        admin.execute("create table acme.django_migrations as table django_migrations")

        tenant.manage("flush", "--noinput")
        assert admin.execute("select count(*) from postroom_outbox").fetchone() == (1,)
        public.manage("flush", "--noinput")
        assert "left unchanged" in tenant.manage("migrate", "postroom", "zero")
        assert admin.execute("select count(*) from postroom_outbox").fetchone() == (0,)


def migrate_backwards(site):
    site.settings["POSTROOM"] = {"broker": "sqlite:///broker.db"}
    assert "migrate` creates them" in site.manage("shell", "-c", PUT, code=1)
    assert "postroom_outbox" in site.manage("sqlmigrate", "postroom", "0001")
    assert "drop table" in site.manage("sqlmigrate", "postroom", "0001", "--backwards")
    site.manage("migrate")
    site.manage("shell", "-c", PUT)

    assert "deliver or discard" in site.manage("migrate", "postroom", "zero", code=1)
    site.manage("postroom", "relay", "--until-empty")
    site.manage("migrate", "postroom", "zero")

    assert "no Postroom tables" in site.manage("postroom", "status", code=3)
    site.manage("migrate")
    site.manage("postroom", "status")


@soak
def test_migrate_upgrades_the_tables_of_an_older_release(tmp_path, postgresql):
    site = Site(tmp_path, on_server(postgresql))
    script = open_store(postgresql).schema()
    with psycopg.connect(postgresql, autocommit=True) as connection:
        connection.execute("commit;".join(script.split("commit;")[:2]) + "commit;")
        site.manage("shell", "-c", PUT)

        site.manage("migrate")

        applied = connection.execute("select count(*) from postroom_schema").fetchone()
        assert applied == (VERSIONS[LATEST]["postgresql"],)
        assert connection.execute("select count(*) from postroom_outbox").fetchone() == (1,)
        valid = "select indisvalid from pg_index where indexrelid = %s::regclass"
        assert connection.execute(valid, ["postroom_outbox_sent_key"]).fetchone() == (True,)


@soak
def test_database_gets_its_outbox_after_it_was_migrated(tmp_path):
    site = Site(tmp_path)
    site.manage("migrate", "--database", "other")
    assert b"postroom_outbox" not in (tmp_path / "other.db").read_bytes()
    site.settings["POSTROOM"] = {"databases": ["default", "other"]}

    site.manage("migrate", "--database", "other")

    assert b"postroom_outbox" in (tmp_path / "other.db").read_bytes()


@soak
def test_store_connects_as_django_does(tmp_path, postgresql):
    user, owner = f"a:b@{uuid4().hex[:8]}", f"owner_{uuid4().hex[:8]}"
    default = on_server(
        postgresql, options="-c search_path=app", assume_role=owner, sslmode="prefer"
    ) | {"USER": user, "PASSWORD": "p@ss/w:o?r#d %41 é"}
    site = Site(tmp_path, default, POSTROOM={"broker": "sqlite:///broker.db"})
    with psycopg.connect(postgresql, autocommit=True) as admin:
        admin.execute(f"create role {owner}; create schema app authorization {owner}")
        login = f"login noinherit password '{default['PASSWORD']}'"
        admin.execute(f'create role "{user}" {login} in role {owner}')
        try:
            site.manage("migrate")
            site.manage("shell", "-c", PUT)

            printed = site.manage("postroom", "doctor", code=1)  # no relay is running
            site.manage("postroom", "relay", "--until-empty")

            assert admin.execute("select state from app.postroom_outbox").fetchall() == [("sent",)]
            assert "ss%2Fw" not in printed
        finally:
            admin.execute(f'drop owned by {owner}; drop role "{user}", {owner}')


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        pytest.param({"POSTROOM": {"brokr": "memory:"}}, "E001.*did you mean.*broker", marks=soak),
        pytest.param({"POSTROOM": {"BROKER": "memory:"}}, "E001.*mean 'broker'", marks=soak),
        pytest.param(
            {"DATABASES": {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "a"}}},
            "W002.*no broker is configured",
            marks=soak,
        ),
        pytest.param({"POSTROOM": {"broker": "nope://"}}, "E001.*unknown scheme", marks=soak),
        pytest.param({"POSTROOM": {"store": "memory:"}}, "E001.*from DATABASES", marks=soak),
        pytest.param({"POSTROOM": {"databases": "other"}}, "E001.*list of aliases", marks=soak),
        pytest.param({"POSTROOM": {"databases": ["othr"]}}, "E001.*'other'", marks=soak),
        pytest.param({"POSTROOM": "postroom.toml"}, "E001.*must be a dict", marks=soak),
        ({"DATABASES": {}}, "E002.*SQLite, PostgreSQL, MySQL"),
        pytest.param(
            {"DATABASES": {"default": {**SQLITE, "NAME": "a.db", "OPTIONS": {}}}},
            "W001",
            marks=soak,
        ),
    ],
)
def test_system_check(tmp_path, settings, expected):
    site = Site(tmp_path, ROOT_URLCONF=None, **settings)

    printed = site.manage("check", "--fail-level", "WARNING", code=1)

    assert re.search(expected, printed), printed


@soak
def test_commands_cover_every_database_and_suggest_the_commands_of_django(tmp_path):
    routes = [{"consumers": ["billing"]}]
    site = Site(tmp_path, POSTROOM={"databases": ["default", "other"], "routes": routes})
    site.manage("migrate")

    for command, code in (("status", 3), ("doctor", 1)):
        printed = site.manage("postroom", command, code=code)
        assert "`python -m django migrate --database other`" in printed

    site.manage("migrate", "--database", "other")
    (tmp_path / "local.py").write_text(
        "from shop.billing import *\n"
        "first = DjangoConsumer('billing', broker=None, handlers=billing.handlers)\n"
        "other = DjangoConsumer('billing', broker=None, using='other')\n"
        "other.on(Placed)(lambda event, _: print('handled', event.order))\n"
    )
    put = "with transaction.atomic('other'): put(Placed('7'), using='other')"
    site.manage("shell", "-c", f"from local import *\nfrom django.db import transaction\n{put}")

    printed = site.manage("postroom", "consume", "local:first", "local:other", "--until-empty")

    assert "handled 7" in printed
    site.settings["POSTROOM"]["consumers"] = ["local:first", "local:other"]
    assert "no problems found" in site.manage("postroom", "status")


@soak
def test_command_has_its_own_help_options_and_exit_codes(tmp_path):
    site = Site(tmp_path)

    assert "python -m django postroom" in site.manage("help", "postroom")
    assert "--until-empty" in site.manage("postroom", "relay", "--help")
    assert site.manage("postroom", "--version").startswith("postroom ")
    assert "No such option" in site.manage("postroom", "status", "--nope", code=2)
    site.manage("postroom", "init", "--settings", "site_settings")
    assert not (tmp_path / "postroom.toml").exists()
    assert "--settings" in site.manage("postroom", "show", "--", "--settings", code=4)
    site.manage("migrate")
    site.settings["POSTROOM"] = {"relay": {"batch": "many"}}
    assert "POSTROOM" in site.manage("postroom", "status", code=2)


@pytest.mark.parametrize(
    ("vendor", "settings", "expected"),
    [
        ("sqlite", {"NAME": Path("/srv/my shop.db")}, "sqlite:////srv/my%20shop.db"),
        ("sqlite", {"NAME": "file:/srv/a%20b.db?mode=rw"}, "sqlite:////srv/a%20b.db"),
        ("sqlite", {"NAME": "file:memorydb_default?mode=memory&cache=shared"}, IN_MEMORY),
        (
            "postgresql",
            {"NAME": "a/b", "USER": "u", "PASSWORD": "@:/", "HOST": "db", "PORT": 5433},
            "postgresql://u:%40%3A%2F@db:5433/a%2Fb",
        ),
        (
            "postgresql",
            {"NAME": "shop", "HOST": "/run/postgresql", "PORT": "5433"},
            "postgresql:///shop?host=%2Frun%2Fpostgresql&port=5433",
        ),
        ("postgresql", {"NAME": "shop", "HOST": "::1"}, "postgresql:///shop?host=%3A%3A1"),
        (
            "postgresql",
            {"NAME": "", "OPTIONS": {"service": "shop", "pool": True, "isolation_level": 3}},
            "postgresql:///?service=shop",
        ),
        (
            "mysql",
            {"NAME": "a/b", "USER": "u", "PASSWORD": "@:/", "HOST": "::1", "PORT": 3307},
            "mysql://u:%40%3A%2F@[::1]:3307/a%2Fb",
        ),
        (
            "mysql",
            {"NAME": "shop", "USER": "u", "HOST": "/run/my.sock", "OPTIONS": {"charset": "utf8"}},
            "mysql://u@localhost/shop?unix_socket=%2Frun%2Fmy.sock",
        ),
        (
            "mysql",
            {"NAME": "a", "HOST": "db", "OPTIONS": {"user": "u", "db": "b", "ssl": {"ca": "c"}}},
            "mysql://u@db/b?ssl_ca=c",
        ),
        (
            "mysql",
            {"NAME": "a", "USER": "u", "OPTIONS": {"ssl": {"cipher": "c"}, "init_command": "x"}},
            "mysql://u@localhost/a?ssl_verify_cert=False",
        ),
        (
            "mysql",
            {"NAME": "a", "USER": "u", "OPTIONS": {"ssl_mode": "VERIFY_CA", "ssl": {"ca": "c"}}},
            "mysql://u@localhost/a?ssl_mode=VERIFY_CA&ssl_ca=c",
        ),
    ],
)
def test_store_url(vendor, settings, expected):
    empty = {"USER": "", "PASSWORD": "", "HOST": "", "PORT": "", "OPTIONS": {}}
    connection = SimpleNamespace(vendor=vendor, settings_dict=empty | settings)

    assert store_url(connection, {}) == expected
    assert open_store(expected).name == vendor


def test_store_url_reads_the_option_file_of_mysql(tmp_path):
    (tmp_path / "my.cnf").write_text(
        "[client]\ndatabase = shop # live\nuser=ann\npassword = 'a#b'\nssl-ca = ca.pem\ncompress\n"
        "# host = old\n[mysqld]\nport = 1\n"
    )
    options = {"read_default_file": tmp_path / "my.cnf"}
    settings = {"NAME": "", "USER": "bob", "PASSWORD": "", "HOST": "", "PORT": ""}
    connection = SimpleNamespace(vendor="mysql", settings_dict={**settings, "OPTIONS": options})

    url = store_url(connection, {"host": "db", "prefix": "x_"})

    assert url == "mysql://bob:a%23b@db/shop?ssl_ca=ca.pem&prefix=x_"


def relay_with_credentials_from_the_backend(folder, default):
    vault = {"user": default["USER"], "password": default["PASSWORD"]}
    without_login = default | {"ENGINE": "vault", "USER": "expired", "PASSWORD": ""}
    site = Site(folder, without_login, VAULT=vault, VAULT_ENGINE=default["ENGINE"])
    site.settings["POSTROOM"] = {"broker": "sqlite:///broker.db"}
    relay = "call_command('postroom', 'relay', '--until-empty')"
    consume = "call_command('postroom', 'consume', 'shop.billing:billing', '--until-empty')"

    assert "1 handled" in site.manage("shell", "-c", f"{MIGRATE}; {PUT}; {relay}; {consume}")


@soak
def test_backend_supplies_the_credentials_on_postgresql(tmp_path, postgresql):
    relay_with_credentials_from_the_backend(tmp_path, on_server(postgresql))


@soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient"]))
def test_backend_supplies_the_credentials_on_mysql(tmp_path, case):
    with mysql.database(case[1].url) as url:
        relay_with_credentials_from_the_backend(tmp_path, on_mysql(url))
