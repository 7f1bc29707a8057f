-- Older processes do not write `schema_version`, so they can get no lease, start no consumer and
-- make no audited change, even on an open connection. The constraint fails while one has a lease.
delete from postroom_relay
where abs(datediff_big(microsecond, '19700101', sysutcdatetime()) - seen_at) > lease;
alter table postroom_relay add schema_version int not null default 0
    constraint postroom_stop_old_relays check (schema_version > 0);
alter table postroom_audit add schema_version int not null constraint postroom_audit_older default 0;
alter table postroom_audit drop constraint postroom_audit_older;
alter table postroom_start add schema_version int not null constraint postroom_start_older default 0;
alter table postroom_start drop constraint postroom_start_older;

-- Which delayed message has a claim: the SHA-256 of its id. The record counts only while
-- `assigned_until` equals `expires_at`, so whoever takes the claim again makes the record void.
alter table postroom_unique add message_key binary(32) null;
alter table postroom_unique add assigned_until bigint null;

-- Why a row waits or is dead. Null by default, so that no row is rewritten and no put is slower.
alter table postroom_outbox add wait_reason varbinary(16) null;
alter table postroom_outbox add wait_detail varbinary(max) null;
alter table postroom_outbox add replayed tinyint null;

-- The ranges that a broker deleted unread, and those that an operator has dealt with.
create table postroom_gap (
    id varbinary(32) not null,
    group_name varbinary(max) not null,
    topic varbinary(max) not null,
    log_name varbinary(max) not null,
    first_position bigint not null,
    end_position bigint not null,
    is_certain tinyint not null,
    is_cleared tinyint not null,
    constraint postroom_gap_pk primary key (id)
);

-- What each consumer is. A null `since` or `location` is unknown.
create table postroom_consumer (
    consumer varbinary(255) not null,
    since bigint null,
    broker varbinary(max) null,
    location varbinary(max) null,
    group_name varbinary(max) null,
    source varbinary(max) not null,
    owns_group tinyint not null,
    retired_at bigint null,
    resumed_at bigint null,
    constraint postroom_consumer_pk primary key (consumer)
);

-- The periods in which a consumer takes a type from a topic.
create table postroom_subscription (
    consumer varbinary(255) not null,
    number int not null,
    type varbinary(max) not null,
    topic varbinary(max) null,
    handler varbinary(max) not null,
    uses_inbox tinyint not null,
    since bigint null,
    started_at bigint null,
    until bigint null,
    constraint postroom_subscription_pk primary key (consumer, number)
);

-- A move has a row for each of its two consumers, in that consumer's database. `types` is JSON.
create table postroom_move (
    consumer varbinary(255) not null,
    number int not null,
    from_consumer varbinary(max) not null,
    to_consumer varbinary(max) not null,
    is_arrival tinyint not null,
    types varbinary(max) not null,
    retires tinyint not null,
    started_at bigint not null,
    moved_at bigint null,
    finished_at bigint null,
    constraint postroom_move_pk primary key (consumer, number)
);

-- The routes, consumers and periodic tasks that are paused.
create table postroom_pause (
    route varbinary(900) not null,
    since bigint not null,
    cause varbinary(16) not null,
    actor varbinary(max) not null,
    reason varbinary(max) not null,
    constraint postroom_pause_pk primary key (route)
);

-- The latest cutoff of the prunes that have deleted something.
create table postroom_prune (
    subject varbinary(16) not null,
    consumer varbinary(255) not null,
    cutoff bigint not null,
    constraint postroom_prune_pk primary key (subject, consumer)
);

-- How far the sent rows were compared with each consumer's inbox; null if they cannot be.
create table postroom_loss_check (
    consumer varbinary(255) not null,
    shares_database tinyint not null,
    checked_since bigint null,
    checked_until bigint null,
    checked_at bigint not null,
    drained_until bigint null,
    unchecked varbinary(max) not null,
    constraint postroom_loss_check_pk primary key (consumer)
);

-- The sent rows that a consumer has lost. No prune deletes them.
create table postroom_loss (
    consumer varbinary(255) not null,
    seq bigint not null,
    constraint postroom_loss_pk primary key (consumer, seq)
);

-- How long a consumer's inbox rows must stay, for whoever prunes.
create table postroom_retention (
    consumer varbinary(255) not null,
    retention bigint not null,
    constraint postroom_retention_pk primary key (consumer)
);

-- The time of the last token that a consumer's rate limit has given out.
create table postroom_rate_limit (
    consumer varbinary(255) not null,
    reserved_until bigint not null,
    constraint postroom_rate_limit_pk primary key (consumer)
);
