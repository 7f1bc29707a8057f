"""A sample row, and the statements that undo a migration."""

ROW = (
    *(7, "an id", "route", 9, "dead", True, 3, 4, 5, 6, 8, 10, 11, "key", "type", "topic"),
    *("text/plain", "no", '{"a": "b"}', b"payload", True),
)
DOWNGRADE = (
    "drop index postroom_outbox_sent_key",
    "drop index postroom_outbox_due_order",
    "drop table postroom_failure",
    "drop table postroom_position",
    "drop table postroom_server",
    "drop table postroom_unique",
    "drop table postroom_schedule",
    "drop table postroom_worker",
    "drop table postroom_cancel",
    "drop table postroom_debounce",
    "delete from postroom_schema where version < 0",
)
