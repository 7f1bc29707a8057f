-- Optional: without these tables, running attempts cannot be seen, cancelled or handed over,
-- and debounced puts are refused.
-- One row for each consumer in each process. `report` is JSON, with its long attempts and counts.
create table postroom_worker (
    name text collate "C" not null,
    seen_at bigint not null,
    heartbeats bigint not null,
    report text not null,
    primary key (name)
);

-- A request to cancel a running attempt. The fingerprint is the start of the SHA-256 of its id.
create table postroom_cancel (
    worker text collate "C" not null,
    fingerprint text collate "C" not null,
    actor text not null,
    primary key (worker, fingerprint)
);

-- The latest call of each debounced value. It is a claim only while that call's row is scheduled.
create table postroom_debounce (
    digest bytea primary key,
    message_id text collate "C" not null,
    expires_at bigint not null
);
create index postroom_debounce_expiry on postroom_debounce (expires_at);
