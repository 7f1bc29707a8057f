-- Writers queue behind a statement that waits for a table's lock, so each try gives up quickly.
-- A session that has its own lock_timeout gets one try.
do $postroom$
declare
    own_timeout text := current_setting('lock_timeout');
begin
    for tries_left in reverse case own_timeout when '0' then 120 else 0 end .. 0 loop
        begin
            if own_timeout = '0' then
                perform set_config('lock_timeout', '100ms', true);
            end if;
            lock table postroom_unique, postroom_start, postroom_outbox, postroom_relay, postroom_audit;
            exit;
        exception when lock_not_available then
            if tries_left = 0 then
                raise;
            end if;
            perform pg_sleep(0.4);
        end;
    end loop;
    perform set_config('lock_timeout', own_timeout, true);
end
$postroom$;

-- Older processes do not write `schema_version`, so they can get no lease, start no consumer and
-- make no audited change, even on an open connection. The constraint fails while one has a lease.
delete from postroom_relay
where abs(cast(date_part('epoch', clock_timestamp()) * 1000000 as bigint) - seen_at) > lease;
alter table postroom_relay add column schema_version integer not null default 0
    constraint stop_older_relays_and_workers check (schema_version > 0);
alter table postroom_audit add column schema_version integer not null default 0;
alter table postroom_audit alter schema_version drop default;
alter table postroom_start add column schema_version integer not null default 0;
alter table postroom_start alter schema_version drop default;

-- Which delayed message has a claim: the SHA-256 of its id. The record counts only while
-- `assigned_until` equals `expires_at`, so whoever takes the claim again makes the record void.
alter table postroom_unique add column message_key bytea;
alter table postroom_unique add column assigned_until bigint;

-- Why a row waits or is dead. Null by default, so that no row is rewritten and no put is slower.
alter table postroom_outbox add column wait_reason text collate "C";
alter table postroom_outbox add column wait_detail text collate "C";
alter table postroom_outbox add column replayed boolean;

-- The ranges that a broker deleted unread, and those that an operator has dealt with.
create table postroom_gap (
    id text collate "C" primary key,
    group_name text not null,
    topic text not null,
    log_name text not null,
    first_position bigint not null,
    end_position bigint not null,
    is_certain boolean not null,
    is_cleared boolean not null
);

-- What each consumer is. A null `since` or `location` is unknown.
create table postroom_consumer (
    consumer text collate "C" not null,
    since bigint,
    broker text,
    location text,
    group_name text,
    source text not null,
    owns_group boolean not null,
    retired_at bigint,
    resumed_at bigint,
    primary key (consumer)
);

-- The periods in which a consumer takes a type from a topic.
create table postroom_subscription (
    consumer text collate "C" not null,
    number integer not null,
    type text not null,
    topic text,
    handler text not null,
    uses_inbox boolean not null,
    since bigint,
    started_at bigint,
    until bigint,
    primary key (consumer, number)
);

-- A move has a row for each of its two consumers, in that consumer's database. `types` is JSON.
create table postroom_move (
    consumer text collate "C" not null,
    number integer not null,
    from_consumer text not null,
    to_consumer text not null,
    is_arrival boolean not null,
    types text not null,
    retires boolean not null,
    started_at bigint not null,
    moved_at bigint,
    finished_at bigint,
    primary key (consumer, number)
);

-- The routes, consumers and periodic tasks that are paused.
create table postroom_pause (
    route text collate "C" primary key,
    since bigint not null,
    cause text not null,
    actor text not null,
    reason text not null
);

-- The latest cutoff of the prunes that have deleted something.
create table postroom_prune (
    subject text collate "C" not null,
    consumer text collate "C" not null,
    cutoff bigint not null,
    primary key (subject, consumer)
);

