"""Dead letters in the admin, made by real relays and consumers; run by Django's test runner."""

import asyncio
import html
import re
import socket
from datetime import timedelta
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import skipUnless
from unittest.mock import patch

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.test import Client, TransactionTestCase, tag

from postroom import Message, Postroom
from postroom.integrations.django import get_postroom, put
from postroom.integrations.django.conf import settings_of
from postroom.integrations.django.store_url import IN_MEMORY, store_url
from postroom.integrations.django.tables import outbox_entries
from postroom.message import SENSITIVE
from postroom.operations import Operations
from postroom.store.workers import RunningAttempt, Worker
from shop.failing import errors
from shop.models import Invoice

LIST = "/admin/postroom/deadletter/"
SUPPORT = "/support/postroom/deadletter/"
CONSUMERS = {"shop.placed": "billing", "shop.audited": "audit", "shop.moved": "elsewhere"}
MARKUP = "<img src=x>'\"/_5F?#"


def command(*words):
    call_command("postroom", *words, "--until-empty", stdout=StringIO(), stderr=StringIO())


def send(*messages):
    with transaction.atomic():
        put(*messages)
    command("relay")


async def publish(foreign):
    """Publish as another service would, with an id that `put` refuses."""
    async with Postroom(settings_of("default")) as postroom:
        await postroom.broker.publish([foreign], timeout=timedelta(seconds=30))


def consume(name="billing"):
    command("consume", f"shop.failing:{name}")


def message(key, kind="shop.placed", **fields):
    return Message(**{"type": kind, "key": key, "payload": b'{"card":"4242"}'} | fields)


def fail(*messages, error=None):
    """Have a consumer give up on these messages."""
    errors.update({one.key: error or TimeoutError(f"no answer for {one.key}") for one in messages})
    send(*messages)
    consume(CONSUMERS[messages[0].type])
    errors.clear()


def tenants():
    return {"acme": store_url(connections["other"], {})}


def audit_log():
    async def read():
        async with Postroom(settings_of("default")) as postroom:
            return await postroom.store.audit(limit=10)

    return [(one.action, one.actor, one.count) for one in asyncio.run(read())]


async def heartbeat():
    """List a delivery with markup in each field; return who has cancelled it."""
    async with Postroom(settings_of("default")) as postroom:
        now = await postroom.store.now()
        attempt = RunningAttempt(
            message_id=MARKUP,
            type=MARKUP,
            handler=MARKUP,
            key=MARKUP,
            attempt=1,
            started_at=now - timedelta(seconds=3),
            progress=f"row {MARKUP}",
        )
        worker = Worker(
            name="w",
            consumer="billing",
            host="web-1",
            pid=412,
            version="0.5.0",
            concurrency=1,
            state="running",
            started_at=now,
            seen_at=now,
            valid_seconds=600,
            running=[attempt],
        )
        await postroom.store.record_worker(worker, forget=())
        return list((await postroom.store.cancellations("billing")).values())


def text(response):
    assert response.status_code == 200, response
    return html.unescape(response.content.decode())


def letters(response):
    return response.context["cl"].result_list


def keys(response):
    return sorted(one.dead.message.key for one in letters(response))


def link(response, label):
    """Return the target of the only link whose text has the label."""
    links = re.findall(r'<a href="([^"]*)"[^>]*>(.*?)</a>', response.content.decode())
    [target] = (html.unescape(href) for href, inner in links if label in html.unescape(inner))
    return response.request["PATH_INFO"] + target if target.startswith("?") else target


def selection(action, picked, *, across=False):
    references = [one.pk for one in picked]
    return {
        "action": action,
        "index": 0,
        "select_across": int(across),
        "_selected_action": references,
    }


def form(page):
    return page.context["apply_url"], {"confirmation": page.context["confirmation"]}


