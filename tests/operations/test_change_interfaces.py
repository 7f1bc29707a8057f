"""Every interface changes the same rows in the same order, with the same guard and audit log."""

import asyncio
import json
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

from postroom import Message, Query
from postroom.errors import DuplicateRisk
from postroom.operations import Selection
from postroom.operations.selection import in_route
from postroom.store import Kept, consumer_of
from postroom.store.outcome import Dead, Retry
from postroom.web.pages import actions
from tests.cli.conftest import empty_shop
from tests.cli.shop import Shop
from tests.operations.system import ACTOR, DAY
from tests.support.django_site import SQLITE, Site
from tests.web.visitor import Page, console_of, keep, visiting

__all__ = ["empty_shop"]

REFUSED = "refused"
INBOX = "inbox:billing"
METHODS = {"replay": "replay_dead", "discard": "discard_dead", "retry": "retry_waiting"}
COMMANDS = {
    "replay": "dead replay",
    "discard": "dead discard --all",
    "release": "held release --all",
    "retry": "retry",
    "discard_waiting": "discard --all",
}
IN_ADMIN = """
from django.conf import settings
from django.core.management import call_command
from django.test.utils import override_settings, setup_test_environment
from shop.admin_cases import LIST, AdminCase, Client, User, text

setup_test_environment()
override_settings(POSTROOM=settings.POSTROOM | dict(broker="memory:")).enable()
for app in ("auth", "sessions"):
    call_command("migrate", app, verbosity=0)
admin = AdminCase()
admin.client = Client()
admin.client.force_login(User.objects.create_superuser("alice"))
page = admin.preview("{case.action}", LIST + "?route={case.route}", across=True)
print(text(admin.confirm(page, **{case.form})))
"""


@dataclass(frozen=True)
class Case:
    action: str
    route: str
    expected: int | str
    days_old: int = 0
    allow_duplicates: bool = False

    @property
    def selection(self):
        return in_route(Selection(), self.route)

    @property
    def form(self):
        return {"allow_duplicates": True} if self.allow_duplicates else {}


CASES = {
    "replay": Case("replay", "default", 3),
    "replay-parked": Case("replay", "parcels", 2),
    "replay-inbox": Case("replay", INBOX, 3),
    "replay-old": Case("replay", "default", REFUSED, days_old=400),
    "replay-old-accepted": Case("replay", "default", 3, days_old=400, allow_duplicates=True),
    "replay-old-inbox": Case("replay", INBOX, 3, days_old=400),
    "discard": Case("discard", "parcels", 2),
    "discard-inbox": Case("discard", INBOX, 3),
    "release": Case("release", "parcels", 2),
    "retry": Case("retry", INBOX, 2),
    "discard_waiting": Case("discard_waiting", INBOX, 3),
}


async def method(system, case):
    make_change = getattr(system.operations, METHODS.get(case.action, case.action))
    try:
        return (await make_change(case.selection, **case.form).apply(actor=ACTOR)).count
    except DuplicateRisk:
        return REFUSED


async def token(system, case):
    preview = await system.operations.preview(case.action, case.selection)
    try:
        return (await system.operations.apply(preview.token, actor=ACTOR, **case.form)).changed
    except DuplicateRisk:
        return REFUSED


async def command_line(system, case):
    consumer, settings = consumer_of(case.route), system.postroom.settings
    words = [*COMMANDS[case.action].split(), "--yes", "--json"]
    words += ["--from", consumer] if consumer else ["--route", case.route]
    words += ["--allow-duplicates"] if case.allow_duplicates else []
    environment = {"POSTROOM_STORE": settings.store, "POSTROOM_BROKER": settings.broker}
    ended = await asyncio.to_thread(Shop(system.path).cli, *words, **environment)
    if ended.code:
        assert "would repeat the effect" in ended.err
        return REFUSED
    return json.loads(ended.out)["count"]


async def console(system, case):
    async with visiting(console_of(system.postroom)) as visitor:
        preview = await visitor.get("preview", action=case.action, route=case.route)
        page = Page(await visitor.client.post(preview.action, data=preview.fields | case.form))
    return REFUSED if page.status == 409 else int(re.search(r"ed (\d+) of ", page.text)[1])


async def django_admin(system, case):
    options = {"broker": system.postroom.settings.broker, "databases": ["default", "other"]}
    site = Site(system.path, {**SQLITE, "NAME": "shop.db"}, admin=True, POSTROOM=options)
    page = await asyncio.to_thread(site.manage, "shell", "-c", IN_ADMIN.format(case=case))
    return REFUSED if "Tick the box" in page else int(re.search(r"ed (\d+) dead letter", page)[1])


async def fill(system):
    await system.dead(2, key="a")
    await system.dead()
    await system.parked("a")
    await system.parked("b")
    dead, parked, waiting = Dead("no", blocks=False), Dead("no", blocks=True), Retry(DAY, "later")
    for key, outcome in zip("aabcde", (dead, dead, parked, waiting, waiting, None), strict=True):
        keep(system, Kept("billing", Message(type="order", key=key, payload=b"{}"), outcome, 1))


async def contents(system):
    """Return the rows in their order, and the audit log."""
    rows = await system.postroom.store.find(Query(), limit=100)
    return (
        [(row.route, row.message.id, row.state, row.blocks, row.attempts) for row in rows],
        [(record.action, record.count) for record in await system.operations.audit()],
    )


def combinations():
    for name, case in CASES.items():
        yield pytest.param(case, (token, command_line, console), id=name)
        if case.action in {"replay", "discard"}:
            yield pytest.param(case, (django_admin,), id=f"{name}-django", marks=pytest.mark.soak)


@pytest.mark.soak_except("discard-inbox", "release", "replay")
@pytest.mark.usefixtures("empty_shop")
@pytest.mark.parametrize(("case", "interfaces"), list(combinations()))
async def test_all_interfaces_agree(system, monkeypatch, case, interfaces):
    monkeypatch.setattr(actions, "_FIRST_WAIT", 60)
    await fill(system)
    if case.days_old:
        system.age(case.days_old)
    rows_before, _ = await contents(system)

    results = {}
    with (
        closing(sqlite3.connect(system.path / "shop.db")) as database,
        closing(sqlite3.connect(":memory:")) as original,
    ):
        database.backup(original)
        for interface in (method, *interfaces):
            original.backup(database)
            results[interface.__name__] = (await interface(system, case), *await contents(system))

    count, rows, audit = results["method"]
    assert results == dict.fromkeys(results, results["method"])
    assert count == case.expected
    assert (rows == rows_before) == (count == REFUSED)
    assert audit == ([] if count == REFUSED else [(case.action.removesuffix("_waiting"), count)])