-- How far the sent rows were compared with each consumer's inbox; null if they cannot be.
create table postroom_loss_check (
    consumer text collate "C" not null,
    shares_database smallint not null,
    checked_since bigint,
    checked_until bigint,
    checked_at bigint not null,
    drained_until bigint,
    unchecked text not null,
    primary key (consumer)
);

-- The sent rows that a consumer has lost. No prune deletes them.
create table postroom_loss (
    consumer text collate "C" not null,
    seq bigint not null,
    primary key (consumer, seq)
);

-- How long a consumer's inbox rows must stay, for whoever prunes.
create table postroom_retention (
    consumer text collate "C" primary key,
    retention bigint not null
);

-- The time of the last token that a consumer's rate limit has given out.
create table postroom_rate_limit (
    consumer text collate "C" primary key,
    reserved_until bigint not null
) with (fillfactor = 25);

-- Roles keep their jobs: a privilege on an older table tells which job a role has.
do $postroom$
declare
    records regclass[] := array[
        'postroom_gap', 'postroom_consumer', 'postroom_subscription', 'postroom_move',
        'postroom_loss_check', 'postroom_loss',
        'postroom_pause', 'postroom_prune', 'postroom_retention', 'postroom_rate_limit'
    ];
    needed record;
begin
    for needed in
        select distinct job.privileges, array_to_string(job.targets, ', ') as targets, held.grantee
        from (
            values
                (cast('postroom_lane' as regclass), 'SELECT', 'select', records),
                ('postroom_relay', 'SELECT', 'select', records),
                ('postroom_relay', 'INSERT', 'select, insert, update, delete', records),
                ('postroom_audit', 'INSERT', 'select, insert, update, delete', records),
                ('postroom_outbox', 'DELETE', 'select, update', array[
                    cast('postroom_unique' as regclass)
                ]),
                -- Earlier releases also ran without the grants of these five rows.
                ('postroom_relay', 'INSERT', 'select', array[cast('postroom_inbox' as regclass)]),
                ('postroom_relay', 'INSERT', 'select, insert, update', array[
                    cast('postroom_server' as regclass)
                ]),
                ('postroom_relay', 'INSERT', 'select, insert, update, delete', array[
                    cast('postroom_worker' as regclass), 'postroom_cancel'
                ]),
                ('postroom_relay', 'SELECT', 'select', array[
                    cast('postroom_server' as regclass), 'postroom_worker', 'postroom_cancel'
                ]),
                ('postroom_lane', 'UPDATE', 'select, insert, delete', array[
                    cast('postroom_failure' as regclass), 'postroom_position'
                ]),
                ('postroom_version', 'INSERT', 'select, insert, update', array[
                    cast('postroom_retention' as regclass)
                ])
        ) as job (source, privilege, privileges, targets)
        join pg_class as source on source.oid = job.source
        join aclexplode(coalesce(source.relacl, acldefault('r', source.relowner))) as held
            on held.privilege_type = job.privilege
        where held.grantee <> (select oid from pg_roles where rolname = current_user)
    loop
        execute concat(
            'grant ', needed.privileges, ' on ', needed.targets, ' to ',
            case needed.grantee when 0 then 'public' else cast(cast(needed.grantee as regrole) as text) end
        );
    end loop;

    -- Alembic's autogenerate drops the tables that it does not know. This function depends on
    -- them, so that such a revision fails, with the name of its cure.
    execute concat($guard$
create function postroom_use_ignore_tables($guard$, array_to_string(records || cast(array[
        'postroom_schema', 'postroom_outbox', 'postroom_lane', 'postroom_relay', 'postroom_inbox',
        'postroom_start', 'postroom_version', 'postroom_audit', 'postroom_failure',
        'postroom_position', 'postroom_server', 'postroom_unique', 'postroom_schedule',
        'postroom_worker', 'postroom_cancel', 'postroom_debounce'
    ] as regclass[]), ', '), $guard$) returns void language plpgsql as 'begin end'$guard$);
end
$postroom$;
