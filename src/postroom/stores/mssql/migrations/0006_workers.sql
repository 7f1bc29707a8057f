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
