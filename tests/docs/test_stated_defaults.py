"""The defaults and classes that the reference states are those of the code."""

import inspect
import re
from datetime import timedelta
from pkgutil import resolve_name

import pytest

from postroom import Route, Settings, errors
from postroom.drivers import _BROKERS, _STORES
from postroom.observe.metrics import BUCKETS
from tests.support.manual import ROOT

DRIVERS = {
    "sqlite": _STORES["sqlite"],
    "postgresql": _STORES["postgresql"],
    "mysql": _STORES["mysql"],
    "mssql": _STORES["mssql"],
    "embedded-broker": _BROKERS["sqlite"],
    "rabbitmq": _BROKERS["amqp"],
    **{name: _BROKERS[name] for name in ("kafka", "nats", "redis", "servicebus", "sqs")},
}
# An option, and a default that is a value instead of a description.
ROW = re.compile(r"(?m)^\| `([\w.]+)` \| (`[^`|]+`|\d[^|]*?) \|")


def stated_defaults(page):
    tables = re.findall(r"(?m)^\| (?:Option|Key) \| Default \|.*\n(?:\|.*\n)+", page)
    return {name: value.strip("`") for name, value in ROW.findall("".join(tables))}


@pytest.mark.parametrize("page", DRIVERS)
def test_the_options_of_a_driver(page):
    driver = DRIVERS[page]
    parameters = inspect.signature(resolve_name(driver.class_path)).parameters
    table = stated_defaults((ROOT / f"docs/drivers/{page}.md").read_text())
    # With None, the driver chooses the value when it connects.
    defaults = {
        name: parameters[name].default
        for name in table.keys() & driver.options.keys()
        if parameters[name].default is not None
    }

    assert defaults
    assert {name: driver.options[name](table[name]) for name in defaults} == defaults


def test_the_keys_of_a_route(tmp_path):
    page = (ROOT / "docs/reference/settings.md").read_text()
    table = stated_defaults(page.partition("\n## routes\n")[2].partition("\n## ")[0])
    path = tmp_path / "postroom.toml"
    path.write_text("[[routes]]\n" + "".join(f"{key} = {table[key]}\n" for key in table))

    assert "retry.max_attempts" in table
    assert list(Settings.load(path, {}).routes) == [Route()]


def test_the_range_of_the_histograms():
    assert (min(BUCKETS), max(BUCKETS)) == (0.005, timedelta(minutes=30).total_seconds())


def test_the_classes_of_a_refused_put():
    invalid = (errors.InvalidMessage, errors.MessageTooLarge)

    assert all(issubclass(kind, errors.PutRefused) for kind in (errors.NoTransaction, *invalid))
    assert all(issubclass(kind, ValueError) for kind in invalid)
