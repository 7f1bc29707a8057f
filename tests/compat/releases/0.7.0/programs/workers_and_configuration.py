"""Where commands find the application and its files, how workers end, and Alembic's guard.

docs/guides/application.md: "Every command takes `--app MODULE:NAME`, or else reads `POSTROOM_APP`
or the nearest `pyproject.toml`"
docs/reference/cli.md: "It cannot be combined with `--app`, and overrides `POSTROOM_APP` and
`pyproject.toml`."
docs/reference/settings.md: "An SQLite path is relative to the directory of `postroom.toml`, or to
the working directory if the URL comes from a variable."
docs/reference/cli.md: "`--timeout 1m` gives up with exit code 1"
docs/reference/cli.md: "2 | an invalid option, setting or consumer path"
docs/guides/application.md: "Commands cover all of `app.consumers`; to choose some, name them"
docs/reference/clients.md: "If the tables have another prefix, pass it as `prefix="shop_"`"

Expected output:

    pyproject.toml: project.db
    and POSTROOM_APP: variable.db
    and --app: flag.db
    --config: file.db True
    with a variable: here.db True
    --config and --app: exit code 2
    a module that raises: exit code 2
    no settings file beside an application: True
    doctor: 0
    consume runs no relay: 0 0
    run: 0 ['billing', 'mail'] 2 4
    --timeout: 1
    drop_tables with an unsent message: True ['shop']
    with force: []
    autogenerate sees: ['shop_orders', 'postroom_outbox']
"""

import json
from pathlib import Path

from alembic.migration import MigrationContext
from alembic.operations import Operations
from shell import forked, raised, sql
from sqlalchemy import create_engine

from postroom import Postroom
from postroom.integrations.alembic import drop_tables, ignore_tables, upgrade_tables

SHOP = """
import asyncio

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///{0}.db", broker="sqlite:///{0}-broker.db"))
begin = sqlite3_transactions("{0}.db")
for name in ["billing", "mail"]:
    app.consumer(name, begin=begin).on("order")(lambda _order: None)


@app.consumer("slow", begin=begin).on("order", transaction=False, timeout="5s")
async def hang(_order):
    await asyncio.Event().wait()


if __name__ == "__main__":
    with begin() as connection:
        app.put(connection, 1, 2, type="order", key="42")
"""


def command(line):
    result = forked(f"{line} --json")
    return result.returncode, json.loads(result.stdout or "{}")


def store_of(line):
    code, result = command(line)
    return Path(result["store"]).name if result else f"exit code {code}"


def configuration():
    for name in ["flag", "variable", "project"]:
        Path(f"{name}.py").write_text(SHOP.format(name))
    Path("broken.py").write_text("1 / 0")
    Path("etc").mkdir()
    Path("etc/shop.toml").write_text('store = "sqlite:///file.db"\nbroker = "sqlite:///broker.db"')
    Path("pyproject.toml").write_text('[tool.postroom]\napp = "project:app"')
    variable, config = "POSTROOM_APP=variable:app postroom init", "--config etc/shop.toml"
    print("pyproject.toml:", store_of("postroom init"))
    print("and POSTROOM_APP:", store_of(variable))
    print("and --app:", store_of(f"{variable} --app flag:app"))
    print("--config:", store_of(f"{variable} {config}"), Path("etc/file.db").exists())
    print(
        "with a variable:",
        store_of(f"POSTROOM_STORE=sqlite:///here.db postroom init {config}"),
        Path("here.db").exists(),
    )
    print("--config and --app:", store_of(f"postroom init --app flag:app {config}"))
    print("a module that raises:", store_of("postroom init --app broken:app"))
    print("no settings file beside an application:", not Path("postroom.toml").exists())


def workers():
    print("doctor:", command("postroom doctor")[0])
    forked("python project.py").check_returncode()
    code, result = command("postroom consume billing --until-empty")
    print("consume runs no relay:", code, result["handled"])
    code, result = command("postroom run billing mail --until-empty")
    print("run:", code, result["consumers"], result["sent"], result["handled"])
    print("--timeout:", command("postroom consume slow --until-empty --timeout 3s")[0])


def migrate(function, **options):
    engine = create_engine("sqlite:///alembic.db")
    with engine.begin() as connection, Operations.context(MigrationContext.configure(connection)):
        function(**options)
    engine.dispose()


def alembic():
    def tables():
        names = sql("alembic.db", "select name from sqlite_master where type = 'table'")
        return sorted({name.partition("_")[0] for name in names} - {"sqlite"})

    migrate(upgrade_tables, version=9, prefix="shop_")
    app = Postroom.from_url("sqlite:///alembic.db?prefix=shop_")
    with app.begin() as session:
        app.put(session, {}, type="order")
    print(
        "drop_tables with an unsent message:",
        raised(migrate, drop_tables, prefix="shop_") != "nothing",
        tables(),
    )
    migrate(drop_tables, prefix="shop_", force=True)
    print("with force:", tables())
    include = ignore_tables(prefix="shop_")
    names = ["shop_outbox", "shop_orders", "postroom_outbox"]
    print(
        "autogenerate sees:",
        [name for name in names if include(name, "table", {"schema_name": None})],
    )


configuration()
workers()
alembic()
