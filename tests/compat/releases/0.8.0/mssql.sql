-- This store is experimental: not yet run against a server.
set xact_abort on;
begin transaction;

-- All times are microseconds since 1970 (UTC). Text is stored as UTF-8 bytes, which no collation
-- alters or compares. There are no filtered indexes or indexed computed columns: a session with
-- other ANSI options could not write to such a table.

create table postroom_schema (
    version int not null,
    name varchar(255) not null,
    applied_at bigint not null,
    constraint postroom_schema_pk primary key (version)
);

-- Not an identity column, which cannot be updated: a replayed or due row gets a new seq.
create sequence postroom_seq as bigint start with 1 cache 1000;

create table postroom_outbox (
    seq bigint not null default (next value for postroom_seq),
    id varbinary(255) not null,
    route varbinary(255) not null default (cast('default' as varbinary(255))),
    lane tinyint not null,
    state varchar(9) not null default 'ready',
    blocks tinyint not null default 0,
    attempts int not null default 0,
    version bigint null,
    due_at bigint null,
    deliver_at bigint null,
    expires_at bigint null,
    created_at bigint not null default (datediff_big(microsecond, '19700101', sysutcdatetime())),
    settled_at bigint null,
    [key] varbinary(1024) null,
    type varbinary(max) not null,
    topic varbinary(max) not null,
    content_type varbinary(max) not null default (cast('application/json' as varbinary(max))),
    error varbinary(max) null,
    headers varbinary(max) not null default (cast('{}' as varbinary(max))),
    payload varbinary(max) not null,
    constraint postroom_outbox_pk primary key (seq),
    check (lane <= 63 and blocks <= 1 and datalength(id) > 0),
    check (
        state in ('ready', 'held') and due_at is null and settled_at is null
        or state in ('scheduled', 'waiting') and due_at is not null and settled_at is null
        or state in ('sent', 'dead') and due_at is null and settled_at is not null
    )
);

create unique index by_id on postroom_outbox (id, route);
create index by_state on postroom_outbox (state, settled_at, route, lane, due_at, seq)
    include (blocks, expires_at, created_at);
create index by_key on postroom_outbox ([key], route, state, seq) include (blocks);
create index by_blocker on postroom_outbox (blocks, [key], route, seq) include (state);

-- The epoch increases at every change of owner.
create table postroom_lane (
    route varbinary(255) not null,
    number tinyint not null,
    owner varbinary(900) null,
    epoch bigint not null default 0,
    constraint postroom_lane_pk primary key (route, number)
);

create table postroom_relay (
    name varbinary(900) not null,
    seen_at bigint not null,
    lease bigint not null,
    suspected_at bigint null,
    routes varbinary(max) not null,
    constraint postroom_relay_pk primary key (name)
);

-- The key is the SHA-256 of the id, and the readable id is shortened. `nonce` identifies the
-- statement that wrote the row.
create table postroom_inbox (
    message_key binary(32) not null,
    consumer varbinary(255) not null,
    message_id varbinary(2000) not null,
    handled_at bigint not null,
    nonce bigint not null default 0,
    constraint postroom_inbox_pk primary key (message_key, consumer)
);

create index by_time on postroom_inbox (consumer, handled_at);

-- Handler starts, counted to detect a message that crashes its process.
create table postroom_start (
    message_key binary(32) not null,
    consumer varbinary(255) not null,
    message_id varbinary(2000) not null,
    attempt int not null,
    count int not null,
    started_at bigint not null,
    constraint postroom_start_pk primary key (message_key, consumer)
);

create index by_time on postroom_start (started_at);

-- The last handled version of each key; null if there is none yet. Gapless rows are never pruned.
create table postroom_version (
    key_hash binary(32) not null,
    consumer varbinary(255) not null,
    [key] varbinary(2000) not null,
    version bigint null,
    gapless tinyint not null,
    changed_at bigint not null,
    constraint postroom_version_pk primary key (key_hash, consumer)
);

create index by_time on postroom_version (gapless, changed_at);

create table postroom_audit (
    number bigint identity not null,
    at bigint not null,
    actor varbinary(max) not null,
    action varbinary(max) not null,
    detail varbinary(max) not null,
    count bigint not null,
    constraint postroom_audit_pk primary key (number)
);

create table postroom_failure (
    number bigint identity not null,
    failed_at bigint not null,
    attempt int null,
    message_key binary(32) not null,
    route varbinary(255) not null,
    outcome varbinary(16) not null,
    error varbinary(max) not null,
    constraint postroom_failure_pk primary key (number)
);

