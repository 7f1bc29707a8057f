"""The console in Chromium, on the shop of the demo."""

import re

import pytest
from playwright.async_api import expect

from postroom import Query, State
from postroom.desk.desk import Desk
from postroom.web.demo import running_shop
from tests.support.browser import browsing
from tests.web.visitor import LISTS

pytestmark = pytest.mark.slow


@pytest.mark.soak
async def test_find_an_order_read_why_it_died_and_replay_it(tmp_path):
    async with running_shop(tmp_path, traffic=False) as shop, browsing(shop) as page:
        await expect(page.get_by_role("heading", name="Degraded")).to_be_visible()
        await page.keyboard.press("/")
        await page.keyboard.type("order-1007\n")
        dead = page.get_by_role("row").filter(has=page.get_by_text("dead", exact=True))
        await dead.get_by_role("link", name="shop.order-placed").click()

        await expect(page.locator("pre").first).to_contain_text("card processor timed out")
        await expect(page.locator("pre").first).to_contain_text("in issue_invoice")
        await expect(page.get_by_role("heading", name="Held behind it")).to_be_visible()
        assert await shop.invoices("order-1007") == 0

        await page.get_by_role("link", name="Replay").click()
        await page.get_by_role("button", name="Replay 1 dead letter").dblclick()
        await expect(page.locator(".tiles")).to_contain_text("Done or discarded1")
        await expect(page).to_have_url(re.compile(r"/progress\?id="))
        await page.get_by_role("link", name="Open the message").click()
        await expect(page.locator(".timeline")).to_contain_text("Replayed by web:alice")
        assert await shop.invoices("order-1007") == 1

        await page.wait_for_load_state()
        await page.keyboard.type("ga")
        await expect(page).to_have_title("Audit log · Postroom")
        await expect(page.locator("tbody tr")).to_have_count(1)
        await expect(page.locator("tbody tr")).to_contain_text(
            re.compile(r"web:alice\s+replay\s+1")
        )


@pytest.mark.soak
async def test_keyboard_theme_live_updates_and_phone_width(tmp_path):
    async with running_shop(tmp_path, traffic=False) as shop, browsing(shop) as page:
        await page.goto("dead")
        replay = page.get_by_role("button", name="Replay selected")
        await expect(replay).to_be_disabled()
        await page.keyboard.type("jjjjxjx")
        await replay.click()
        await expect(page.get_by_role("heading", name="Replay 2 dead letters?")).to_be_visible()

        await page.get_by_role("button", name="Light / dark").click()
        await page.goto("")
        await expect(page.locator("html")).to_have_css("color-scheme", "dark")

        tile = page.locator(".tiles a").first
        await expect(tile).to_have_text("Dead letters16")
        await Desk(shop.postroom.store).discard(Query(states=[State.DEAD]), limit=1)
        await expect(tile).to_have_text("Dead letters15")
        await expect(page.locator("nav [data-page=dead]")).to_have_text("15")

        await page.set_viewport_size({"width": 360, "height": 740})
        await page.goto("search?key=order-1007&state=dead")
        message = await page.locator("[data-row]").get_attribute("href")
        for url in (*LISTS, message, "preview?action=replay"):
            await page.goto(url)
            assert await page.evaluate("document.documentElement.scrollWidth") == 360, url
