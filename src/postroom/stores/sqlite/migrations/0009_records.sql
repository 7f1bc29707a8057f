-- Older processes do not write `schema_version`, so they can get no lease, start no consumer and
-- make no audited change, even on an open connection. The constraint fails while one has a lease.
delete from postroom_relay
where abs(cast((julianday('now') - 2440587.5) * 86400000000 as integer) - seen_at) > lease;
alter table postroom_relay add column schema_version integer not null default 0
    constraint stop_older_relays_and_workers check (schema_version > 0);
alter table postroom_audit add column schema_version integer not null default 0;
create trigger postroom_audit_writer before insert on postroom_audit when new.schema_version = 0
begin select raise(abort, 'the tables are newer than this Postroom: upgrade Postroom'); end;
alter table postroom_start add column schema_version integer not null default 0;
create trigger postroom_start_writer before insert on postroom_start when new.schema_version = 0
begin select raise(abort, 'the tables are newer than this Postroom: upgrade Postroom'); end;

-- Which delayed message has a claim: the SHA-256 of its id. The record counts only while
-- `assigned_until` equals `expires_at`, so whoever takes the claim again makes the record void.
alter table postroom_unique add column message_key blob;
alter table postroom_unique add column assigned_until integer;
create index postroom_unique_message on postroom_unique (message_key) where message_key is not null;

-- Why a row waits or is dead. Null by default, so that no row is rewritten and no put is slower.
alter table postroom_outbox add column wait_reason text;
alter table postroom_outbox add column wait_detail text;
alter table postroom_outbox add column replayed integer;

-- The ranges that a broker deleted unread, and those that an operator has dealt with.
create table postroom_gap (
    id text not null primary key,
    group_name text not null,
    topic text not null,
    log_name text not null,
    first_position integer not null,
    end_position integer not null,
    is_certain integer not null,
    is_cleared integer not null
) without rowid;

-- What each consumer is. A null `since` or `location` is unknown.
create table postroom_consumer (
    consumer text not null,
    since integer,
    broker text,
    location text,
    group_name text,
    source text not null,
    owns_group integer not null,
    retired_at integer,
    resumed_at integer,
    primary key (consumer)
) without rowid;

-- The periods in which a consumer takes a type from a topic.
create table postroom_subscription (
    consumer text not null,
    number integer not null,
    type text not null,
    topic text,
    handler text not null,
    uses_inbox integer not null,
    since integer,
    started_at integer,
    until integer,
    primary key (consumer, number)
) without rowid;

-- A move has a row for each of its two consumers, in that consumer's database. `types` is JSON.
create table postroom_move (
    consumer text not null,
    number integer not null,
    from_consumer text not null,
    to_consumer text not null,
    is_arrival integer not null,
    types text not null,
    retires integer not null,
    started_at integer not null,
    moved_at integer,
    finished_at integer,
    primary key (consumer, number)
) without rowid;

-- The routes, consumers and periodic tasks that are paused.
create table postroom_pause (
    route text not null primary key,
    since integer not null,
    cause text not null,
    actor text not null,
    reason text not null
) without rowid;

-- The latest cutoff of the prunes that have deleted something.
create table postroom_prune (
    subject text not null,
    consumer text not null,
    cutoff integer not null,
    primary key (subject, consumer)
) without rowid;

-- How far the sent rows were compared with each consumer's inbox; null if they cannot be.
create table postroom_loss_check (
    consumer text not null,
    shares_database integer not null,
    checked_since integer,
    checked_until integer,
    checked_at integer not null,
    drained_until integer,
    unchecked text not null,
    primary key (consumer)
) without rowid;

-- The sent rows that a consumer has lost. No prune deletes them.
create table postroom_loss (
    consumer text not null,
    seq integer not null,
    primary key (consumer, seq)
) without rowid;

-- How long a consumer's inbox rows must stay, for whoever prunes.
create table postroom_retention (
    consumer text not null primary key,
    retention integer not null
) without rowid;

-- The time of the last token that a consumer's rate limit has given out.
create table postroom_rate_limit (
    consumer text not null primary key,
    reserved_until integer not null
) without rowid;
