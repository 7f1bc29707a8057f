-- Optional: without these tables, unique puts and periodic tasks are refused.
-- The claim of each unique put. The digest is the SHA-256 of the message type and the value.
create table postroom_unique (
    digest blob not null primary key,
    expires_at integer not null
) without rowid;
create index postroom_unique_expiry on postroom_unique (expires_at);

-- One row for each periodic task. Its ticks up to `covered_until` were put or skipped. `next_tick`
-- is null once no process declares the task, and `revision` counts changes, for compare-and-set.
create table postroom_schedule (
    name text not null,
    consumer text not null,
    expression text not null,
    timezone text not null,
    last_tick integer,
    next_tick integer,
    created_at integer not null,
    covered_until integer not null,
    revision integer not null,
    primary key (consumer, name)
) without rowid;