class AdminCase(TransactionTestCase):
    databases = "__all__"

    def setUp(self):
        self.broker = Path(self.enterContext(TemporaryDirectory())) / "broker.db"
        self.configure()
        self.log_in("view", "replay", "discard")

    def configure(self, **options):
        self.enterContext(self.settings(POSTROOM={"broker": f"sqlite:///{self.broker}", **options}))

    def log_in(self, *actions):
        self.user = User.objects.create(username="-".join(["ops", *actions]), is_staff=True)
        codes = [f"{action}_deadletter" for action in actions]
        self.user.user_permissions.set([Permission.objects.get(codename=one) for one in codes])
        self.client.force_login(self.user)

    def preview(self, action, url=LIST, *, across=False):
        """Tick every row of the page, and run the action."""
        return self.client.post(
            url, selection(action, letters(self.client.get(url)), across=across)
        )

    def confirm(self, page, **more):
        url, data = form(page)
        return self.client.post(url, data | more, follow=True)


class MainTests(AdminCase):
    def test_find_read_and_replay_once(self):
        dead = message("7", headers={"source": "checkout"})
        fail(dead, message("7"), message("8"))
        before = outbox_entries("default")

        found = self.client.get(link(self.client.get("/admin/"), "Dead letters"), {"q": " 7 "})
        detail = self.client.get(link(found, dead.id))
        page = self.client.post(
            detail.context["list_url"],
            {"action": "replay", "_selected_action": letters(found)[0].pk},
        )

        for shown in ("no answer for 7", "in write_invoice", "source: checkout", '"card": "4242"'):
            assert shown in text(detail)
        assert "Replay 1 dead letter?" in text(page)
        assert "frees 1 held message." in text(page)
        assert outbox_entries("default") == before

        assert "Replayed 1 dead letter." in text(self.confirm(page))
        assert "Replayed 0 dead letters. Skipped 1" in text(self.confirm(page))
        consume()

        assert Invoice.objects.count() == 2
        assert keys(self.client.get(LIST)) == ["8"]
        assert audit_log() == [("replay", f"django:{self.user.username}", 1)]
        assert "not among the dead letters" in text(
            self.client.get(link(found, dead.id), follow=True)
        )

    def test_each_view_checks_its_permission_and_the_csrf_token(self):
        fail(dead := message("7"))
        listed = self.client.get(LIST)
        detail, discard = link(listed, dead.id), selection("discard", letters(listed))
        apply, confirmed = form(self.client.post(LIST, discard))

        def statuses(client):
            gets = [client.get(LIST), client.get(detail)]
            posts = [client.post(LIST, discard), client.post(apply, confirmed)]
            return [one.status_code for one in gets + posts]

        strict = Client(enforce_csrf_checks=True)
        strict.force_login(self.user)
        assert statuses(strict) == [200, 200, 403, 403]
        assert statuses(Client()) == [302] * 4
        assert (self.client.get(apply).status_code, self.client.post(detail).status_code) == (
            405,
            405,
        )
        self.user.user_permissions.remove(Permission.objects.get(codename="discard_deadletter"))
        assert statuses(self.client) == [200, 200, 302, 403]
        assert "Discard" not in text(self.client.get(LIST)) + text(self.client.get(detail))
        self.log_in("view", "replay")
        assert "not valid" in text(self.client.post(apply, confirmed, follow=True))
        self.log_in("view")
        assert "Replay" not in text(self.client.get(LIST)) + text(self.client.get(detail))
        self.log_in("replay", "discard")
        assert statuses(self.client) == [403] * 4
        self.log_in()
        assert statuses(self.client) == [403] * 4
        assert "postroom" not in text(self.client.get("/admin/")).lower()
        assert [one.state for one in outbox_entries("default")] == ["sent", "dead"]

    def test_a_running_attempt_is_listed_and_cancelled_after_a_confirmation(self):
        asyncio.run(heartbeat())
        page = self.client.get(link(self.client.get(LIST), "Running attempts"))
        url = page.context["rows"][0]["cancel_url"]
        confirmation = self.client.get(url)
        strict = Client(enforce_csrf_checks=True)
        strict.force_login(self.user)
        operator = self.user
        self.log_in("view")
        refusals = [strict.post(url), self.client.get(url), self.client.post(url)]
        read_only = self.client.get(LIST + "running/")
        self.log_in()
        refusals.append(self.client.get(LIST + "running/"))
        assert asyncio.run(heartbeat()) == []
        self.client.force_login(operator)
        with patch.dict(Operations.cancel.__kwdefaults__, timeout=timedelta(0)):
            result = self.client.post(url, follow=True)
        gone = self.client.get(LIST + "cancel/", {"consumer": "billing", "id": "x"}, follow=True)

        assert [refusal.status_code for refusal in refusals] == [403] * 4
        assert f"row {MARKUP}" in text(page)
        assert "pid 412 on web-1" in text(confirmation)
        assert "becomes a dead letter" in text(confirmation)
        assert not any(b"<img src=x" in shown.content for shown in (page, confirmation, result))
        assert "/cancel/" not in text(read_only)
        assert "has not confirmed it yet" in text(result)
        assert "not running now" in text(gone)
        assert asyncio.run(heartbeat()) == [f"django:{operator.username}"]
        assert audit_log() == [("cancel", f"django:{operator.username}", 1)]

    def test_a_view_cancels_as_the_reference_shows(self):
        async def cancel(settings):
            async with Postroom(settings) as app:
                return await Operations(app).cancel(MARKUP, actor="ann", timeout=timedelta(0))

        asyncio.run(heartbeat())

        assert async_to_sync(cancel)(get_postroom().settings).outcome == "requested"

    def test_markup_in_any_field_stays_text(self):
        fields = {"id": MARKUP, "headers": {MARKUP: MARKUP}, "content_type": f"json{MARKUP}"}
        payload = b'["<img src=x>", "\\ud800"]'
        dead = message(MARKUP, "<img src=x>", topic="shop.foreign", payload=payload, **fields)
        errors[MARKUP] = type("<img src=x>", (Exception,), {})(
            f"{MARKUP}\n{MARKUP} amqp://a:secret@b"
        )
        asyncio.run(publish(dead))
        consume()

        listed = self.client.get(LIST, {"q": MARKUP})
        detail = self.client.get(link(listed, MARKUP))
        page = self.preview("discard")
        self.confirm(page)
        gone = self.client.get(link(listed, MARKUP), follow=True)

        for response in (listed, detail, page, gone):
            assert MARKUP in text(response)
            assert b"<img src=x" not in response.content
            assert b"secret" not in response.content

    async def test_replay_under_asgi(self):
        await sync_to_async(fail)(message("7"))
        await self.async_client.aforce_login(self.user)

        listed = await self.async_client.get(LIST)
        page = await self.async_client.post(LIST, selection("replay", letters(listed)))
        done = await self.async_client.post(*form(page), follow=True)

        assert "Replayed 1 dead letter." in text(done)

    def test_the_model_needs_no_table_and_no_migration(self):
        output = StringIO()

        call_command("makemigrations", "--check", "--dry-run", stdout=output)
        call_command("dumpdata", "postroom", stdout=output)
        call_command("dumpdata", "postroom", "--all", stdout=output)

        assert "".join(output.getvalue().splitlines()) == "No changes detected[][]"
        assert "postroom_deadletter" not in connection.introspection.table_names()


