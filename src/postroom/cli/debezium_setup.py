"""Build the Debezium connector's configuration, and the SQL that it needs."""

import asyncio
import re
from contextlib import suppress
from typing import Any

from postroom.app import Postroom
from postroom.checks.finding import Finding
from postroom.checks.published import Comparison, Verifier
from postroom.errors import OperationError, SettingsError, StoreError
from postroom.store import Store
from postroom.store.external import LOG_RECORD_HEADER, OPT_OUT, RESTORED, ReplicationSource

PASSWORD = "${env:DEBEZIUM_PASSWORD}"  # noqa: S105 - a reference that Kafka Connect resolves
_POLL_INTERVAL = 0.25
_STRINGS = "org.apache.kafka.connect.storage.StringConverter"
_TRANSFORMS = "org.apache.kafka.connect.transforms"
_HEADERS = {
    "id": "postroom-id",
    "type": "postroom-type",
    "content_type": "postroom-content-type",
    "version": "postroom-version",
    "seq": "postroom-seq",
    "headers": "postroom-headers",
}
"""The Kafka header of each column."""


def connector(source: ReplicationSource, outbox: str | None) -> dict[str, Any]:
    """Return the body of `POST /connectors`; `outbox` is the outbox's name, if it has one."""
    if not re.fullmatch(r"[A-Za-z0-9_-]+", source.schema):
        raise SettingsError(
            f"Debezium's table filters cannot name the schema {source.schema!r}: use one of "
            "letters, digits, _ and -"
        )
    table = f"{source.schema}.{source.table}"
    config = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": source.host,
        "database.port": str(source.port),
        "database.user": source.user,
        "database.password": PASSWORD,
        "database.dbname": source.database,
        **({} if source.sslmode is None else {"database.sslmode": source.sslmode}),
        "topic.prefix": source.name,
        "plugin.name": "pgoutput",
        "slot.name": source.name,
        "publication.name": source.name,
        # A publication that Debezium creates has no row filter.
        "publication.autocreate.mode": "disabled",
        "table.include.list": table.replace(".", r"\."),
        # A new or lost slot lacks the earlier rows, so they are read from the table, in order.
        "snapshot.mode": "when_needed",
        "snapshot.select.statement.overrides": table,
        f"snapshot.select.statement.overrides.{table}": (
            f"select * from {_table(source)} where {source.row_filter} order by seq"  # noqa: S608
        ),
        # Without traffic the slot would not advance, and the server would keep its whole log.
        "heartbeat.interval.ms": "10000",
        "heartbeat.action.query": _heartbeat(source),
        "database.initial.statements": _save_offset_limit(source),
        "message.prefix.exclude.list": ".*",
        "extended.headers.enabled": "false",
        "errors.tolerance": "none",
        "producer.override.acks": "all",
        "producer.override.enable.idempotence": "true",
        "key.converter": _STRINGS,
        "header.converter": _STRINGS,
        "value.converter": "io.debezium.converters.BinaryDataConverter",
        "value.converter.delegate.converter.type": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.delegate.converter.type.schemas.enable": "false",
        **_transforms(outbox),
    }
    return {"name": source.name, "config": config}


def _save_offset_limit(source: ReplicationSource) -> str:
    """Return a query that saves the limit in the session's name, which needs no privilege.

    The connector may confirm its offset before its first heartbeat, and the slot then shows no gap.
    """
    return (
        f"select set_config('application_name', concat('{source.name} ', "  # noqa: S608
        f"(select {source.offset_limit} from pg_replication_slots "
        f"where slot_name = '{source.name}')), false)"
    )


def _heartbeat(source: ReplicationSource) -> str:
    """Return a query that writes to the log, and flags a connector that resumed beyond the limit.

    The flag is a slot that retains no log: any connector may create it, and any role can see it.
    """
    slot = source.name
    return (
        "select pg_logical_emit_message(true, 'postroom', ''), "  # noqa: S608
        f"(select pg_create_physical_replication_slot('{slot}_skip') "
        "from pg_replication_slots join pg_stat_activity on pid = active_pid "
        "cross join cast(substring(query from '^START_REPLICATION .* LOGICAL ([0-9A-F/]+)') "
        f"as pg_lsn) as requested where slot_name = '{slot}' "
        f"and requested - '0/0' - least(({source.saved_offset_limit}), "
        f"pg_current_wal_insert_lsn() - '0/0') > {LOG_RECORD_HEADER} "
        f"and not exists (select from pg_replication_slots where slot_name = '{slot}_skip'))"
    )


