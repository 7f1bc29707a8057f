-- Optional: without these tables, unique puts and periodic tasks are refused.
-- The claim of each unique put. The digest is the SHA-256 of the message type and the value.
create table postroom_unique (
    digest bytea primary key,
    expires_at bigint not null
);
create index postroom_unique_expiry on postroom_unique (expires_at);

-- One row for each periodic task. Its ticks up to `covered_until` were put or skipped. `next_tick`
-- is null once no process declares the task, and `revision` counts changes, for compare-and-set.
create table postroom_schedule (
    name text collate "C" not null,
    consumer text collate "C" not null,
    expression text collate "C" not null,
    timezone text collate "C" not null,
    last_tick bigint,
    next_tick bigint,
    created_at bigint not null,
    covered_until bigint not null,
    revision bigint not null,
    primary key (consumer, name)
);