@tag("soak")
class FurtherTests(AdminCase):
    def test_filters_search_and_select_all(self):
        fail(*(message(f"a{n}") for n in range(60)))
        fail(odd := message("b"), error=KeyError("currency"))
        fail(in_broker := message("c", "shop.audited"))
        everything = self.client.get(LIST)

        assert "62 dead letters" in text(everything)
        assert "export" not in text(everything).lower()
        assert len(letters(self.client.get(LIST, {"p": 2}))) == 12
        assert keys(self.client.get(link(everything, "KeyError"))) == ["b"]
        assert keys(self.client.get(LIST, {"route": "inbox:audit"})) == ["c"]
        assert keys(self.client.get(LIST, {"q": odd.id.upper()})) == ["b"]
        assert keys(self.client.get(LIST, {"q": in_broker.id})) == ["c"]
        assert keys(self.client.get(LIST, {"q": "1"})) == []  # the position of that letter
        assert "broker default" in text(self.client.get(link(everything, in_broker.id)))

        page = self.preview("discard", link(everything, "billing: TimeoutError"), across=True)
        fail(message("a60"))

        assert "Discard 60 dead letters?" in text(page)
        assert "Discarded 60 dead letters." in text(self.confirm(page))
        assert keys(self.client.get(LIST)) == ["a60", "b", "c"]
        assert "Replayed 3 dead letters." in text(self.confirm(self.preview("replay")))
        consume("audit")
        assert Invoice.objects.get().order in in_broker.id

    def test_an_action_takes_a_limited_number(self):
        fail(message("1"), message("2"), message("3"))

        with patch.dict(Operations.preview.__kwdefaults__, limit=2):
            page = self.preview("replay", across=True)

        assert "3 dead letters match, and one action takes at most 2" in text(page)
        assert len(keys(self.confirm(page))) == 1

    def test_duplicate_risk_needs_the_box(self):
        retention = {"sent": "1ms", "inbox": "1ms"}
        self.configure(broker=f"sqlite:///{self.broker}?max_message_bytes=1", retention=retention)
        send(dead := message("7", payload=b"\xff\xfe"))
        listed = self.client.get(link(self.client.get(LIST), "route default:"))

        page = self.preview("replay", f"{LIST}?route=default")

        assert "Base64:\n//4=" in text(self.client.get(link(listed, dead.id)))
        assert 'name="allow_duplicates" required' in text(page)
        assert keys(refused := self.confirm(page)) == ["7"]
        assert "Nothing was changed" in text(refused)
        assert keys(self.confirm(page, allow_duplicates="on")) == []

    def test_each_database_has_its_list(self):
        self.configure(databases=["default", "other"])
        fail(message("7"))
        fail(moved := message("8", "shop.moved"))
        first = self.client.get(LIST)
        other = self.client.get(link(first, "other"))

        assert (keys(first), keys(other)) == (["7"], ["8"])
        assert "database other" in text(self.client.get(link(other, moved.id)))
        mixed = self.client.post(LIST, selection("discard", letters(other)), follow=True)
        assert "from another outbox" in text(mixed)
        assert keys(self.confirm(self.preview("discard", link(first, "other")))) == []
        assert keys(self.client.get(LIST)) == ["7"]

    def test_discovered_tenants_have_their_lists(self):
        self.configure(databases=["default", "other"])
        fail(message("8", "shop.moved"))

        self.configure(discovery={"callback": "shop.admin_cases:tenants"})
        assert keys(self.client.get(link(self.client.get(LIST), "acme"))) == ["8"]

        self.configure(discovery={"callback": "shop.admin_cases:nope"})
        assert "cannot import" in text(self.client.get(LIST))

    def test_an_in_memory_database_is_explained(self):
        with patch("postroom.integrations.django.conf.store_url", return_value=IN_MEMORY):
            assert "in-memory SQLite" in text(self.client.get(LIST))

    def test_a_custom_site_redacts_and_limits_the_actions(self):
        fail(dead := message("7", headers={"source": "checkout"}))
        apply, discard = form(self.preview("discard"))

        detail = text(self.client.get(link(self.client.get(SUPPORT), dead.id)))
        page = self.preview("replay", SUPPORT)

        assert "<pre>hidden</pre>" in detail
        assert not re.search('4242"|checkout|Discard', detail)
        assert self.client.post(apply.replace(LIST, SUPPORT), discard).status_code == 403
        assert "/admin/postroom" not in text(page) + detail
        assert self.confirm(page).redirect_chain == [(SUPPORT, 302)]

    def test_a_site_that_redacts_hides_the_text_of_errors(self):
        fail(dead := message("7"), error=ValueError("swordfish is refused"))

        listed = self.client.get(SUPPORT)
        for page in (
            listed,
            self.client.get(link(listed, dead.id)),
            self.preview("replay", SUPPORT),
        ):
            assert "ValueError: (redacted)" in text(page)
            assert "swordfish" not in text(page)
        assert "swordfish" in text(self.client.get(LIST))

    def test_a_sensitive_message_is_hidden(self):
        dead = message("7", payload=b'"swordfish"', headers={SENSITIVE: "true"})
        fail(dead, error=ValueError("swordfish is refused"))

        listed = self.client.get(LIST)
        detail = text(self.client.get(link(listed, dead.id)))

        assert "The payload is hidden" in detail
        assert "ValueError" in detail
        assert "swordfish" not in text(listed) + detail + text(self.preview("replay"))
        assert keys(self.client.get(LIST, {"q": "swordfish"})) == []

    def test_bad_input_gets_a_page(self):
        fail(message("7"))
        listed = self.client.get(LIST)

        for value in ("nope", "\0", "-1", "9" * 30, "inbox:", "inbox:nope", "é" * 2000):
            for name in ("q", "p", "outbox", "route", "cause", "o", "all"):
                text(self.client.get(LIST, {name: value}, follow=True))
            ticked = {"action": "replay", "index": 0, "_selected_action": value}
            assert "no dead letter" in text(self.client.post(LIST, ticked, follow=True))
            done = self.client.post(f"{LIST}apply/", {"confirmation": value}, follow=True)
            assert "not valid" in text(done)
        assert "no dead letter" in text(self.client.get(f"{LIST}nope/change/", follow=True))
        assert keys(self.client.get(LIST, {"p": 9})) == ["7"]
        assert "Skipped" not in text(self.confirm(self.preview("discard")))
        stale = self.client.post(LIST, selection("replay", letters(listed)), follow=True)
        assert "None of the selected messages" in text(stale)

    def test_a_broker_or_database_that_is_down_is_explained(self):
        fail(dead := message("7"))
        listed, page = self.client.get(LIST), self.preview("replay")
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        address = f"user:secret@127.0.0.1:{closed.getsockname()[1]}"

        self.configure(broker=f"redis://{address}/0", outboxes={"eu": f"postgresql://{address}/eu"})
        without_broker, down = self.client.get(LIST), self.client.get(LIST, {"outbox": "eu"})

        assert keys(without_broker) == ["7"]
        assert "is unreachable" in text(without_broker)
        assert "cannot be read" in text(down)
        assert "0 dead letters" not in text(down)
        assert keys(self.client.get(link(down, "default"))) == ["7"]
        assert "secret" not in text(without_broker) + text(down)

        self.configure(databases={"default": {"prefix": "missing_"}})
        assert "manage.py migrate" in text(self.client.get(link(listed, dead.id), follow=True))

        self.configure()
        with connection.cursor() as cursor:
            cursor.execute("alter table postroom_outbox rename to moved")
            failed = self.confirm(page)
            cursor.execute("alter table moved rename to postroom_outbox")
        assert "did not finish" in text(failed)

    def test_reading_creates_no_broker_file(self):
        assert "0 dead letters" in text(self.client.get(LIST))
        assert not self.broker.exists()

    @skipUnless(hasattr(settings, "RABBITMQ"), "needs RabbitMQ")
    def test_dead_letters_in_rabbitmq_are_counted_but_not_taken(self):
        self.configure(broker=settings.RABBITMQ)
        call_command("postroom", "topology", "shop.failing:audit", "--apply", stdout=StringIO())
        send(message("6", "shop.audited"))  # RabbitMQ cannot list groups; the inbox names this one
        fail(message("7", "shop.audited"), message("8", "shop.audited"))

        listed = self.client.get(LIST)

        assert keys(listed) == []
        assert [one.code for one in listed.context["cl"].notices] == ["broker_not_read"]
        assert "2 dead letters" in text(listed)
