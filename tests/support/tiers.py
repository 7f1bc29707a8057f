"""Markers that split the cases of a test between `make check` and `make soak`.

`soak` moves a whole test, or one `pytest.param`. The markers here serve tests whose cases come
from fixtures, from several `parametrize` marks, or from an inherited conformance suite.

A *selector* is the name of a test function, or one or more whole dash-separated parts of a case's
id: "sqlite", "kafka" and "sqlite-kafka" all select `test_copies[sqlite-kafka]`.
A tuple of selectors selects the cases that match all of them.

Of the soak cases that differ only in their *partners* (server, client library, or setup of a
conformance suite), `make soak` runs one. The others get the marker `matrix`.
"""

import os
import re
from collections import Counter, defaultdict

import pytest

_MARKERS = (
    "soak_cases(*selectors): the selected cases run in `make soak`",
    "soak_except(*selectors): all but the selected cases run in `make soak`",
    "matrix: a further partner, seed or variant of a soak case; only `make matrix` runs it",
    "one_case: its cases are variants, and no kinds of fault, so `make soak` runs one",
    "every_partner: `make soak` runs its cases with all partners",
)
_PARTNER = re.compile(
    r"\b(postgresql(-1[4-9])?|(mysql|mariadb)(-\d+\.\d+)?|(redis|valkey)(-[7-9])?|sqlite3?|memory"
    r"|embedded|rabbitmq|kafka|nats|servicebus|sqs|sns|elasticmq|moto|asyncio"
    r"|psycopg2?|asyncpg|pymysql|mysqldb|asyncmy|aiomysql|aiosqlite"
    r"|async|(Async)?(Session|Connection)|session|connection)\b"
)
_WHOLE = ("every_partner", "lab", "month", "background", "matrix")


def pytest_configure(config):
    for marker in _MARKERS:
        config.addinivalue_line("markers", marker)


def pytest_itemcollected(item):
    selected = any(_selects(marker, item) for marker in item.iter_markers("soak_cases"))
    left_out = not all(_selects(marker, item) for marker in item.iter_markers("soak_except"))
    if selected or left_out:
        item.add_marker(pytest.mark.soak)
    if item.get_closest_marker("background"):  # it may get no CPU time for long
        item.add_marker(pytest.mark.timeout(7200), append=False)


@pytest.hookimpl(tryfirst=True)  # before `-m` deselects
def pytest_collection_modifyitems(config, items):
    # Without a server, or with single tests named, some cases are not collected.
    if os.environ.get("CI") == "true" and not any("::" in path for path in config.args):
        _require_that_selectors_match(items)
    _choose_partners(items)


def is_conformance(item):
    suites = "postroom.testing.conformance."
    return item.cls and any(base.__module__.startswith(suites) for base in item.cls.__mro__)


def _choose_partners(items):
    """Prefer the partners that `make check` lacks, and then those that the folder uses least."""
    groups, uses = defaultdict(dict), defaultdict(Counter)
    for item in sorted(items, key=lambda item: item.nodeid):
        if not any(map(item.get_closest_marker, _WHOLE)):
            case_id = item.callspec.id if hasattr(item, "callspec") else ""
            partners = {found[0] for found in _PARTNER.finditer(case_id)}
            place = item.parent.nodeid
            if is_conformance(item):
                place, partners = item.path.parent, {*partners, item.parent.nodeid}
            variant = "" if item.get_closest_marker("one_case") else _PARTNER.sub("", case_id)
            subject = re.findall(r"[^- ]+", variant)
            groups[item.path.parent, place, item.originalname, *subject][item] = partners
    for (folder, *_), cases in groups.items():
        long = [item for item in cases if item.get_closest_marker("soak")]
        checked = set().union(*(cases[item] for item in cases if item not in long))
        long.sort(key=lambda item: sum(uses[folder][name] for name in cases[item]))
        long.sort(key=lambda item: len(cases[item] & checked))
        uses[folder].update(cases[long[0]] if long else ())
        for item in long[1:]:
            item.add_marker(pytest.mark.matrix)


def _selects(marker, item):
    return any(_matches(selector, item) for selector in marker.args)


def _matches(selector, item):
    if isinstance(selector, tuple):
        return all(_matches(part, item) for part in selector)
    case_id = item.callspec.id if hasattr(item, "callspec") else ""
    return selector == item.originalname or f"-{selector}-" in f"-{case_id}-"


def _require_that_selectors_match(items):
    """A renamed test or case must not change its tier unnoticed."""
    matched = defaultdict(bool)
    for item in items:
        for node, marker in item.iter_markers_with_node():
            if marker.name in {"soak_cases", "soak_except"}:
                place = node.nodeid.partition("[")[0]
                for selector in marker.args:
                    matched[place, selector] |= _matches(selector, item)
    unmatched = [f"{selector!r} in {place}" for (place, selector), ok in matched.items() if not ok]
    if unmatched:
        raise pytest.UsageError(f"No case matches {', '.join(unmatched)}: correct the selector.")
