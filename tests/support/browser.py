"""Open the console in Chromium."""

import asyncio
import shutil
from contextlib import asynccontextmanager

from playwright.async_api import async_playwright, expect

from postroom.web import Console, User, server
from postroom.web.token_login import TokenLogin
from tests.support.servers import missing

FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
TIMEOUT_MS = 60_000
_OVERFLOWING = """() => [document.documentElement, ...document.querySelectorAll("td, th, .card")]
    .filter((one) => one.clientWidth && one.scrollWidth > one.clientWidth + 1)
    .map((one) => `${one.tagName} ${one.innerText.slice(0, 60)}`)"""


async def assert_legible(page):
    """The page does not scroll sideways, and no text leaves its cell or card."""
    assert await page.evaluate(_OVERFLOWING) == [], (page.url, page.viewport_size)


@asynccontextmanager
async def browsing(shop, width=1280, refusals=0):
    """Serve the console, and yield a signed-in page, which may log only so many refused changes."""
    chromium = shutil.which("chromium") or shutil.which("chromium-browser") or missing("Chromium")
    login, stop = TokenLogin(User("alice", role="operator")), asyncio.Event()
    console = Console(shop.postroom, *shop.consumers, authorize=login.authorize)
    expect.set_options(timeout=TIMEOUT_MS)
    with server.listen("127.0.0.1:0") as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        serving = asyncio.create_task(server.serve(console, listener, stop))
        try:
            async with async_playwright() as playwright:
                browser = await playwright.chromium.launch(
                    executable_path=chromium, args=FLAGS, chromium_sandbox=False
                )
                page = await browser.new_page(
                    base_url=url, viewport={"width": width, "height": 720}
                )
                page.set_default_timeout(TIMEOUT_MS)
                errors, requests = [], []
                page.on("console", lambda one: one.type == "error" and errors.append(one.text))
                page.on("pageerror", lambda one: errors.append(one))  # noqa: PLW0108
                page.on("request", lambda one: requests.append(one.url))
                await page.goto(f"?token={login.token}")
                yield page
                await browser.close()
        finally:
            stop.set()
            await serving
    assert ["status of 400" in str(error) for error in errors] == [True] * refusals, errors
    assert all(one.startswith(url) for one in requests)
