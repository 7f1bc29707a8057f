-- Optional: without these tables, unique puts and periodic tasks are refused.
-- The claim of each unique put. The digest is the SHA-256 of the message type and the value.
create table if not exists postroom_unique (
    digest binary(32) not null,
    expires_at bigint not null,
    primary key (digest),
    key by_time (expires_at)
) engine = InnoDB;

-- One row for each periodic task. Its ticks up to `covered_until` were put or skipped. `next_tick`
-- is null once no process declares the task, and `revision` counts changes, for compare-and-set.
create table if not exists postroom_schedule (
    name varbinary(255) not null,
    consumer varbinary(255) not null,
    expression varbinary(255) not null,
    timezone varbinary(255) not null,
    last_tick bigint,
    next_tick bigint,
    created_at bigint not null,
    covered_until bigint not null,
    revision bigint not null,
    primary key (consumer, name)
) engine = InnoDB;
