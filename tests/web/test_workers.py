"""The page of the workers, and cancelling from the console, with a real worker."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest
from playwright.async_api import expect

from postroom import Message, Postroom, Query, RetryPolicy, Settings, State
from postroom.consumer import heartbeat
from postroom.consumer.attempts import running
from postroom.operations import Operations
from postroom.stores.memory import MemoryStore
from tests.support.browser import browsing
from tests.support.waiting import until
from tests.support.workers import attempt_at, record
from tests.web.visitor import console_of, visiting

MARKUP = "<img src=x onerror=alert(1)>\"'"
CARD = "4242-4242"


@asynccontextmanager
async def working(monkeypatch, open_page=lambda _app: nullcontext()):
    """Yield an application with a running sensitive task, one behind it, and two that failed.

    The browser of `open_page` starts first, because a cancelled attempt waits for the programs
    that began during that attempt. The page is `app.page`.
    """
    monkeypatch.setattr(running, "LONG", 0.05)
    monkeypatch.setattr(heartbeat, "_ACTIVE", 0.05)
    store = MemoryStore()
    app = Postroom(Settings(broker="memory:"), store=store)
    once = RetryPolicy(max_attempts=1)
    consumer = app.consumer("tasks", broker=None, begin=store.begin, lease=3, retry=once)

    @app.task(name="charge", consumer=consumer, transaction=False, sensitive=True)
    async def charge(context, card: str, *, fails: bool = False):
        if fails:
            raise ValueError(card)
        context.report_progress(f"page {MARKUP}")
        await asyncio.Event().wait()

    @app.task(name="mail", consumer=consumer, transaction=False)
    async def mail(error: str = ""):
        if error:
            raise LookupError(error)

    async def is_reported():
        workers = await store.workers()
        failed = [stats for worker in workers for stats in worker.handlers if stats.failed]
        recorded = [await store.failures(stats.last_failed_id) for stats in failed]
        return len(failed) == 2 and all(recorded) and workers[0].running

    async with app, open_page(app) as app.page, app.running_consumer(consumer):
        with store.begin() as transaction:
            (long,) = charge.using(key=MARKUP).defer(transaction, CARD)
            mail.using(key=MARKUP).defer(transaction)
            charge.defer(transaction, CARD, fails=True)
            mail.defer(transaction, f"no {MARKUP}")
        await until(is_reported)
        app.long_id = long.id
        try:
            yield app
        finally:
            await Operations(app).cancel(long.id, actor="test")


async def is_cancelled(app):
    (row,) = await app.store.find(Query(ids=[app.long_id]), limit=1)
    return (row.state, row.error) == (State.DEAD, "cancelled by web:alice")


async def test_only_an_operators_confirmed_form_cancels(monkeypatch):
    async with (
        working(monkeypatch) as app,
        visiting(console_of(app)) as operator,
        visiting(console_of(app, role="viewer")) as viewer,
        visiting(console_of(app, redact=lambda *_: "hidden")) as redacted,
    ):
        page = await operator.get("workers")
        confirmation = await operator.follow(page, "Cancel")
        await operator.submit(confirmation, csrf="wrong", status=403)
        await viewer.submit(confirmation, status=403)
        await viewer.get(page.link("Cancel"), status=403)
        await operator.get("cancel", status=400)
        read_only = await viewer.get("workers")
        hidden = [await redacted.get("workers"), await redacted.get("message", id=app.long_id)]
        assert await app.store.audit(limit=1) == []
        result = await operator.submit(confirmation)
        repeated = await operator.submit(confirmation)
        assert await is_cancelled(app)

    assert f"page {MARKUP}" in page.text
    assert f"LookupError: no {MARKUP}" in page.text
    assert "Cancel" not in read_only.text
    assert not any("page <img" in page.text or "no <img" in page.text for page in hidden)
    assert "was cancelled; it is a dead letter now" in result.text
    assert "so nothing was changed" in repeated.text


@pytest.mark.slow
@pytest.mark.soak
async def test_the_pages_in_a_browser(monkeypatch, tmp_path):
    async def look(name):
        await page.screenshot(path=tmp_path / f"{name}.png", full_page=True)
        assert CARD not in await page.content()
        await expect(page.locator("main img")).to_have_count(0)
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")

    def open_page(app):
        return browsing(SimpleNamespace(postroom=app, consumers=app.consumers))

    async with working(monkeypatch, open_page) as app:
        page = app.page
        delivery = Message(id=f"id {MARKUP}", type=MARKUP, payload=b"")
        attempt = attempt_at(await app.store.now(), delivery, limit=1)
        await record(app.store, attempt, consumer="billing")
        await page.goto("")
        await look("overview")
        slow = page.get_by_role("listitem").filter(has_text="a handler has been running")
        await slow.get_by_role("link", name="Open the message").click()
        await expect(page.locator("main")).to_contain_text(f"id {MARKUP}")
        await page.goto("workers")
        for text in (f"page {MARKUP}", f"id {MARKUP}", f"LookupError: no {MARKUP}", "ValueError"):
            await expect(page.locator("main")).to_contain_text(text)
        await look("workers")
        await page.set_viewport_size({"width": 375, "height": 800})
        await look("phone")
        await page.set_viewport_size({"width": 1280, "height": 720})
        await page.get_by_role("link", name="export").click()
        await expect(page.locator("main")).to_contain_text("It has been running for")
        await look("delivery")
        await page.goto(f"message?id={app.long_id}")
        await expect(page.locator("main")).to_contain_text(f"Progress page {MARKUP}")
        await look("message")
        await page.get_by_role("link", name="Cancel").click()
        await look("confirmation")
        await page.get_by_role("button", name="Cancel the attempt").click()
        await expect(page.get_by_role("heading", name="Cancelled")).to_be_visible()
        await look("result")
        assert await is_cancelled(app)
        await page.goto("audit")
        await expect(page.locator("tbody tr")).to_have_count(2)
        await look("audit")
