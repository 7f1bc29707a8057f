"""What the person on call does in Chromium, on a phone and on a laptop."""

import re
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from playwright.async_api import expect

from postroom import Message, Postroom
from postroom.app import loss_watch
from postroom.operations import Operations
from postroom.operations.reconcile import in_flight
from postroom.web.demo import running_shop
from tests.support import rabbitmq
from tests.support.browser import assert_legible, browsing
from tests.support.dead_letters import RABBITMQ
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until
from tests.web.visitor import LISTS

pytestmark = [pytest.mark.slow, pytest.mark.soak]
PHONE, LAPTOP = 390, 1280
each_width = pytest.mark.parametrize("width", [PHONE, LAPTOP])


class Billing:
    """An application with one consumer; a message's payload is its number."""

    def __init__(self, app):
        self.postroom, self.billed, self.failing = app, [], set()
        self.consumer = app.consumer("billing", lease="3s", errors={LookupError: "dead"})
        self.consumers = [self.consumer]

        @self.consumer.on("order")
        def bill(message):
            if (number := int(message.payload)) in self.failing:
                raise LookupError("the customer is unknown")
            self.billed.append(number)

    def running(self):
        return self.postroom.running_consumer(self.consumer)

    def put(self, *numbers, key=None):
        messages = [
            Message(type="order", key=key or f"order-{number}", payload=b"%d" % number)
            for number in numbers
        ]
        with self.postroom.begin() as session:
            self.postroom.put(session, *messages)
        return [message.id for message in messages]

    async def send(self, *numbers, key=None):
        ids, relay = self.put(*numbers, key=key), self.postroom.relay()
        while not (await relay.step()).idle:
            pass
        await relay.leave()
        return ids

    async def handle(self, *numbers):
        async with self.running():
            ids = await self.send(*numbers)
            await until(lambda: set(numbers) <= set(self.billed))
        return ids

    async def park(self, dead, held, key):
        """Return the id of a dead letter that has one message held behind it."""

        async def is_held():
            (inbox,) = (await Operations(self.postroom).status()).consumers
            return inbox.counts["held"] and inbox.counts["dead"]

        self.failing.add(dead)
        head, _ = await self.send(dead, held, key=key)
        await until(is_held)
        return head

    async def lose(self, number, *, behind=0):
        """Make the broker lose a message; `behind` queued ones precede it, and stay."""
        (lost,) = await self.send(number)
        async with self.postroom.broker.subscribe(["order"], group="billing", prefetch=9) as queue:
            *_, delivery = [await anext(queue) for _ in range(behind + 1)]
            assert delivery.message.id == lost
            await delivery.ack()
        return lost


@asynccontextmanager
async def opened(store, broker):
    async with Postroom.from_url(store, broker=broker) as app:
        await app.store.migrate()
        yield Billing(app)


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    for name in ("ROUND", "_OVERDUE"):
        monkeypatch.setattr(loss_watch, name, timedelta(milliseconds=200))
    monkeypatch.setattr("postroom.app.runner.ROUND", timedelta(milliseconds=200))
    monkeypatch.setattr(in_flight, "WATCH", 1)


@pytest.fixture
async def billing(tmp_path):
    async with opened(f"sqlite:///{tmp_path}/shop.db", f"sqlite:///{tmp_path}/queue.db") as found:
        yield found


def finding(page, text):
    return page.locator(".reasons li").filter(has_text=text)


async def click(page, name, role="link"):
    """Use a control of the page's content, and check the page that it leads to."""
    async with page.expect_navigation():
        await page.locator("main").get_by_role(role, name=name, exact=True).first.click()
    await assert_legible(page)


async def shows(page, text):
    await expect(page.locator("main")).to_contain_text(text)
    await assert_legible(page)


