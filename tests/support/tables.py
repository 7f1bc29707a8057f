"""A sample row."""

ROW = (
    *(7, "an id", "route", 9, "dead", True, 3, 4, 5, 6, 8, 10, 11, "key", "type", "topic"),
    *("text/plain", "no", '{"a": "b"}', b"payload", "cancelled", "a hook", True, True),
)
