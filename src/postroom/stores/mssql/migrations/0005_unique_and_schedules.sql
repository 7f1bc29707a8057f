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
