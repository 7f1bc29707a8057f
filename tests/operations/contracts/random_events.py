"""Hypothesis strategies for the classes of `classes.py`; none reads a schema."""

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath

import msgspec
from hypothesis import strategies as st

from tests.operations.contracts import classes as c

NUMBERS = st.floats(allow_nan=False, allow_infinity=False)
NAMES = st.text(min_size=1)
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=-3, minutes=-30))])
MOMENTS = st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1), timezones=ZONES)  # noqa: DTZ001
POINTS = st.builds(c.Point, NUMBERS, NUMBERS)
LINES = st.builds(c.Line, st.text(), st.integers(1, 99))
ADDRESSES = st.builds(c.Address, city=st.text(), country=st.from_regex("[A-Z]{2}", fullmatch=True))
JSON = st.recursive(
    st.none() | st.text() | st.integers(), lambda inner: st.lists(inner, max_size=2)
)
PAYMENTS = st.builds(c.Card, st.from_regex("[0-9]{4}", fullmatch=True)) | st.builds(
    c.Transfer, st.text(min_size=12, max_size=20)
)
_FIELDS = {
    c.Plain: {"customer": NAMES, "version": st.integers(0, 2**62), "weight": NUMBERS, "note": ...},
    c.Times: {"at": MOMENTS},
    c.GeneratedDefaults: {"id": ..., "password": ...},
    c.Collections: {"lines": st.lists(LINES), "point": POINTS},
    c.Maps: {
        "by_number": st.dictionaries(st.integers(-99, 99), st.decimals(-99, 99)),
        "extra": st.dictionaries(st.text(), JSON),
    },
    c.Custom: {
        "path": st.text().map(PurePosixPath),
        "sku": st.text().map(c.Sku),
        "address": st.none() | ADDRESSES,
    },
    c.Tree: {"children": st.lists(st.builds(c.Tree, st.text(), st.just([])))},
    c.Period: {"email": st.text().map("a@{}".format)},
    c.Changed[c.Line]: {"before": LINES, "after": LINES},
    c.Tagged: {"order_id": st.integers(), "payment": PAYMENTS},
    c.Sparse: {"color": ..., "count": st.integers() | st.just(msgspec.UNSET), "names": ...},
    c.Array: {"name": st.text(), "step": st.integers(2, 99).map(lambda number: number * 5)},
    c.Attrs: {"id": st.uuids(), "cents": st.integers(0), "lines": st.lists(LINES)},
    c.Aliases: {"orderId": st.integers(1), "placedAt": MOMENTS, "title": st.text()},
    c.Constraints: {
        "price": st.decimals(Decimal(100), Decimal(999), places=2),
        "ratio": st.floats(0.01, 0.99),
        "code": st.from_regex("(ORD|INV)-[0-9a-f]{6}", fullmatch=True),
        "addresses": st.lists(ADDRESSES, min_size=2, max_size=3),
    },
    c.Discriminated: {"position": st.tuples(st.integers(), NUMBERS), "point": POINTS},
    c.Network: {
        "url": st.from_regex(r"https://[a-z]{1,9}\.example/[a-z]*", fullmatch=True),
        "id": st.uuids(version=4),
    },
    c.Thread: {"replies": st.lists(st.builds(c.Thread))},
    c.PydanticDataclass: {"line": LINES, "colors": st.sets(st.sampled_from(c.Color))},
    c.PythonPattern: {"code": st.from_regex("[a-zA-Z]{2}-[0-9]{0,3}", fullmatch=True)},
    c.Root: {"root": st.lists(st.integers())},
}


def events(cls):
    return st.from_type(cls) if cls is c.Typed else st.builds(cls, **_FIELDS.get(cls, {}))
