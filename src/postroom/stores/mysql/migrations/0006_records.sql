-- Each statement commits, so each can be repeated; MySQL has no ADD COLUMN IF NOT EXISTS.
-- Writers queue behind a statement that waits for a table's lock, so it gives up quickly.
set @own_timeout = @@session.lock_wait_timeout, session lock_wait_timeout = 1;

-- Older processes do not write `schema_version`, so they can get no lease, start no consumer and
-- make no audited change, even on an open connection. The constraint fails while one has a lease.
delete from postroom_relay
where abs(timestampdiff(microsecond, '1970-01-01', utc_timestamp(6)) - seen_at) > lease;
set @step = (
    select if(count(*), 'do 0', 'alter table postroom_relay add column schema_version int not null default 0,
        add constraint postroom_stop_old_relays check (schema_version > 0)')
    from information_schema.columns
    where table_schema = database() and table_name = 'postroom_relay'
        and column_name = 'schema_version'
);
prepare step from @step;
execute step;
set @step = (
    select if(count(*), 'do 0', 'alter table postroom_audit add column schema_version int not null')
    from information_schema.columns
    where table_schema = database() and table_name = 'postroom_audit'
        and column_name = 'schema_version'
);
prepare step from @step;
execute step;
set @step = (
    select if(count(*), 'do 0', 'alter table postroom_start add column schema_version int not null')
    from information_schema.columns
    where table_schema = database() and table_name = 'postroom_start'
        and column_name = 'schema_version'
);
prepare step from @step;
execute step;

-- Which delayed message has a claim: the SHA-256 of its id. The record counts only while
-- `assigned_until` equals `expires_at`, so whoever takes the claim again makes the record void.
set @step = (
    select if(count(*), 'do 0', 'alter table postroom_unique add column message_key binary(32),
        add column assigned_until bigint')
    from information_schema.columns
    where table_schema = database() and table_name = 'postroom_unique'
        and column_name = 'message_key'
);
prepare step from @step;
execute step;

-- Why a row waits or is dead. Null by default, so that no row is rewritten and no put is slower.
set @step = (
    select if(count(*), 'do 0', 'alter table postroom_outbox add column wait_reason varchar(16),
        add column wait_detail longtext, add column replayed tinyint')
    from information_schema.columns
    where table_schema = database() and table_name = 'postroom_outbox'
        and column_name = 'wait_reason'
);
prepare step from @step;
execute step;

deallocate prepare step;
set session lock_wait_timeout = @own_timeout;

-- The ranges that a broker deleted unread, and those that an operator has dealt with.
create table if not exists postroom_gap (
    id varbinary(32) not null,
    group_name longtext not null,
    topic longtext not null,
    log_name longtext not null,
    first_position bigint not null,
    end_position bigint not null,
    is_certain tinyint not null,
    is_cleared tinyint not null,
    primary key (id)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin row_format = dynamic;

-- What each consumer is. A null `since` or `location` is unknown.
create table if not exists postroom_consumer (
    consumer varbinary(255) not null,
    since bigint,
    broker longtext,
    location longtext,
    group_name longtext,
    source longtext not null,
    owns_group tinyint not null,
    retired_at bigint,
    resumed_at bigint,
    primary key (consumer)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin row_format = dynamic;

-- The periods in which a consumer takes a type from a topic.
create table if not exists postroom_subscription (
    consumer varbinary(255) not null,
    number int not null,
    type longtext not null,
    topic longtext,
    handler longtext not null,
    uses_inbox tinyint not null,
    since bigint,
    started_at bigint,
    until bigint,
    primary key (consumer, number)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin row_format = dynamic;

-- A move has a row for each of its two consumers, in that consumer's database. `types` is JSON.
create table if not exists postroom_move (
    consumer varbinary(255) not null,
    number int not null,
    from_consumer longtext not null,
    to_consumer longtext not null,
    is_arrival tinyint not null,
    types longtext not null,
    retires tinyint not null,
    started_at bigint not null,
    moved_at bigint,
    finished_at bigint,
    primary key (consumer, number)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin row_format = dynamic;

-- The routes, consumers and periodic tasks that are paused.
create table if not exists postroom_pause (
    route varbinary(900) not null,
    since bigint not null,
    cause varchar(16) not null,
    actor longtext not null,
    reason longtext not null,
    primary key (route)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin row_format = dynamic;

-- The latest cutoff of the prunes that have deleted something.
create table if not exists postroom_prune (
    subject varbinary(16) not null,
    consumer varbinary(255) not null,
    cutoff bigint not null,
    primary key (subject, consumer)
) engine = InnoDB;

-- How far the sent rows were compared with each consumer's inbox; null if they cannot be.
create table if not exists postroom_loss_check (
    consumer varbinary(255) not null,
    shares_database tinyint not null,
    checked_since bigint,
    checked_until bigint,
    checked_at bigint not null,
    drained_until bigint,
    unchecked longtext not null,
    primary key (consumer)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin;

-- The sent rows that a consumer has lost. No prune deletes them.
create table if not exists postroom_loss (
    consumer varbinary(255) not null,
    seq bigint not null,
    primary key (consumer, seq)
) engine = InnoDB charset = utf8mb4 collate = utf8mb4_bin;

-- How long a consumer's inbox rows must stay, for whoever prunes.
create table if not exists postroom_retention (
    consumer varbinary(255) not null,
    retention bigint not null,
    primary key (consumer)
) engine = InnoDB;

-- The time of the last token that a consumer's rate limit has given out.
create table if not exists postroom_rate_limit (
    consumer varbinary(255) not null,
    reserved_until bigint not null,
    primary key (consumer)
) engine = InnoDB;
