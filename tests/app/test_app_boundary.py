"""Only `app/` knows the private parts of `Postroom`; its public ones act as plain attributes."""

import ast
import re
from pathlib import Path
from unittest.mock import patch

import pytest

import postroom
from postroom import Consumer, Postroom, Settings
from postroom.app.wiring import resources_of
from postroom.stores.memory import MemoryStore
from postroom.testing.harness import Harness

SOURCE = Path(postroom.__file__).parent
IN_MEMORY = Settings(store="memory:", broker="memory:")


@pytest.fixture(scope="module")
def private():
    return {name for name in dir(Postroom(IN_MEMORY)) if re.match(r"_[^_]", name)}


def names_used(node, *, in_subclass=False):
    """Yield each name that may be an attribute of a `Postroom`."""
    match node:
        case ast.ClassDef(bases=bases):
            in_subclass = any(ast.unparse(base) in {"Postroom", "Member"} for base in bases)
        case ast.Attribute(value=ast.Name(id="self")) if not in_subclass:
            pass
        case ast.Attribute(attr=name) | ast.Constant(value=str(name)):
            yield name
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) if in_subclass:
            yield name
    for child in ast.iter_child_nodes(node):
        yield from names_used(child, in_subclass=in_subclass)


def test_only_the_app_package_uses_private_attributes(private):
    mention = re.compile(rf"[. \"]({'|'.join(private)})\b")
    users = set()

    for path in SOURCE.rglob("*.py"):
        source = path.read_text("utf-8")
        if mention.search(source) and private.intersection(names_used(ast.parse(source))):
            users.add(path.relative_to(SOURCE).as_posix())

    assert users == {"app/postroom.py", "app/wiring.py"}


@pytest.mark.parametrize(
    "source",
    [
        "self._app._runner = None",
        "getattr(app, '_resources')",
        "class Tenant(Postroom):\n def close(self): self._consumers.clear()",
        "class Tenant(Postroom):\n def _outbox_for(self): ...",
    ],
)
def test_each_kind_of_use_is_detected(private, source):
    assert private.intersection(names_used(ast.parse(source)))


def test_a_public_attribute_can_be_patched():
    app, replacement = Postroom(IN_MEMORY), MemoryStore()
    original = app.store

    with patch.object(app, "store", replacement):
        assert app.store is resources_of(app).store is replacement

    assert app.store is original


async def test_running_calls_the_methods_of_a_subclass():
    class Refusing(Postroom):
        def relay(self):
            raise LookupError("relay")

        async def prepare(self, _consumer):
            raise LookupError("prepare")

    app = Refusing(IN_MEMORY)

    with pytest.raises(LookupError, match="relay"):
        await app.run_relay()
    with pytest.raises(LookupError, match="prepare"):
        await app.run_consumer(Consumer("billing", begin=app.begin, store=app.store))


async def test_an_application_that_opens_in_a_harness_can_close_after_it():
    app = Postroom(IN_MEMORY)
    with Harness(app):
        await app.__aenter__()

    was_open = resources_of(app).loop is not None
    await app.__aexit__(None, None, None)

    assert was_open
    assert resources_of(app).loop is None
