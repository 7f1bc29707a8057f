"""Where types are globs, the wildcards of AMQP and NATS are refused."""

import pytest

from postroom import Postroom, Route, Settings
from postroom._internal.patterns import matches_glob
from postroom.errors import InvalidOperation, SettingsError
from postroom.operations import Operations
from postroom.webhooks import Endpoint


def route(*types):
    return Route(types=types)


def endpoint(*types):
    return Endpoint("crm", "https://crm.test/hook", "whsec_YQ==", types=types)


@pytest.mark.parametrize("make", [route, endpoint])
@pytest.mark.parametrize(
    ("glob", "corrected"),
    [("loan.#", "loan.*"), ("loan.>", "loan.*"), ("#", "*"), ("#.paid", "*.paid")],
)
def test_a_wildcard_of_a_broker_is_refused_with_its_glob(make, glob, corrected):
    with pytest.raises(ValueError, match="is not a pattern here") as raised:
        make("order", glob)

    assert f"write {corrected!r}" in str(raised.value)


@pytest.mark.parametrize("make", [route, endpoint])
@pytest.mark.parametrize(
    ("glob", "name"),
    [
        ("loan.*", "loan.due.soon"),
        ("loan*", "loans"),
        ("lesson.c#", "lesson.c#"),
        ("https://example.com/types#paid", "https://example.com/types#paid"),
        ("Shop.Event<Order>", "Shop.Event<Order>"),
        ("key.[#]", "key.#"),
        ("key.[>]", "key.>"),
    ],
)
def test_a_glob_or_a_name_with_such_a_character_is_accepted(make, glob, name):
    assert matches_glob(make(glob).types, name)


def test_a_settings_file_names_the_route(tmp_path):
    path = tmp_path / "postroom.toml"
    path.write_text('[[routes]]\nname = "loans"\ntypes = ["loan.#"]\n')

    with pytest.raises(SettingsError, match=r"route loans: 'loan\.#' is not a pattern here"):
        Postroom.from_settings(path)


async def test_a_rehearsal_refuses_to_ignore_one():
    async with Postroom(Settings(store="memory:", broker="memory:")) as app:
        consumer = app.consumer("billing", begin=app.store.begin)
        consumer.on("loan.due")(lambda _message: None)

        with pytest.raises(InvalidOperation, match=r"write 'loan\.\*'"):
            await Operations(app).rehearse(consumers=[consumer], ignore=["loan.#"])