@each_width
@pytest.mark.one_case
async def test_each_problem_has_its_cause_its_step_and_its_messages(tmp_path, width):
    expected = {
        "shipping: 12 dead, the first because CarrierError": (12, "consumer shipping"),
        "billing: 4 dead, the first because CardProcessorError": (4, "consumer billing"),
        "billing: 1 more blocked key, 4 in all": (4, "consumer billing"),
        "shipping: messages wait, because OutOfStockError": (1, "order-1042"),
    }
    async with running_shop(tmp_path, traffic=False) as shop, browsing(shop, width) as page:
        for url in ("", "doctor"):
            for text, (count, each_row) in expected.items():
                await page.goto(url)
                await expect(finding(page, text).locator(".step")).to_contain_text("Fix the")
                await finding(page, text).get_by_role("link").click()
                rows = page.locator("table").last.locator("tbody tr")
                await expect(rows).to_contain_text([each_row] * count)
                await expect(rows).to_have_count(count)
            await page.goto(url)
            await expect(page.locator("main")).not_to_contain_text("No problems")
            await assert_legible(page)

        await finding(page, "billing: key order-1007 is blocked").get_by_role("link").click()
        await shows(page, "card processor timed out after 30 s for order-1007")
        await click(page, "Replay")
        await click(page, "Replay 1 dead letter", "button")
        await page.goto("")
        await expect(finding(page, "order-1007")).to_have_count(0)
        await expect(finding(page, "shipping: 10 more blocked keys, 13 in all")).to_be_visible()
        await expect(page.locator(".tiles")).to_contain_text("Blocked keys16")


@each_width
async def test_a_stopped_consumer_and_a_missing_relay_are_problems(billing, width):
    await billing.handle(0)
    await billing.send(1, 2, 3, 4, 5)
    (unsent,) = billing.put(6)

    async with browsing(billing, width) as page:
        for url in ("doctor", ""):
            await page.goto(url)
            await expect(finding(page, "5 messages and no consumer")).to_contain_text("Run it")
            await expect(page.locator("main")).not_to_contain_text(re.compile("Healthy|No probl"))
        await expect(page.locator(".tiles")).to_contain_text("Backlog6")
        await finding(page, "1 unsent and no relay alive").get_by_role("link").click()

        await expect(page.locator("tbody tr")).to_have_text([re.compile(unsent)])


async def discard_a_dead_letter(page, billing):
    discarded = await billing.park(1, 2, "order-7")
    await page.goto("held?route=inbox:billing")

    await click(page, "Discard")
    await shows(page, "Held behind it: 1 message, which will then run without it.")
    await click(page, "Discard 1 dead letter", "button")
    await shows(page, "Discarded 1 of 1")
    await click(page, "Back to the list")

    await expect(page).to_have_url(re.compile(r"/held\?route=inbox:billing$"))
    await until(lambda: 2 in billing.billed)
    assert 1 not in billing.billed
    return discarded


@each_width
async def test_a_discard_says_what_runs_without_it_and_its_outcome_stays(billing, width):
    await billing.handle(0)
    async with billing.running(), browsing(billing, width) as page:
        discarded = await discard_a_dead_letter(page, billing)

        await page.goto("search")
        await page.get_by_label("Key", exact=True).fill("order-7 ")
        await click(page, "Search", "button")
        row = page.get_by_role("row").filter(has_text=discarded)
        await row.get_by_role("link", name="See the outcome").click()
        await expect(page.locator(".way")).to_contain_text("Discarded by web:alice")

        await page.get_by_role("searchbox").fill("order-0 ")
        async with page.expect_navigation():
            await page.keyboard.press("Enter")
        await click(page, "See the outcome")
        await expect(page.locator(".way")).to_contain_text(re.compile(r"Handled \w+ ago"))
        await expect(page.locator(".way")).not_to_contain_text("known")


@each_width
async def test_the_way_back_from_a_message_leads_to_the_filtered_list(tmp_path, width):
    async with running_shop(tmp_path, traffic=False) as shop, browsing(shop, width) as page:
        for url, button in (("dead?route=inbox:shipping", "Replay"), ("search?state=dead", None)):
            await page.goto(url)
            listed = page.url
            await click(page, "shop.order-placed")
            await click(page, "Replay")
            if button:
                await click(page, "Replay 1 dead letter", "button")
            await click(page, "Back to the list" if button else "Cancel")
            assert page.url == listed


async def pause(page):
    await page.goto("")
    await click(page, "Pause billing")
    await page.get_by_label("Reason").fill("bad release")
    await click(page, "Pause", "button")
    await page.reload()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Consumer billing is paused")
    await shows(page, "bad release")
    await page.goto("workers")
    await shows(page, "paused by web:alice")
    await expect(page.locator("main")).not_to_contain_text(re.compile("[Rr]unning"))


