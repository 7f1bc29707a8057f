"""`asyncpg_transactions` names a wrong argument, which a consumer would take for an outage."""

import asyncpg
import pytest

from postroom.connections import asyncpg_transactions
from postroom.errors import SettingsError

URL = "postgresql://ann:secret@127.0.0.1/shop"


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"isolation": "repeatable read"}, "one of .*repeatable_read.*, not 'repeatable read'"),
        ({"read_only": True}, "has no option 'read_only'; it takes patience, isolation"),
    ],
)
def test_a_wrong_option_is_refused_at_once(options, reason):
    with pytest.raises(SettingsError, match=reason):
        asyncpg_transactions(asyncpg.create_pool, **options)


def test_a_url_is_refused_without_showing_its_password():
    with pytest.raises(SettingsError, match="needs a pool, not a str") as refused:
        asyncpg_transactions(URL)

    assert "secret" not in str(refused.value)


async def test_a_factory_must_return_a_pool():
    begin = asyncpg_transactions(lambda: URL)

    with pytest.raises(SettingsError, match="create_pool"):
        await begin().__aenter__()
