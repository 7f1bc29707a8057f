-- Optional: without these tables, running attempts cannot be seen, cancelled or handed over,
-- and debounced puts are refused.
-- One row for each consumer in each process. `report` is JSON, with its long attempts and counts.
create table if not exists postroom_worker (
    name varbinary(512) not null,
    seen_at bigint not null,
    heartbeats bigint not null,
    report longtext not null,
    primary key (name)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin;

-- A request to cancel a running attempt. The fingerprint is the start of the SHA-256 of its id.
create table if not exists postroom_cancel (
    worker varbinary(512) not null,
    fingerprint varbinary(16) not null,
    actor longtext not null,
    primary key (worker, fingerprint)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin;

-- The latest call of each debounced value. It is a claim only while that call's row is scheduled.
create table if not exists postroom_debounce (
    digest binary(32) not null,
    message_id varbinary(255) not null,
    expires_at bigint not null,
    primary key (digest),
    key by_time (expires_at)
) engine = InnoDB;