@each_width
async def test_a_pause_shows_on_every_page(billing, width):
    await billing.handle(0)
    async with billing.running(), browsing(billing, width) as page:
        await pause(page)
        await billing.send(1)

        await page.goto("")
        await finding(page, "paused by web:alice").get_by_role("link", name="Resume").click()
        await click(page, "Resume", "button")
        await page.reload()

        await shows(page, "Consumer billing is not paused")
        await until(lambda: 1 in billing.billed)


async def test_every_page_is_legible_at_every_width(tmp_path):
    async with running_shop(tmp_path, traffic=False) as shop, browsing(shop) as page:
        actor = "web:alexandra.montgomery@operations.example.com"
        for route in ("inbox:billing", "default"):
            operations = Operations(shop.postroom)
            await operations.pause(route=route, actor=actor, consumers=shop.consumers)
        await shows(page, "paused by web:alexandra")
        await page.goto("reconcile")
        await click(page, "Compare", "button")
        await shows(page, "sent messages:")
        await page.goto("search?key=order-1007&state=dead")
        message = await page.locator("[data-row]").get_attribute("href")

        for url in (*LISTS, message, "preview?action=discard"):
            await page.goto(url)
            # 961 and 1217 are the narrowest widths with tables, and with the side bar.
            for width in (320, PHONE, 880, 961, 1217, LAPTOP):
                await page.set_viewport_size({"width": width, "height": 720})
                await assert_legible(page)


async def repair(page, lost):
    await click(page, "Compare", "button")
    await shows(page, ": 1 missing")
    await expect(page.locator("table").last.locator("tbody tr")).to_have_text([re.compile(lost)])
    await click(page, "Deliver 1 missing message", "button")
    await shows(page, "Stored 1 message")


@each_width
async def test_a_lost_message_leads_to_its_repair(billing, width):
    await billing.handle(0)
    lost = await billing.lose(1)

    async with browsing(billing, width) as page:
        await page.goto(f"message?id={lost}")
        await shows(page, "Reconcile tells whether it is lost")
        async with billing.running():
            await page.goto("")
            await shows(page, "postroom reconcile billing --from billing --repair")
            await expect(finding(page, "never reached it").get_by_role("link")).to_have_text(
                "Reconcile"
            )
            await page.goto(f"message?id={lost}")
            await shows(page, "Lost: it never arrived")
            await click(page, "Reconcile")
            await expect(page.get_by_label("Consumer")).to_have_value("billing")
            await repair(page, lost)

            await until(lambda: billing.billed == [0, 1])


@pytest.mark.parametrize("store", needed(postgresql_servers(), "PostgreSQL"))
@pytest.mark.parametrize("broker", RABBITMQ)
async def test_dead_letters_a_pause_and_a_loss_in_a_backlog_on_servers(store, broker):
    with database(store.url) as url, rabbitmq.sandbox(broker.url) as sandbox:
        async with (
            opened(url, f"{sandbox.url}?declare=true") as billing,
            browsing(billing, refusals=1) as page,
        ):
            await billing.handle(0)
            async with billing.running():
                await discard_a_dead_letter(page, billing)
                await billing.park(3, 4, "order-8")
                billing.failing.clear()
                await page.goto("")
                await finding(page, "1 dead, because LookupError").get_by_role("link").click()
                await click(page, "Replay all")
                await click(page, "Replay 1 dead letter", "button")
                await until(lambda: billing.billed == [0, 2, 3, 4])
                await pause(page)
            await billing.send(10, 11)
            lost = await billing.lose(12, behind=2)
            await billing.send(13, 14)

            async with billing.running():
                await page.goto("reconcile")
                await click(page, "Compare", "button")
                await shows(page, "sent messages:")
                await shows(page, "caught up")
                await expect(page.locator("main")).not_to_contain_text("none missing")
                await expect(page.get_by_role("button", name="Deliver")).to_have_count(0)

                await page.goto("")
                await click(page, "Resume billing")
                await click(page, "Resume", "button")
                await shows(page, "has lost at least 1 message")
                await Operations(billing.postroom).resume("billing", actor="ada", force=True)
                await until(lambda: {10, 11, 13, 14} <= set(billing.billed))
                await page.goto("")
                await finding(page, "1 sent message never reached it").get_by_role("link").click()
                await repair(page, lost)
                await until(lambda: 12 in billing.billed)
                await click(page, "Compare", "button")
                await shows(page, "none missing")

            assert sorted(billing.billed) == [0, 2, 3, 4, 10, 11, 12, 13, 14]
