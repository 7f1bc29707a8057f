"""Tests that declare only `default`, in a project whose other databases hold real messages."""

import asyncio
from contextlib import redirect_stderr
from io import StringIO

import pytest
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import transaction
from django.test import SimpleTestCase, TransactionTestCase

from postroom.errors import SettingsError
from postroom.integrations.django import get_postroom, put
from postroom.integrations.django.tables import outbox_entries
from shop.billing import Placed

created_at_import = get_postroom()


async def open_and_close(postroom):
    async with postroom:
        pass


class DefaultDatabaseTests(TransactionTestCase):
    def test_relay_sends_the_message_of_the_test(self):
        with transaction.atomic():
            put(Placed("test"))

        with self.settings(POSTROOM={**settings.POSTROOM, "broker": "memory:"}), self.settings():
            call_command("postroom", "relay", "--until-empty")

        assert [entry.state for entry in outbox_entries("default")] == ["sent"]

    def test_the_real_broker_is_refused(self):
        with transaction.atomic():
            put(Placed("test"))

        for words in (["relay"], ["run", "shop.billing:billing"]):
            with pytest.raises(CommandError), redirect_stderr(StringIO()) as printed:
                call_command("postroom", *words, "--until-empty")
            assert "name a broker for it" in printed.getvalue()
        with pytest.raises(SettingsError, match="name a broker for it"):
            asyncio.run(get_postroom().broker.open())

        assert [entry.state for entry in outbox_entries("default")] == ["ready"]

    def test_real_databases_do_not_open(self):
        with self.settings(POSTROOM={**settings.POSTROOM, "broker": "memory:"}):
            asyncio.run(open_and_close(get_postroom()))
        with pytest.raises(SettingsError, match="may not use the database 'other'"):
            asyncio.run(open_and_close(get_postroom("other")))
        with pytest.raises(SettingsError, match="before the test database"):
            asyncio.run(open_and_close(created_at_import))


class NoDatabaseTests(SimpleTestCase):
    def test_command_is_refused(self):
        with pytest.raises(CommandError, match="may not use the database 'default'"):
            call_command("postroom", "relay", "--until-empty")