def _transforms(outbox: str | None) -> dict[str, str]:
    transforms = {
        "outbox": {
            "type": "io.debezium.transforms.outbox.EventRouter",
            "table.field.event.key": "key",
            "table.fields.additional.placement": ",".join(
                f"{column}:header:{header}" for column, header in _HEADERS.items()
            ),
            "route.by.field": "topic",
            "route.topic.replacement": "${routedByValue}",
        },
        # The router's own header would hide a user's header of that name.
        "id": {"type": f"{_TRANSFORMS}.DropHeaders", "headers": "id"},
    }
    if outbox is not None:
        # Through the row's key, which the router replaces: InsertHeader turns a name 007 into 7.
        transforms = {
            "name": {
                "type": f"{_TRANSFORMS}.InsertField$Key",
                "static.field": "outbox",
                "static.value": outbox,
            },
            "header": {
                "type": f"{_TRANSFORMS}.HeaderFrom$Key",
                "fields": "outbox",
                "headers": "postroom-outbox",
                "operation": "move",
            },
            **transforms,
        }
    return {"transforms": ",".join(transforms)} | {
        f"transforms.{name}.{key}": value
        for name, settings in transforms.items()
        for key, value in settings.items()
    }


def setup_sql(source: ReplicationSource) -> str:
    """Return the statement that creates the publication."""
    return (
        f"create publication {source.name} for table {_table(source)}\n"
        f"    where ({source.row_filter})\n"
        "    with (publish = 'insert');"
    )


def removal_sql(source: ReplicationSource, published: int) -> str:
    """Return one statement that drops the slot and publication, and lets the rows be pruned.

    It fails, and changes nothing, if a row above the seq `published` was left to the connector.
    """
    table, marked = _table(source), source.row_filter
    # The slot goes last, because dropping it cannot be rolled back.
    return f"""do $postroom$ begin
    if exists (select from {table} where seq > {published} and {marked}) then
        raise 'a writer still has external = true, and its messages may not be in Kafka';
    end if;
    drop publication if exists {source.name};
    update {table} set error = null, deliver_at = null
        where seq <= {published} and {marked};
    perform pg_drop_replication_slot(slot_name) from pg_replication_slots
        where slot_name in ('{source.name}', '{source.name}_skip');
end $postroom$;"""  # noqa: S608


async def wait_until_published(store: Store) -> None:
    """Return once the connector has confirmed everything that was committed before this call.

    Waits for a connector that is starting. Raises OperationError if it has skipped messages.
    """
    reader, target = None, 0
    while True:
        status = await store.replication_status()
        if status.problem == RESTORED:
            raise OperationError(status.problem, fix=status.fix)
        if status.problem is not None or status.confirmed is None:
            reader = None
        elif status.reader != reader:
            # Another reader may have a new slot, whose position says nothing about its snapshot.
            reader, target = status.reader, max(status.position, status.confirmed)
        elif status.confirmed > target:
            return
        await asyncio.sleep(_POLL_INTERVAL)


async def verify_published(postroom: Postroom, last_seq: int, *, actor: str) -> Comparison:
    """After `wait_until_published`, look for the rows in Kafka; return why some are not verified.

    Raises OperationError if the connector has skipped one.
    """
    store = postroom.store
    verifier = Verifier(postroom.store, postroom.routes, postroom.brokers, postroom.name)
    suspects: set[int] = set()
    read_only = False
    while True:
        try:
            comparison = await verifier.compare(last_seq=last_seq, read_only=read_only)
        except StoreError as error:
            if not read_only:  # the role may only be allowed to read
                read_only = True
                continue
            problem = f"messages are not verified: {error.reason}"
            fix = f"repeat this once the outbox can be read, {OPT_OUT}"
            warning = Finding(about="external routes", problem=problem, fix=fix, severity="warning")
            return Comparison(warnings=[warning])
        if not comparison.missing:
            return comparison
        if skipped := [rows for rows in comparison.missing if rows.last_seq in suspects]:
            with suppress(StoreError):
                await store.record_skip(actor=actor)
            counts = ", ".join(f"{rows.topic} lacks {rows.count:,}" for rows in skipped)
            fix = (await store.replication_status()).fix or "reset the connector"
            raise OperationError(f"{RESTORED}: {counts}", fix=fix)
        # A row with a low seq may have been committed after the previous wait began.
        suspects = {rows.last_seq for rows in comparison.missing}
        await wait_until_published(store)


def _table(source: ReplicationSource) -> str:
    return ".".join('"' + name.replace('"', '""') + '"' for name in (source.schema, source.table))
