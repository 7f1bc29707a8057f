"""What keeps tasks correct across a deploy, a failover or a batch."""

import asyncio
import re
from pathlib import Path

import pytest
import sqlalchemy as sa

from postroom import Postroom
from postroom.connections import separate_commits
from postroom.message.derived_ids import follow_up_id
from postroom.operations import Operations
from tests.cli.conftest import postgresql  # noqa: F401
from tests.support.tasks import TWICE, Shop, application, run_all
from tests.tasks.conftest import engine_url


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield from application(f"sqlite:///{tmp_path}/shop.db")


async def rehearse(app, **options):
    async with app:
        return await Operations(app).rehearse(**options)


def deploy(function):
    app = Postroom.from_engine(sa.create_engine("sqlite:///shop.db", poolclass=sa.NullPool))
    app.task(name="ship")(function).on_failure(lambda _error, **_: None)
    return app


def retyped(customer: int): ...


def renamed(user: str = ""): ...


def extended(customer: str, note: str = ""): ...


@pytest.mark.parametrize(
    ("function", "verdict"), [(retyped, "undecodable"), (renamed, "no_handler"), (extended, "ok")]
)
async def test_rehearse_decodes_calls_and_hooks_with_the_parameters(app, function, verdict):
    shop = Shop(app)
    shop.broken.add("refund")
    shop.order()
    await run_all(app)

    rehearsal = await rehearse(deploy(function))

    assert {(row.type, row.result) for row in rehearsal.types} == {
        ("postroom:tasks:ship", verdict),
        ("postroom:tasks:ship:failed", verdict),
    }
    assert not (await rehearse(deploy(function), ignore=["ship*"])).failures


async def test_rehearse_hides_the_arguments_of_a_sensitive_call(app):
    Shop(app, sensitive=True, key=None).order("hunter2")

    rehearsal = await rehearse(deploy(retyped))

    assert rehearsal.failures == 1
    assert "hunter2" not in repr(rehearsal)


async def key_of_the_second_task(database, **consumer_options):
    app = Postroom.from_engine(sa.create_engine(f"sqlite:///{database}", poolclass=sa.NullPool))
    if consumer_options:
        app.consumer("tasks", broker=None, **consumer_options)
    keys = []

    @app.task(transaction=False)
    def notify(context):
        keys.append(context.idempotency_key("mail"))

    @app.task
    def ship(context):
        notify.defer(context)
        notify.defer(context.connection.connection())

    async with app:
        await app.store.migrate()
    with app.begin() as session:
        ship.defer(session)
    with app.begin() as session:
        session.execute(sa.text("update postroom_outbox set id = 'the first call'"))
    await run_all(app)
    return sorted(keys)


@pytest.mark.parametrize(
    ("options", "is_same"), [({}, True), ({"poll": "20ms"}, True), ({"derive_ids": False}, False)]
)
async def test_a_chained_task_keeps_its_idempotency_key_on_a_standby(
    tmp_path, monkeypatch, options, is_same
):
    monkeypatch.chdir(tmp_path)

    first = await key_of_the_second_task(tmp_path / "primary.db", **options)
    second = await key_of_the_second_task(tmp_path / "standby.db", **options)

    assert (first == second) is is_same


def test_the_guides_middleware_gives_each_message_of_a_batch_its_own_tenant(
    postgresql,  # noqa: F811
    tmp_path,
    monkeypatch,
):
    guide = (Path(__file__).parents[2] / "docs/guides/middleware.md").read_text()
    (example,) = re.findall(
        r"```python\n(@billing.middleware\ndef set_tenant.*?)```", guide, re.DOTALL
    )
    monkeypatch.chdir(tmp_path)
    app = Postroom.from_engine(sa.create_engine(engine_url(postgresql), poolclass=sa.NullPool))
    billing = app.consumer("billing", broker=None, batch=8, concurrency=1)
    exec(example, {"billing": billing, "text": sa.text})  # noqa: S102
    tenants = ["acme", "", "globex", ""]
    seen = []

    @app.task(consumer=billing)
    def bill(context, tenant: str):
        sql = sa.text("select current_setting('app.tenant'), txid_current()")
        seen.append((tenant, *context.connection.execute(sql).one()))

    async def run():
        async with app:
            await app.store.migrate()
        with app.begin() as session:
            for tenant in tenants:
                bill.using(headers={"tenant": tenant} if tenant else None).defer(session, tenant)
        await run_all(app)

    asyncio.run(run())

    assert sorted(row[:2] for row in seen) == sorted(zip(tenants, tenants, strict=True))
    assert len({transaction for *_, transaction in seen}) < len(tenants)


@pytest.mark.parametrize("transaction", [False, True])
async def test_each_attempt_keeps_the_calls_of_its_own_transactions(
    postgresql,  # noqa: F811
    transaction,
):
    app = Postroom.from_engine(sa.create_engine(engine_url(postgresql), poolclass=sa.NullPool))
    runs = []

    @app.task
    def reindex():
        runs.append(None)

    @app.task(transaction=transaction, retry=TWICE)
    def import_page():
        with separate_commits(), app.begin() as session:
            reindex.defer(session)
            reindex.defer(session.connection())
        raise TimeoutError

    async with app:
        await app.store.migrate()
    with app.begin() as session:
        import_page.defer(session)
    await run_all(app)

    assert len(runs) == 4


async def test_each_attempt_of_a_task_builds_its_webhooks_with_new_ids(app):
    ids = []

    @app.task(retry=TWICE)
    def import_page():
        ids.append(follow_up_id(("webhook",), b""))
        raise TimeoutError

    with app.begin() as session:
        import_page.defer(session)
    await run_all(app)

    assert len(set(ids)) == 2
