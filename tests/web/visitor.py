"""Use a console over ASGI, and read its pages."""

import html
import re
from contextlib import asynccontextmanager
from html.parser import HTMLParser

import httpx

from postroom.connections import run
from postroom.web import Console, User

LISTS = ("", "search", "dead", "held", "scheduled", "workers", "doctor", "reconcile", "audit")
_ACTIONS = ("pause", "resume", "trigger", "cancel", "preview", "apply")
PAGES = (*LISTS, *_ACTIONS, "message", "progress", "counts")


def console_of(postroom, *consumers, role="operator", **options):
    user = User("alice", role=role)
    return Console(postroom, *consumers, **{"authorize": lambda _: user, **options})


class Page(HTMLParser):
    def __init__(self, response):
        super().__init__()
        self.response, self.status = response, response.status_code
        self.elements, self.links, self.fields, self._words = [], [], {}, []
        self.action = None
        self.feed(response.text)
        self.text = " ".join(" ".join(self._words).split())

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        self.elements.append((tag, attributes))
        if tag == "a":
            self.links.append(["", self.response.url.join(attributes["href"])])
        elif tag == "form" and attributes.get("method") == "post":
            self.action, self.fields = self.response.url.join(attributes["action"]), {}
        elif tag == "input" and attributes.get("type") == "hidden":
            self.fields[attributes["name"]] = attributes["value"]

    def handle_data(self, data):
        self._words.append(data)
        if self.lasttag == "a" and not self.links[-1][0]:
            self.links[-1][0] = data.strip()

    def link(self, text):
        found = [url for label, url in self.links if label == text]
        assert found, self.text
        return found[0]

    def link_of(self, finding):
        """Return the first link of the first finding that has this text."""
        for item in re.findall(r"(?s)<li>.*?</li>", self.response.text):
            if finding in html.unescape(item):
                return self.response.url.join(html.unescape(re.findall('href="(.*?)"', item)[0]))
        raise AssertionError(self.text)

    @property
    def picks(self):
        return [one["value"] for _, one in self.elements if one.get("name") == "pick"]


class Visitor:
    def __init__(self, client):
        self.client = client

    async def get(self, url, /, *, status=200, **parameters):
        page = Page(await self.client.get(url, params=parameters or None))
        assert page.status == status, page.text
        return page

    async def submit(self, page, *, status=200, headers=None, **fields):
        """Send the last POST form of the page."""
        result = Page(
            await self.client.post(page.action, data=page.fields | fields, headers=headers)
        )
        assert result.status == status, result.text
        return result

    async def follow(self, page, text):
        return await self.get(page.link(text))


@asynccontextmanager
async def visiting(app, url="http://127.0.0.1/", **options):
    transport = httpx.ASGITransport(app, root_path=options.pop("root_path", ""))
    async with httpx.AsyncClient(
        transport=transport, base_url=url, follow_redirects=True, **options
    ) as client:
        yield Visitor(client)


def keep(system, *kept):
    with system._begin() as connection:
        run(connection, system.postroom.store.keep(kept))