create index by_message on postroom_failure (message_key, route);
create index by_time on postroom_failure (failed_at);

-- A large batch would otherwise lock the whole table, and block every put or handler.
alter table postroom_outbox set (lock_escalation = disable);
alter table postroom_inbox set (lock_escalation = disable);
alter table postroom_start set (lock_escalation = disable);
alter table postroom_version set (lock_escalation = disable);
alter table postroom_failure set (lock_escalation = disable);

insert into postroom_schema (version, name, applied_at) values (1, cast('0001_first_tables' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;

set xact_abort on;
begin transaction;

-- Optional: READPAST skips row locks but waits for page locks, and a page lock blocks other rows.
alter index all on postroom_outbox set (allow_page_locks = off);
alter index all on postroom_lane set (allow_page_locks = off);
alter index all on postroom_inbox set (allow_page_locks = off);
alter index all on postroom_start set (allow_page_locks = off);
alter index all on postroom_version set (allow_page_locks = off);

insert into postroom_schema (version, name, applied_at) values (-2, cast('0002_no_page_locks' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;

set xact_abort on;
begin transaction;

-- Optional: without this table, the original order of replayed messages is estimated.
-- For each outbox row with a key that a replay has moved, the seq that it had first.
create table postroom_position (
    seq bigint not null,
    first_seq bigint not null,
    constraint postroom_position_pk primary key (seq)
);

insert into postroom_schema (version, name, applied_at) values (-3, cast('0003_positions' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;

set xact_abort on;
begin transaction;

-- Optional: without this table, only running processes notice a failover, and `status` does not.
-- The server that each consumer last worked with; the relays share the row with an empty name.
create table postroom_server (
    consumer varbinary(255) not null,
    server varbinary(512) not null,
    previous varbinary(512) null,
    since bigint not null,
    constraint postroom_server_pk primary key (consumer)
);

insert into postroom_schema (version, name, applied_at) values (-4, cast('0004_servers' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;

set xact_abort on;
begin transaction;

-- Optional: without these tables, unique puts and periodic tasks are refused.
-- The claim of each unique put. The digest is the SHA-256 of the message type and the value.
create table postroom_unique (
    digest binary(32) not null,
    expires_at bigint not null,
    constraint postroom_unique_pk primary key (digest)
);

create index by_time on postroom_unique (expires_at);
alter table postroom_unique set (lock_escalation = disable);
alter index all on postroom_unique set (allow_page_locks = off);

-- One row for each periodic task. Its ticks up to `covered_until` were put or skipped. `next_tick`
-- is null once no process declares the task, and `revision` counts changes, for compare-and-set.
create table postroom_schedule (
    name varbinary(255) not null,
    consumer varbinary(255) not null,
    expression varbinary(255) not null,
    timezone varbinary(255) not null,
    last_tick bigint null,
    next_tick bigint null,
    created_at bigint not null,
    covered_until bigint not null,
    revision bigint not null,
    constraint postroom_schedule_pk primary key (consumer, name)
);

insert into postroom_schema (version, name, applied_at) values (-5, cast('0005_unique_and_schedules' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;

set xact_abort on;
begin transaction;

-- Optional: without these tables, running attempts cannot be seen, cancelled or handed over,
-- and debounced puts are refused.
-- One row for each consumer in each process. `report` is JSON, with its long attempts and counts.
create table postroom_worker (
    name varbinary(512) not null,
    seen_at bigint not null,
    heartbeats bigint not null,
    report varbinary(max) not null,
    constraint postroom_worker_pk primary key (name)
);

-- A request to cancel a running attempt. The fingerprint is the start of the SHA-256 of its id.
create table postroom_cancel (
    worker varbinary(512) not null,
    fingerprint varbinary(16) not null,
    actor varbinary(max) not null,
    constraint postroom_cancel_pk primary key (worker, fingerprint)
);

-- The latest call of each debounced value. It is a claim only while that call's row is scheduled.
create table postroom_debounce (
    digest binary(32) not null,
    message_id varbinary(255) not null,
    expires_at bigint not null,
    constraint postroom_debounce_pk primary key (digest)
);

create index by_time on postroom_debounce (expires_at);
alter table postroom_debounce set (lock_escalation = disable);
alter index all on postroom_debounce set (allow_page_locks = off);

insert into postroom_schema (version, name, applied_at) values (-6, cast('0006_workers' as varchar(255)), coalesce(null, datediff_big(microsecond, '19700101', sysutcdatetime())));
commit;
