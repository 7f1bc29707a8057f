"""Errors that differ only in their values have one cause."""

import pytest

from postroom.operations.dead.causes import cause_id, cause_of


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        ("ValueError: order 42 costs -3.50\n  File 'a.py'", "ValueError: order * costs *"),
        ("LookupError: no 0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e.", "LookupError: no *."),
        ("ValueError: can't bill 'ann' or \"bob's\"", "ValueError: can't bill * or *"),
        ("ValueError: ann.lee@example.com is blocked", "ValueError: * is blocked"),
        ("Late: due 2026-01-31T12:00:00.5+01:00", "Late: due *"),
        ("Late: due Sat, 31 Jan 2026 12:00:00 GMT", "Late: due * GMT"),
        ("ValueError: no stock of [1, 22, 333]", "ValueError: no stock of [*]"),
        ("KeyError: 'order-42'", "KeyError: *"),
        ("KeyError: 404", "KeyError: *"),
        ("LookupError: order 404 not found", "LookupError: order * not found"),
        ("Conflict: Key (name)=(ann) exists", "Conflict: Key (name)=* exists"),
        ("S3Error: part 7", "S3Error: part *"),
        (
            "HTTPError: 503 Server Error: for url: https://u:pw@pay.example.com/o/7?t=x",
            "HTTPError: 503 Server Error: for url: https://pay.example.com/*",
        ),
        ("", "no error was recorded"),
        (None, "no error was recorded"),
    ],
)
def test_values_are_replaced(error, cause):
    assert cause_of(error) == cause


@pytest.mark.parametrize(
    ("template", "one", "other"),
    [
        ("KeyError: '{}'", "sku", "price"),
        ("AttributeError: 'NoneType' object has no attribute '{}'", "id", "name"),
        ('UndefinedColumn: column "{}" does not exist', "tax", "net"),
        ("Object missing required field `{}`", "sku", "price"),
        ("RuntimeError: HTTP {} for order 7", 404, 503),
        ("HTTPError: HTTP Error {}: no", 404, 503),
        ("ApiError: status_code={}", 404, 503),
        ("ClientResponseError: {}, message='x'", 404, 503),
        ("HTTPStatusError: error '{}' for url 'http://a/1'", "404 Not Found", "502 Bad Gateway"),
        ("OSError: [Errno {}] failed", 111, 113),
        ("no handler takes shop.placed.{}", "v1", "v2"),
    ],
)
def test_what_separates_causes_is_kept(template, one, other):
    assert cause_of(template.format(one)) != cause_of(template.format(other))


@pytest.mark.parametrize("unit", ["a", "A", "'", "' ", "1 ", "=(", "\\", "a.", "\udc80"])
def test_a_cause_is_short_whatever_the_error(unit):
    cause = cause_of(unit * 100_000)

    assert len(cause) <= 200
    assert len(cause_id("default", cause)) == 8


def test_the_id_is_stable_and_depends_on_the_place():
    assert cause_id("inbox:billing", "KeyError: 'sku'") == "5b62174e"
    assert cause_id("inbox:mail", "KeyError: 'sku'") != "5b62174e"
