-- Optional: without these tables, running attempts cannot be seen, cancelled or handed over,
-- and debounced puts are refused.
-- One row for each consumer in each process. `report` is JSON, with its long attempts and counts.
create table postroom_worker (
    name text not null,
    seen_at integer not null,
    heartbeats integer not null,
    report text not null,
    primary key (name)
);

-- A request to cancel a running attempt. The fingerprint is the start of the SHA-256 of its id.
create table postroom_cancel (
    worker text not null,
    fingerprint text not null,
    actor text not null,
    primary key (worker, fingerprint)
) without rowid;

-- The latest call of each debounced value. It is a claim only while that call's row is scheduled.
create table postroom_debounce (
    digest blob not null primary key,
    message_id text not null,
    expires_at integer not null
) without rowid;
create index postroom_debounce_expiry on postroom_debounce (expires_at);
