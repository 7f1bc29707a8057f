-- The queries of the PostgreSQL store, in addition to `stores/sql/queries.sql`. `{now}` is the
-- database's time unless one is given. Casts are explicit, so that every client library can run them.
-- `seq + 0` selects the indexes that have this expression, instead of the primary key.

-- name: now
coalesce(
    cast(:now as bigint), cast(date_part('epoch', clock_timestamp()) * 1000000 as bigint)
);

-- name: blocks
blocks;

-- name: costly
-- Always true, and estimated at 500 comparisons. If VACUUM or ANALYZE found only dead rows, every
-- index scan is estimated at one page, even a search for a route through all of (id, route).
-- `condition or costly` decides for the partial index on that condition, because only there does
-- the planner drop the clause.
(seq < any (array_fill(0, array[1000]))) is not null;

-- name: by-ready-index
state = 'ready' and (state = 'ready' or {costly});

-- name: by-due-index
due_at is not null and (due_at is not null or {costly});

-- name: by-due-order-index
{by-due-index} and state in ('scheduled', 'waiting')
    and (state in ('scheduled', 'waiting') or {costly});

-- name: planned-each-time
-- Always true. A caller's session would keep a plan from when the table was small, and read every
-- row. Only a plan for known parameters drops the subquery, so a kept one always seems dearer.
(cast(:now as bigint) is null or cast(:now as bigint) is not null
    or (select count(*) from generate_series(1, 1000000)) > 0);

-- name: by-parked-index
settled_at is not null and blocks and expires_at is not null and (blocks or {costly});

-- name: clock
select {now};

-- name: wake
-- Evaluates to 0, and wakes idle relays. The default of `created_at` does the same.
case
    when pg_sequence_last_value('postroom_asleep') > 0
        then postroom_wake('postroom_asleep', 'postroom_outbox')
    else 0
end;

-- name: insert-one
insert into postroom_outbox
    (id, route, lane, version, expires_at, key, type, topic, content_type, headers, payload)
values
    (cast(:id as text), cast(:route as text), cast(:lane as smallint), cast(:version as bigint),
     cast(:expires_at as bigint), cast(:key as text), cast(:type as text), cast(:topic as text),
     cast(:content_type as text), cast(:headers as text), cast(:payload as bytea));

-- name: new-rows-given
-- `unnest` fills a short array with nulls. In a required column, a null means the first value.
(
    select id, lane, version, deliver_at, expires_at, key, payload, place,
        coalesce(route, routes[1]) as route, coalesce(type, types[1]) as type,
        coalesce(topic, topics[1]) as topic,
        coalesce(content_type, content_types[1]) as content_type,
        coalesce(headers, all_headers[1]) as headers
    from (
        select cast(:routes as text[]), cast(:types as text[]), cast(:topics as text[]),
            cast(:content_types as text[]), cast(:headers as text[])
    ) as arrays (routes, types, topics, content_types, all_headers),
        unnest(
            cast(:ids as text[]), routes, cast(:lanes as smallint[]), cast(:versions as bigint[]),
            cast(:deliver_ats as bigint[]), cast(:expires_ats as bigint[]), cast(:keys as text[]),
            types, topics, content_types, all_headers, cast(:payloads as bytea[])
        ) with ordinality as given
            (id, route, lane, version, deliver_at, expires_at, key, type, topic, content_type,
             headers, payload, place)
) as new;

-- name: insert-many
insert into postroom_outbox
    (id, route, lane, state, version, due_at, deliver_at, expires_at, created_at,
     key, type, topic, content_type, headers, payload)
select
    new.id, new.route, new.lane,
    case when new.deliver_at > clock.now then 'scheduled' else 'ready' end,
    new.version,
    case when new.deliver_at > clock.now then new.deliver_at end,
    new.deliver_at, new.expires_at, clock.now,
    new.key, new.type, new.topic, new.content_type, new.headers, new.payload
from (select {now} + {wake} as now) as clock,
    {new-rows-given}
order by new.place;

-- name: overdue
-- The aggregate reads the clock only after all rows are locked.
with locked as materialized (
    select due_at from postroom_outbox
    where id = any (cast(:id as text[])) and state = 'scheduled' for update
)
update postroom_outbox set due_at = due_at
where id = any (cast(:id as text[])) and state = 'scheduled'
    and array_position(cast(:route as text[]), route) is not null
    and (select min(due_at) <= {now} from locked) and {planned-each-time};

-- name: cancel
delete from postroom_outbox
where id = any (cast(:id as text[])) and state = 'scheduled' and {planned-each-time};

-- name: move
-- Moves all to the same time. `due_at` is never in the past, which sweeps rarely search.
update postroom_outbox as entry
set due_at = greatest(moved.moment, {now}) + {wake}, deliver_at = moved.moment
from (select (cast(:deliver_at as bigint[]))[1] as moment) as moved
where entry.id = any (cast(:id as text[])) and entry.state = 'scheduled'
    and (entry.expires_at is null or entry.expires_at > moved.moment) and {planned-each-time};

-- name: claim
-- Runs in a savepoint, and a unique violation means a duplicate. ON CONFLICT would be a
-- serialization failure at REPEATABLE READ, if the other claim is newer than the snapshot.
with renewed as (
    update postroom_unique set expires_at = {now} + cast(:length as bigint)
    where digest = cast(:digest as bytea) and expires_at <= {now} and {planned-each-time}
    returning 1
),
added as (
    insert into postroom_unique (digest, expires_at)
    select cast(:digest as bytea), {now} + cast(:length as bigint)
    where not exists (select from renewed) and not exists (
        select from postroom_unique where digest = cast(:digest as bytea) and expires_at > {now}
    )
    returning 1
)
select 1 from renewed union all select 1 from added;

-- name: join-call
select 1 from postroom_outbox
where route = cast(:route as text) and id = (
    select message_id from postroom_debounce
    where digest = cast(:digest as bytea) and expires_at > {now}
        and expires_at <= greatest(cast(:deliver_at as bigint), {now}) + cast(:length as bigint)
) and state = 'scheduled' and coalesce(expires_at > {now}, true) and {planned-each-time}
for share;


-- name: lock-debounce
-- The update changes nothing, but locks the row. The statement counts 0.
with locked as (
    insert into postroom_debounce (digest, message_id, expires_at)
    values (cast(:digest as bytea), '', 0)
    on conflict (digest) do update set expires_at = 0 where false
)
select 1 where false;


-- name: assign-call
update postroom_debounce
set message_id = cast(:id as text),
    expires_at = greatest(cast(:deliver_at as bigint), {now}) + cast(:length as bigint)
where digest = cast(:digest as bytea) and {planned-each-time};


-- name: schedule-call
update postroom_outbox set state = 'scheduled', due_at = {now} + {wake}
where id = cast(:id as text) and route = cast(:route as text) and state || '' = 'ready'
    and {planned-each-time};


-- name: unclaim
update postroom_unique set expires_at = 0 where digest = cast(:digest as bytea);

-- name: assign-claim
update postroom_unique set message_key = cast(:message_key as bytea), assigned_until = expires_at
where digest = cast(:digest as bytea) and {planned-each-time};

-- name: lock-claimants
select 1 from postroom_outbox
where id = any (cast(:id as text[])) and state = 'scheduled'
    and strpos(headers, '"unique-claims"') > 0 and {planned-each-time}
for update;

-- name: free-claims
with named as materialized (
    select decode(digits[1], 'hex') as digest, sha256(convert_to(id, 'UTF8')) as message_key
    from postroom_outbox,
        regexp_matches(split_part(headers, '"unique-claims"', 2), '[0-9a-f]{64}', 'g') as digits
    where id = any (cast(:id as text[])) and state = 'scheduled'
)
update postroom_unique set expires_at = 0
where digest = any (array(select digest from named)) and assigned_until = expires_at
    and message_key in (select message_key from named) and {planned-each-time};

-- name: mark
-- The microseconds of the time are a nonce by which `unmark` identifies the row.
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
values (
    :consumer, :message_key, :message_id, {now} / 1000000 * 1000000 + cast(:nonce as bigint)
)
on conflict (consumer, message_key) do nothing;

-- name: unmark
delete from postroom_inbox
where consumer = :consumer and message_key = :message_key
    and handled_at % 1000000 = cast(:nonce as bigint);

-- name: mark-behind
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select cast(:consumer as text), cast(:message_key as bytea), cast(:message_id as text),
    {now} / 1000000 * 1000000 + cast(:nonce as bigint)
where not postroom_behind(cast(:route as text), cast(:key as text))
on conflict (consumer, message_key) do nothing;

-- name: mark-on-server
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select cast(:consumer as text), cast(:message_key as bytea), cast(:message_id as text),
    {now} / 1000000 * 1000000 + cast(:nonce as bigint)
where ({server}) = cast(:server as text)
on conflict (consumer, message_key) do nothing;

-- name: mark-behind-on-server
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select cast(:consumer as text), cast(:message_key as bytea), cast(:message_id as text),
    {now} / 1000000 * 1000000 + cast(:nonce as bigint)
where ({server}) = cast(:server as text)
    and not postroom_behind(cast(:route as text), cast(:key as text))
on conflict (consumer, message_key) do nothing;

-- name: mark-many
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select new.consumer, new.message_key, new.message_id, {now}
from unnest(
    cast(:consumer as text[]), cast(:message_key as bytea[]), cast(:message_id as text[])
) as new (consumer, message_key, message_id)
on conflict (consumer, message_key) do nothing;

-- name: mark-many-behind
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select new.consumer, new.message_key, new.message_id, {now}
from unnest(
    cast(:consumer as text[]), cast(:message_key as bytea[]), cast(:message_id as text[]),
    cast(:route as text[]), cast(:key as text[])
) as new (consumer, message_key, message_id, route, key)
where new.key is null or not postroom_behind(new.route, new.key)
on conflict (consumer, message_key) do nothing;

-- name: keep
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, key, type, topic, content_type, error, wait_reason, wait_detail, headers, payload)
select new.id, new.route, new.lane, new.state, new.blocks, new.attempts, new.version,
    case when new.expires_at < clock.now + new.delay then new.expires_at
        else clock.now + new.delay end,
    new.deliver_at, new.expires_at, clock.now,
    case when new.state = 'dead' then clock.now end,
    new.key, new.type, new.topic, new.content_type, new.error, new.wait_reason, new.wait_detail,
    new.headers, new.payload
from (select {now} + {wake} as now) as clock,
    unnest(
        cast(:consumer as text[]), cast(:message_key as bytea[]), cast(:id as text[]),
        cast(:route as text[]), cast(:lane as smallint[]), cast(:state as text[]),
        cast(:blocks as boolean[]), cast(:attempts as integer[]), cast(:version as bigint[]),
        cast(:delay as bigint[]), cast(:deliver_at as bigint[]), cast(:expires_at as bigint[]),
        cast(:key as text[]), cast(:type as text[]), cast(:topic as text[]),
        cast(:content_type as text[]), cast(:error as text[]), cast(:wait_reason as text[]),
        cast(:wait_detail as text[]), cast(:headers as text[]), cast(:payload as bytea[])
    ) with ordinality as new
        (consumer, message_key, id, route, lane, state, blocks, attempts, version, delay,
         deliver_at, expires_at, key, type, topic, content_type, error, wait_reason, wait_detail,
         headers, payload, place)
-- A failed message waits for a transaction that handles a duplicate; a running one would wait
-- for its own.
where not postroom_seen(new.consumer, new.message_key,
    new.state <> 'ready' and new.wait_reason is distinct from 'running')
order by new.place
on conflict (id, route) do nothing;

-- name: hurry
update postroom_outbox as stored set due_at = {now} + {wake}
where starts_with(stored.route, 'inbox:')
    and (stored.blocks or stored.state not in ('sent', 'dead'))
    and hashtextextended(stored.key, hashtextextended(stored.route, 0))
        = hashtextextended(cast(:key as text), hashtextextended(cast(:route as text), 0))
    and not (stored.blocks or stored.state = 'ready')
    and stored.route || '' = cast(:route as text) and stored.key = cast(:key as text)
    and stored.state = 'waiting'
    and (cast(:up_to as bigint) is null or coalesce(stored.version, 0) <= cast(:up_to as bigint));

-- name: start
insert into postroom_start as last
    (consumer, message_key, message_id, attempt, count, started_at, schema_version)
values (:consumer, :message_key, :message_id, :attempt, 1, {now}, {schema-version})
on conflict (consumer, message_key) do update set
    count = case when last.attempt = excluded.attempt then last.count + 1 else 1 end,
    attempt = excluded.attempt, started_at = excluded.started_at
where last.attempt <> excluded.attempt or last.count < cast(:most as integer);

-- name: advance
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
values (:consumer, :key_hash, :key, :version, false, {now})
on conflict (consumer, key_hash) do update set
    version = excluded.version, gapless = false, changed_at = excluded.changed_at
where last.version < excluded.version;

-- name: advance-by-one
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
select cast(:consumer as text), cast(:key_hash as bytea), cast(:key as text),
    cast(:version as bigint), true, {now}
where cast(:version as bigint) = cast(:first as bigint) or exists (
    select from postroom_version as seen
    where seen.consumer = cast(:consumer as text) and seen.key_hash = cast(:key_hash as bytea)
)
on conflict (consumer, key_hash) do update set
    version = excluded.version, gapless = true, changed_at = excluded.changed_at
where last.version = case when last.version < excluded.version then excluded.version - 1 end;

-- name: has-epoch
select 1
from unnest(cast(:route as text[]), cast(:number as smallint[]), cast(:epoch as bigint[]))
    as claimed (route, number, epoch)
join postroom_lane as lane using (route, number, epoch)
where lane.owner is not null;

-- name: has-epoch-one
select 1 from postroom_lane
where route = cast(:route as text) and number = cast(:number as smallint)
    and epoch = cast(:epoch as bigint) and owner is not null;

-- name: has-row
select 1 from postroom_outbox where id = cast(:id as text) and route = cast(:route as text);

-- name: queued-after
select stored.seq, stored.id, stored.state, stored.headers from postroom_outbox as stored
where starts_with(stored.route, 'inbox:')
    and (stored.blocks or stored.state not in ('sent', 'dead'))
    and hashtextextended(stored.key, hashtextextended(stored.route, 0))
        = hashtextextended(cast(:key as text), hashtextextended(cast(:route as text), 0))
    and (stored.blocks or stored.state = 'ready')
    and stored.route || '' = cast(:route as text) and stored.key || '' = cast(:key as text)
    and stored.seq + 0 > cast(:seq as bigint)
order by stored.seq + 0 limit :limit;


-- name: unblocked
select 1 where not postroom_behind(cast(:route as text), cast(:key as text));

-- name: passed
update postroom_version set version = version
where consumer = cast(:consumer as text) and key_hash = cast(:key_hash as bytea)
    and version >= cast(:version as bigint);

-- name: identity
-- Identifies the database: no two servers start in the same microsecond.
select
    cast(oid as bigint),
    cast(extract(epoch from pg_postmaster_start_time()) * 1000000 as bigint)
from pg_database where datname = current_database();

-- name: server
-- The name of a log file starts with the timeline; the control file has it only after a checkpoint.
select case when not pg_is_in_recovery() then concat(
    'system ', (select system_identifier from pg_control_system()),
    ' database ', (select oid from pg_database where datname = current_database()),
    ' timeline ', cast(cast('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8) as bit(32)) as bigint)
) end;

-- name: on-server
select 1 where ({server}) = cast(:server as text);

-- name: here
select 1 from pg_database
where datname = current_database() and cast(oid as bigint) = cast(:number as bigint)
    and cast(extract(epoch from pg_postmaster_start_time()) * 1000000 as bigint)
        = cast(:started as bigint);

-- name: encoding
select current_setting('server_encoding');

-- name: account
select quote_ident(current_user);

-- name: denied
-- A missing table gives NULL; it is reported as drift.
select privilege, name
from unnest(cast(:names as text[])) as name,
    unnest(array['select', 'insert', 'update', 'delete']) as privilege
where not has_table_privilege(to_regclass(name), privilege);

-- name: drop-leftovers
-- DROP TABLE leaves these, and the first migration would fail on them.
do $postroom$
begin
    if to_regtype('postroom_state') is not null and to_regclass('postroom_outbox') is null then
        drop function if exists postroom_wake, postroom_seen, postroom_behind;
        drop sequence if exists postroom_place, postroom_asleep;
        drop domain if exists postroom_lane_number, postroom_state, postroom_delayed_state,
            postroom_id, postroom_route, postroom_key;
    end if;
end
$postroom$;

-- name: tables
-- Reading pg_class refreshes the catalog cache, which may predate a migration that was waited for.
select exists (select from pg_class where oid = to_regclass('postroom_schema'));

-- name: alembic
-- Alembic's version table is on the search path, or in the store's schema.
select exists (
    select from pg_class where relname = 'alembic_version' and (
        pg_table_is_visible(oid) or relnamespace = (
            select oid from pg_namespace
            where nspname = (parse_ident('postroom_schema'))[1]
        )
    )
);

-- name: lock-migrations
select pg_advisory_xact_lock(:number);

-- name: set-lock-timeout
select set_config('lock_timeout', cast(:timeout as text), true);

-- name: begin-index-lock
begin isolation level read committed;
set local idle_in_transaction_session_timeout = 0;

-- name: try-index-lock
-- The build of a process that was killed continues on the server; wait for that too.
select pg_try_advisory_xact_lock(:number) and not exists (
    select from pg_stat_progress_create_index
    where index_relid = to_regclass(:name) and datname = current_database()
);

-- name: keep-marks
with mine as materialized (
    select lane.route, lane.number, known.mark
    from postroom_lane as lane
    join unnest(
        cast(:routes as text[]), cast(:numbers as smallint[]), cast(:epochs as bigint[]),
        cast(:marks as bigint[]), cast(:nudges as bigint[])
    ) as known (route, number, epoch, mark, nudges)
        on lane.route = known.route and lane.number = known.number
        and lane.epoch = known.epoch and lane.nudges = known.nudges and lane.mark < known.mark
    where lane.owner is not null
    order by lane.route, lane.number
    for no key update of lane skip locked
)
update postroom_lane as lane set mark = mine.mark
from mine where lane.route = mine.route and lane.number = mine.number;

-- name: position
-- Not a SELECT from the sequence: that takes no lock, and can see the value 32 steps ahead that
-- PostgreSQL writes briefly for the WAL.
select coalesce(pg_sequence_last_value('postroom_place'), 0);

-- name: own-transaction
select cast(cast(pg_current_xact_id() as text) as bigint);

-- name: may-list-locks
select has_table_privilege('pg_catalog.pg_locks', 'select')
    and has_table_privilege('pg_catalog.pg_database', 'select')
    and has_function_privilege('pg_catalog.pg_lock_status()', 'execute');

-- name: sequence-holders
-- The transactions that may have taken a seq. One that is prepared, or is being prepared, may have
-- changed its name, and a standby does not know the locks; these give NULL.
select case when pid is not null and right(virtualtransaction, 2) <> '/0'
    then virtualtransaction end
from pg_locks
where locktype = 'relation' and relation = cast('postroom_place' as regclass)
    and database = (select oid from pg_database where datname = current_database())
    and mode <> 'AccessShareLock'
union all
select null where pg_is_in_recovery();

-- name: read
-- Returns the entries, and for each lane a row that has only the last column. If more is found than
-- fits, the lanes get equal shares; that doubles the cost, so `shares` runs only then.
-- Blockers are looked up once per key. No two results are joined, because the planner would
-- estimate one row for each.
with asked as materialized (
    select place, route, number, nudges,
        case when nudges = (cast(:nudges as bigint[]))[place]
            then (cast(:marks as bigint[]))[place] else mark end as mark
    from (
        -- The arrays are grouped by route. With many routes, a join would look up each lane.
        select route, number, nudges, mark, array_position(
            cast(:numbers as smallint[]), cast(number as smallint),
            array_position(cast(:routes as text[]), route)
        ) as place
        from postroom_lane where route = any (cast(:served as text[])) offset 0
    ) as lane
    where (cast(:routes as text[]))[place] = route
),
found as materialized (
    select asked.place as lane_place, asked.mark, asked.nudges, ready.*
    from asked left join lateral (
        select * from postroom_outbox as entry
        where {by-ready-index} and entry.route = asked.route
            and entry.lane = asked.number and entry.seq + 0 > asked.mark - :lookback
            and entry.seq not in (select unnest(cast(:skip as bigint[])))
        order by entry.seq + 0 limit :per_lane
    ) as ready on true
),
measured as (
    select count(seq) <= :limit and coalesce(sum(octet_length(payload)), 0) <= :max_bytes as fits
    from found
),
shares as (
    select seq
    from (
        select seq, row_number() over turns as place, sum(bytes) over turns as bytes
        from (
            select seq, octet_length(payload) as bytes,
                row_number() over (partition by route, lane order by seq) as turn
            from found where seq is not null
        ) as ranked
        window turns as (order by turn, seq)
    ) as placed
    where place <= :limit and (place = 1 or bytes <= :max_bytes)
),
blocked as (
    select array_agg(name) as names, array_agg(head) as heads
    from (
        select {name-of-key} as name, (
            select blocker.seq from postroom_outbox as blocker
            where {blocking} and {hash-of-blocker} = hashtextextended(entry.key, 0)
                and blocker.route || '' = entry.route and blocker.key = entry.key
            order by blocker.seq + 0 limit 1
        ) as head
        from (
            select distinct route, key from found
            where key is not null
                and ((select fits from measured) or seq in (select seq from shares))
        ) as entry
    ) as looked_up
    where head is not null
)
select {columns},
    case when (select names from blocked) is null then false else coalesce(
        (select heads from blocked)[array_position((select names from blocked), {name-of-key})]
            < entry.seq, false
    ) end,
    cast(null as bigint[])
from found as entry
where entry.seq is not null
    and ((select fits from measured) or entry.seq in (select seq from shares))
union all
select {columns}, false, array[
    lane.lane_place, lane.mark, lane.nudges, lane.first,
    (select cast(cast(pg_snapshot_xmin(pg_current_snapshot()) as text) as bigint)),
    (select cast(cast(pg_snapshot_xmax(pg_current_snapshot()) as text) as bigint) - 1),
    ({position}),
    (select cast(pg_relation_filenode('postroom_place') as bigint)),
    (select seq from postroom_outbox where seq > ({position}) order by seq limit 1)
]
from (
    select lane_place, min(mark) as mark, min(nudges) as nudges, min(seq) as first
    from found group by lane_place
) as lane
left join found as entry on false;

-- name: name-of-key
-- Routes may share a key; the length separates the route from the key.
octet_length(entry.route) || ' ' || entry.route || entry.key;

-- name: fence
-- Locks the lanes that the relay still owns, so that none changes owner before the commit.
select lane.number from postroom_lane as lane
join unnest(cast(:numbers as smallint[]), cast(:epochs as bigint[])) as ours (number, epoch)
    on lane.number = ours.number and lane.epoch = ours.epoch
where lane.route = :route and lane.owner is not null
order by lane.number
for no key update of lane;

-- name: ours
-- The given rows that are still ready and in an owned lane. Not a join: with stale statistics the
-- planner may take the table for empty and choose a nested loop. Only `seq` matches an index. The
-- id is compared because a seq may have been reused.
entry.seq = any (cast(:seqs as bigint[]))
    and ((entry.seq, entry.id) in (
        select seq, id collate "C"
        from unnest(cast(:seqs as bigint[]), cast(:ids as text[])) as given (seq, id)
    )) is true
    and entry.state || '' = 'ready' and entry.route || '' = :route
    and entry.lane = any (array(select number from fence));

-- name: blocked-among
-- Those of `:keys` that have blocking rows.
select given.key from unnest(cast(:keys as text[])) as given (key) where {has-blocker};

-- name: may-settle
-- Held rows must be released in the transaction that settles their head.
(cast(:can_release as boolean) or not exists (select from blocked));

-- name: delete-settled
with fence as materialized ({fence}),
blocked as materialized ({blocked-among}),
settled as (
delete from postroom_outbox as entry where {ours} and {may-settle};

-- name: mark-settled
with fence as materialized ({fence}),
blocked as materialized ({blocked-among}),
settled as (
update postroom_outbox as entry
set state = 'sent', settled_at = (select {now}), {no-error}, replayed = null
where {ours} and {may-settle};

-- name: return-settled
-- Ends `delete-settled` and `mark-settled`, after any further conditions.
returning entry.seq
)
select array(select seq from settled), array(select key from blocked);

-- name: has-commits
-- The checks of `require_commits`, with one index lookup for each key.
(
    select ({server}) = cast(:server as text)
        and count(*) = cardinality(cast(:message_keys as bytea[]))
    from unnest(cast(:message_keys as bytea[])) as wanted (key)
    cross join lateral (
        select from postroom_inbox
        where message_key = wanted.key and consumer || '' = cast(:consumer as text) limit 1
    ) as marked
);

-- name: settle-gone
{delete-settled}
{return-settled};

-- name: settle-sent
{mark-settled}
{return-settled};

-- name: settle-gone-if-committed
{delete-settled} and {has-commits}
{return-settled};

-- name: settle-sent-if-committed
{mark-settled} and {has-commits}
{return-settled};

-- name: settle-other
with fence as materialized ({fence}),
settled as (
update postroom_outbox as entry
set (state, blocks, attempts, error, wait_reason, wait_detail, due_at, settled_at) = (
    select done.state, done.blocks, entry.attempts + done.attempts, done.error,
        done.wait_reason, done.wait_detail,
        case when done.state = 'waiting' then least(entry.expires_at, clock.now + done.delay) end,
        case when done.state = 'dead' then clock.now end
    from (select {now} as now) as clock, (
        select (cast(:state as text[]))[place] as state,
            (cast(:blocks as boolean[]))[place] as blocks,
            (cast(:attempts as integer[]))[place] as attempts,
            (cast(:error as text[]))[place] as error,
            (cast(:wait_reason as text[]))[place] as wait_reason,
            (cast(:wait_detail as text[]))[place] as wait_detail,
            (cast(:delay as bigint[]))[place] as delay
        from (select array_position(cast(:seqs as bigint[]), entry.seq) as place) as found
    ) as done
)
where {ours}
returning entry.seq, case when not entry.blocks then entry.key end as key
)
select array(select seq from settled), array(
    select cast(given.key as text)
    from (select distinct key from settled where key is not null) as given
    where {has-blocker}
);

-- name: blocking
blocker.blocks and blocker.key is not null;

-- name: hash-of-blocker
hashtextextended(blocker.key, 0);

-- name: has-blocker
-- Not EXISTS, which can become a join for which the planner estimates a single blocking row.
(
    select true from postroom_outbox as blocker
    where {blocking} and {hash-of-blocker} = hashtextextended(given.key, 0)
        and blocker.route || '' = :route and blocker.key = given.key
    limit 1
);

-- name: hold
with fence as materialized ({fence})
update postroom_outbox as entry set state = 'held', blocks = true
where {ours} and entry.key is not null;

-- name: release
-- Frees the leading held rows of each key, but not while the previous chunk is unsent: if its head
-- failed, all would have to be held again. Ordering does not depend on this check, so it covers
-- only the preceding seqs, since LIMIT does not bound the dead tuples that a scan visits.
with passed as (
    select * from unnest(
        cast(:keys as text[]), cast(:lanes as smallint[]), cast(:afters as bigint[])
    ) as passed (key, lane, seq)
),
first as materialized (
    select passed.key
    from passed cross join lateral (
        select blocker.seq, blocker.state from postroom_outbox as blocker
        where {blocking} and {hash-of-blocker} = hashtextextended(passed.key, 0)
            and blocker.route || '' = :route and blocker.key = passed.key
        order by blocker.seq + 0 limit 1
    ) as head
    where head.state = 'held' and not exists (
        select from (
            select ready.key from postroom_outbox as ready
            where {by-ready-index} and ready.route = :route and ready.lane = passed.lane
                and ready.seq + 0 > greatest(passed.seq, head.seq - 2000)
                and ready.seq + 0 < head.seq
            order by ready.seq + 0 limit 200
        ) as in_flight
        where in_flight.key = passed.key
    )
),
free as materialized (
    select chunk.seq
    from first cross join lateral (
        select near.seq, bool_and(near.state = 'held') over (order by near.seq) as open
        from (
            select blocker.seq, blocker.state from postroom_outbox as blocker
            where {blocking} and {hash-of-blocker} = hashtextextended(first.key, 0)
                and blocker.route || '' = :route and blocker.key = first.key
            order by blocker.seq + 0 limit :chunk
        ) as near
    ) as chunk
    where chunk.open
    order by chunk.seq limit :room
),
freed as (
    update postroom_outbox as entry set state = 'ready', blocks = false
    where entry.seq = any (array(select seq from free)) and entry.state = 'held'
    returning entry.lane, entry.seq
),
{nudge}
select count(*) from freed;

-- name: nudge
-- Rows below their lane's mark became ready: lower the mark, and signal the owner through `nudges`.
known as (
    select * from unnest(
        cast(:known_numbers as smallint[]), cast(:known_marks as bigint[]),
        cast(:known_nudges as bigint[])
    ) as known (number, mark, nudges)
),
nudged as (
    update postroom_lane as lane
    set nudges = lane.nudges + 1,
        mark = least(
            case
                when lane.nudges = lowest.nudges then greatest(lane.mark, lowest.mark)
                else lane.mark
            end,
            lowest.seq - 1
        )
    from (
        select freed.lane, min(freed.seq) as seq, min(known.mark) as mark,
            min(known.nudges) as nudges
        from freed left join known on known.number = freed.lane
        group by freed.lane
    ) as lowest
    where lane.route = :route and lane.number = lowest.lane
);

-- name: look
-- The only query of a sweep that finds nothing to do.
select ours.number,
    (select entry.due_at from postroom_outbox as entry
     where {by-due-index}
        and entry.route = :route and entry.lane = ours.number and entry.due_at >= ours.since
     order by entry.due_at limit 1) as due_at,
    (select entry.expires_at from postroom_outbox as entry
     where {by-parked-index} and entry.route = :route and entry.lane = ours.number
     order by entry.expires_at limit 1) as parked_until,
    (select cast(sum(lane.orphaned) as bigint) from postroom_lane as lane
     where lane.route = :route and lane.number = any (cast(:numbers as smallint[]))) as orphaned,
    (select true from postroom_outbox
     where state = 'dead' and starts_with(:route, 'inbox:')
        and has_table_privilege('postroom_inbox', 'select')
     order by seq limit 1) as check_dead,
    (select {now}) as now
from unnest(cast(:numbers as smallint[]), cast(:since as bigint[])) as ours (number, since);

-- name: expired-parked
select parked.key, parked.lane, parked.seq
from unnest(cast(:numbers as smallint[])) as ours (number)
cross join lateral (
    select entry.key, entry.lane, entry.seq from postroom_outbox as entry
    where {by-parked-index} and entry.route = :route and entry.lane = ours.number
        and entry.expires_at <= (select {now})
    limit :limit
) as parked
limit :limit;

-- name: note-orphaned
update postroom_lane as lane set orphaned = lane.orphaned + 1
from unnest(cast(:route as text[]), cast(:number as smallint[])) as touched (route, number)
where lane.route = touched.route and lane.number = touched.number;

-- name: blocked-keys
-- A loose index scan, so that the cost does not depend on the number of rows per key.
with recursive blocked (hash, number) as (
    (select {hash-of-blocker}, 1 from postroom_outbox as blocker
     where {blocking} and {hash-of-blocker} >= :after
     order by {hash-of-blocker} limit 1)
    union all
    select later.hash, blocked.number + 1
    from blocked cross join lateral (
        select {hash-of-blocker} as hash from postroom_outbox as blocker
        where {blocking} and {hash-of-blocker} > blocked.hash
        order by {hash-of-blocker} limit 1
    ) as later
    where blocked.number < :limit
)
select blocked.hash, head.key, head.lane, head.state
from blocked left join lateral (
    select blocker.key, blocker.lane, blocker.state from postroom_outbox as blocker
    where {blocking} and {hash-of-blocker} = blocked.hash and blocker.route || '' = :route
    order by blocker.seq + 0 limit 1
) as head on true;

-- name: promote-waiting
with {due},
freed as (
    update postroom_outbox as entry set state = 'ready', blocks = false, due_at = null
    where entry.seq = any (array(select seq from due))
    returning entry.lane, entry.seq
),
{nudge}
select count(*) from freed;

-- name: lock-due
-- `coalesce` matches no index, which makes the planner look rows up by `seq`.
select entry.due_at, entry.seq from postroom_outbox as entry
where {where-seqs} and entry.state = cast(:state as text)
    and coalesce(entry.due_at <= (select {now}), false)
for update skip locked;

-- name: place
with given (seqs, new_seqs) as materialized (
    select array(select unnest((cast(:pairs as bigint[]))[:][1:1])),
        array(select unnest((cast(:pairs as bigint[]))[:][2:2]))
)
update postroom_outbox as entry
set seq = (select new_seqs[array_position(seqs, entry.seq)] from given), state = 'waiting',
    blocks = true, due_at = (select {now})
where entry.seq = any (array(select unnest(seqs) from given));

-- name: promote-scheduled
with {due},
placed as materialized (
    select array_agg(due.seq) as seqs, array_agg(
        case when pg_current_xact_id() is not null then nextval('postroom_place') end
    ) as places
    from due
),
freed as (
    update postroom_outbox as entry
    set seq = (select places[array_position(seqs, entry.seq)] from placed), state = 'ready',
        blocks = false, due_at = null
    where entry.seq = any (array(select unnest(seqs) from placed))
    returning entry.seq
)
select count(*) from freed;

-- name: due
-- A row can be moved or settled until it is locked, so its due time is checked again. `coalesce`
-- matches no index, which makes the planner look rows up by `seq`.
found as materialized (
    select near.seq
    from unnest(cast(:numbers as smallint[]), cast(:since as bigint[])) as ours (number, since)
    cross join lateral (
        select entry.seq, entry.due_at from postroom_outbox as entry
        where {by-due-order-index}
            and entry.route = :route and entry.lane = ours.number and entry.due_at >= ours.since
            and entry.due_at <= (select {now}) and entry.state = cast(:state as text)
        order by entry.due_at, entry.seq limit :per_lane
    ) as near
    order by near.due_at, near.seq limit :limit
),
due as materialized (
    select entry.seq from postroom_outbox as entry
    where entry.seq = any (array(select seq from found)) and entry.state = cast(:state as text)
        and coalesce(entry.due_at <= (select {now}), false)
    order by entry.due_at, entry.seq
    for update skip locked
);

-- name: reidentify
update postroom_outbox
set id = :id, type = :type, key = :key, version = :version, headers = :headers, lane = :lane,
    state = 'waiting', blocks = true, due_at = {now} + {wake}, {set-error}
where seq = :seq and id = :old_id and lane = :old_lane and state in ('ready', 'waiting', 'held');

-- name: set-headers
update postroom_outbox
set headers = (cast(:headers as text[]))[array_position(cast(:seq as bigint[]), seq)]
where seq = any (cast(:seq as bigint[]));

-- name: unblock
update postroom_outbox set blocks = false
where seq = any (cast(:seq as bigint[])) and state = 'dead' and blocks;

-- name: ready-below
select entry.seq from postroom_outbox as entry
where {by-ready-index} and entry.route = :route and entry.lane = :number
    and entry.seq + 0 <= :mark
order by entry.seq + 0 limit 1;

-- name: touch-outbox
select true from postroom_outbox limit 0;

-- name: is-cached
-- A session may then use a number below the position at any time.
(select seqcache > 1 from pg_sequence where seqrelid = cast('postroom_place' as regclass));

-- name: position-for-marks
select case when {is-cached} then 0 else ({position}) end;

-- name: hidden-by-marks
select true from postroom_lane where mark > 0 and {is-cached}
union all
select true
from unnest(cast(:routes as text[]), cast(:numbers as smallint[])) as asked (route, number)
join postroom_lane as lane on lane.route = asked.route and lane.number = asked.number
cross join lateral (
    select from postroom_outbox as entry
    where {by-ready-index} and entry.route = lane.route and entry.lane = lane.number
        and entry.seq + 0 <= lane.mark
    order by entry.seq + 0 limit 1
) as hidden
limit 1;

-- name: reset-marks
with locked as materialized (
    select route, number from postroom_lane order by route, number for no key update
)
update postroom_lane as lane set nudges = lane.nudges + 1, mark = 0
from locked where lane.route = locked.route and lane.number = locked.number;

-- name: visible-sequence
-- The named sequence, or else that of the table's identity column.
select cast(sequence as text)
from (
    select attrelid, to_regclass(coalesce(
        cast(:sequence as text), pg_get_serial_sequence(cast(:table as text), attname)
    )) as sequence
    from pg_attribute
    where attrelid = to_regclass(cast(:table as text)) and attname in ('seq', 'number')
    limit 1
) as numbered
where has_table_privilege(attrelid, 'select') and has_sequence_privilege(sequence, 'select, usage');

-- name: sequence-position
select pg_sequence_last_value(to_regclass(:sequence)),
    has_sequence_privilege(to_regclass(:sequence), 'select');

-- name: use-sequence
select nextval(to_regclass(:sequence));

-- name: reveal-position
-- After a restart, a role with only USAGE sees no position until the sequence is used.
select coalesce(pg_sequence_last_value('postroom_place'), nextval('postroom_place'));

-- name: raise-marks
with locked as materialized (
    select route, number from postroom_lane where mark < :mark
    order by route, number for no key update
)
update postroom_lane as lane set mark = :mark
from locked where lane.route = locked.route and lane.number = locked.number;

-- name: queued-rows
-- The unsent rows that have a place in the order. Each condition has its own index.
select seq, route, key, greatest(created_at, deliver_at) as queued_at
from (
    select * from postroom_outbox where state = 'ready'
    union all
    select * from postroom_outbox where blocks and key is not null
    union all
    select * from postroom_outbox
    where due_at is not null and state = 'waiting' and not (blocks and key is not null)
) as entry;

-- name: has-misplaced-rows
-- A ready row below its mark shows that the sequence went back, even if it has caught up since.
select case when exists (
    select from postroom_lane as lane cross join lateral (
        select from postroom_outbox as entry
        where {by-ready-index} and entry.route = lane.route and entry.lane = lane.number
            and entry.seq + 0 <= lane.mark
        order by entry.seq + 0 limit 1
    ) as hidden
) then exists (
    select from (
        select queued_at, lag(queued_at) over (partition by route, key order by seq) as previous_at
        from ({queued-rows}) as queued where key is not null
    ) as pair
    where queued_at < previous_at
) end;

-- name: rows-to-renumber
select seq from (
    select *, min(seq) over (partition by route, key) as first_of_key from ({queued-rows}) as queued
) as entry
where seq <= :position or key is not null and first_of_key <= :position
order by queued_at, seq;

-- name: next-seqs
select case when pg_current_xact_id() is not null then nextval('postroom_place') end
from unnest(cast(:numbers as integer[]));

-- name: move-row
update postroom_outbox
set seq = (cast(:new_seq as bigint[]))[array_position(cast(:seq as bigint[]), seq)]
where seq = any (cast(:seq as bigint[]));

-- name: exclude-writers-outbox
-- The lanes first, as in a settle.
lock table postroom_lane, postroom_outbox in exclusive mode;

-- name: exclude-writers-audit
lock table postroom_audit in exclusive mode;

-- name: exclude-writers-failure
lock table postroom_failure in exclusive mode;

-- name: dead-page
-- Dead rows, and whether the consumer has handled a duplicate of each.
select dead.key, dead.lane, dead.seq,
    case when dead.route = :route and dead.lane = any (cast(:numbers as smallint[])) then (
        select true from postroom_inbox as seen
        where seen.message_key = sha256(convert_to(dead.id, 'UTF8'))
            and seen.consumer || '' = substr(dead.route, 7)
        limit 1
    ) end
from postroom_outbox as dead
where dead.state = 'dead' and dead.seq > :after
order by dead.seq limit :limit;

-- name: delete-dead
delete from postroom_outbox
where seq = any (cast(:seqs as bigint[])) and state || '' = 'dead';

-- name: nudge-lane
update postroom_lane set nudges = nudges + 1, mark = least(mark, cast(:seq as bigint) - 1)
where route = :route and number = :number;

-- name: held-types
-- `|| ''` rules out the index of ids and routes, which has all sent rows.
select entry.type
from (select type, state, blocks, key, route || '' as route from postroom_outbox) as entry;

-- name: where-states
entry.state = any (cast(:states as text[]));

-- name: where-seqs
entry.seq = any (cast(:seqs as bigint[]));

-- name: where-ids
entry.id = any (cast(:ids as text[]));

-- name: where-ranges
entry.seq / 4096 = any (cast(:ranges as bigint[]))
    and hashtextextended(entry.key, 0) = hashtextextended(cast(:key as text), 0);

-- name: newest-dead
{newest};

-- name: where-held-key
hashtextextended(entry.key, 0) = hashtextextended(cast(:key as text), 0);

-- name: where-header_text
strpos(entry.headers, :header_text) > 0;

-- name: prune-rows
delete from postroom_outbox as entry where {archived} and {prunable};

-- name: marked-among
-- One index lookup for each key, whatever the statistics say.
select marked.message_key from unnest(cast(:keys as bytea[])) as wanted (key)
cross join lateral (
    select message_key from postroom_inbox
    where message_key = wanted.key and consumer || '' = cast(:consumer as text) limit 1
) as marked;

-- name: handled-by
select consumer, handled_at from postroom_inbox where message_key = :message_key;

-- name: ready-or-waiting
-- A bitmap of both indexes reads each page once; a scan in the order of lanes, once for each row.
postroom_outbox where state = 'ready' or (due_at is not null and state = 'waiting');

-- name: count-rows
select route, state, count(*), min(created_at) from {ready-or-waiting} group by route, state;

-- name: scheduled-rows
postroom_outbox where {by-due-order-index} and state = 'scheduled';

-- name: scheduled-routes
-- A loose index scan.
with recursive listed (name) as (
    (select route from {scheduled-rows} order by route limit 1)
    union all
    select later.route from listed cross join lateral (
        select route from {scheduled-rows} and route > listed.name order by route limit 1
    ) as later
)
select name, {now} from listed;

-- name: count-scheduled
select count(*) from {scheduled-rows} and route = :route;

-- name: overdue-since
select min(overdue.since)
from unnest(cast(:numbers as smallint[])) as lanes (number) cross join lateral (
    select min(greatest(due_at, created_at)) as since
    from {scheduled-rows} and route = :route and lane = lanes.number and due_at < (select {now})
) as overdue;

-- name: due-since
-- Only the first row of each lane is read: rows are numbered in the order in which they became due.
select route, min(greatest(deliver_at, created_at))
from postroom_outbox
where seq = any (array(select min(seq) from {ready-or-waiting} group by route, lane, state))
group by route;

-- name: allow-bitmaps
set local enable_bitmapscan = on;

-- name: count-stuck
-- No index has the route of a dead row or the state of a blocking one, and such rows may lie on a
-- page each. A bitmap of both indexes reads each page once. Hashes sort faster than keys.
select route || '',
    count(*) filter (where state = 'dead'),
    min(settled_at) filter (where state = 'dead'),
    count(*) filter (where state = 'held'),
    min(created_at) filter (where state = 'held'),
    min(greatest(deliver_at, created_at)) filter (where state = 'held'),
    count(distinct hashtextextended(key, 0)) filter (where blocks and state in ('waiting', 'dead'))
from postroom_outbox where state = 'dead' or (blocks and key is not null)
group by route || '';

-- name: dead-columns
select json_agg(seq), json_agg({dead-time}), json_agg(cast(route as text)), json_agg(type),
    json_agg(coalesce(left(split_part(error, chr(10), 1), 1100), '')), json_agg(wait_reason)
from {dead-in-range};

-- name: first-parked
-- The index of dead rows has this order. The planner takes that of blocking rows if they are few.
and entry.blocks and entry.key is not null {page};

-- name: blockers-of-entry
postroom_outbox as blocker
where {blocking} and {hash-of-blocker} = hashtextextended(entry.key, 0)
    and blocker.route || '' = entry.route and blocker.key || '' = entry.key;

-- name: not-blocking
false;

-- name: still-handed-over
{has-row} and state = 'waiting' and wait_reason = 'running'
    and wait_detail = cast(:worker as text);

-- name: add-positions
insert into postroom_position (seq, first_seq)
select * from unnest((cast(:pairs as bigint[]))[:][1:1], (cast(:pairs as bigint[]))[:][2:2]);

-- name: prune-claims
-- Waiting for a claim that is being renewed could deadlock with its transaction.
with old as materialized (
    select digest, expires_at from postroom_unique
    where expires_at >= :after and expires_at <= (select {now})
    order by expires_at limit :limit for update skip locked
),
gone as (
    delete from postroom_unique where digest = any (array(select digest from old)) returning 1
)
select (select count(*) from gone), count(*), max(expires_at) from old;

-- name: prune-debounces
with old as materialized (
    select digest, expires_at from postroom_debounce
    where expires_at >= :after and expires_at <= (select {now})
    order by expires_at limit :limit for update skip locked
),
gone as (
    delete from postroom_debounce where digest = any (array(select digest from old)) returning 1
)
select (select count(*) from gone), count(*), max(expires_at) from old;

-- name: record-failure
insert into postroom_failure (failed_at, attempt, message_key, route, outcome, error)
select new.failed_at, new.attempt, new.message_key, new.route, new.outcome, new.error
from unnest(
    cast(:failed_at as bigint[]), cast(:attempt as integer[]), cast(:message_key as bytea[]),
    cast(:route as text[]), cast(:outcome as text[]), cast(:error as text[])
) with ordinality as new (failed_at, attempt, message_key, route, outcome, error, place)
order by new.place;

-- name: trim-failures
delete from postroom_failure where number = any (array(
    select old.number
    from unnest(cast(:message_key as bytea[]), cast(:route as text[]), cast(:kept as integer[]))
        as failed (message_key, route, kept)
    cross join lateral (
        select one.number from postroom_failure as one
        where one.message_key = failed.message_key and one.route = failed.route
        order by one.number + 0 desc offset failed.kept
    ) as old
));

-- name: prune-failures
with old as materialized (
    select number, failed_at from postroom_failure
    where failed_at >= :after and failed_at < :before order by failed_at limit :limit
),
gone as (
    delete from postroom_failure where number = any (array(select number from old)) returning 1
)
select (select count(*) from gone), count(*), max(failed_at) from old;

-- name: lock-lanes
select count(*) from (
    select from postroom_lane as lane
    join unnest(cast(:route as text[]), cast(:number as smallint[])) as touched (route, number)
        on lane.route = touched.route and lane.number = touched.number
    order by lane.route, lane.number
    for no key update of lane
) as locked;

-- name: delete-marks
-- Deletes the start counts and inbox rows of stored messages, so that they are handled again.
with stored as materialized (
    select substr(route, 7) as consumer, sha256(convert_to(id, 'UTF8')) as message_key, state
    from postroom_outbox
    where seq = any (cast(:seqs as bigint[])) and starts_with(route, 'inbox:')
    for update
),
begun as (
    delete from postroom_start as start using stored
    where start.consumer = stored.consumer and start.message_key = stored.message_key
)
delete from postroom_inbox as seen using stored
where stored.state = 'sent'
    and seen.consumer = stored.consumer and seen.message_key = stored.message_key;

-- name: versions-among
-- The versions of handled stored messages, for keys whose version the consumer tracks.
select last.consumer, last.key_hash, last.version, last.gapless, again.versions
from (
    select substr(route, 7) as consumer, sha256(convert_to(key, 'UTF8')) as key_hash,
        array_agg(version) as versions
    from postroom_outbox
    where seq = any (cast(:seqs as bigint[])) and starts_with(route, 'inbox:') and state = 'sent'
        and key is not null and version is not null
    group by route, key
) as again
join postroom_version as last
    on last.consumer = again.consumer and last.key_hash = again.key_hash
for update of last;

-- name: set-version
update postroom_version as last set version = back.version
from unnest(
    cast(:consumer as text[]), cast(:key_hash as bytea[]), cast(:version as bigint[])
) as back (consumer, key_hash, version)
where last.consumer = back.consumer and last.key_hash = back.key_hash;

-- name: as-replayed
{no-error},
replayed = case when state = 'sent' and not starts_with(route, 'inbox:') then true else replayed end;

-- name: replay-in-place
with freed as (
    update postroom_outbox
    set state = 'ready', blocks = false, attempts = 0, {as-replayed},
        settled_at = null, due_at = null
    where seq = any (cast(:seqs as bigint[])) and (state = 'dead' and blocks or state = 'waiting')
    returning route, lane, seq
),
nudged as (
    update postroom_lane as lane
    set nudges = lane.nudges + 1, mark = least(lane.mark, lowest.seq - 1)
    from (select route, lane, min(seq) as seq from freed group by route, lane) as lowest
    where lane.route = lowest.route and lane.number = lowest.lane
)
select count(*) from freed;

-- name: replay-at-end
with moved as materialized (
    select entry.seq from postroom_outbox as entry
    where entry.seq = any (cast(:seqs as bigint[])) and not entry.blocks
        and entry.state in ('dead', 'sent')
    order by entry.seq for update
),
placed as materialized (
    select moved.seq,
        case when pg_current_xact_id() is not null then nextval('postroom_place') end as place
    from (select seq from moved order by array_position(cast(:seqs as bigint[]), seq)) as moved
)
update postroom_outbox as entry
set seq = (select placed.place from placed where placed.seq = entry.seq), state = 'ready',
    attempts = 0, {as-replayed}, settled_at = null,
    deliver_at = case when ({is-external}) is not true then deliver_at end
where entry.seq = any (array(select seq from placed));

-- name: discard
-- A discarded stored message is marked in the inbox, so that no duplicate takes effect.
with gone as (
    delete from postroom_outbox
    where seq = any (cast(:seqs as bigint[])) and state = any (cast(:states as text[]))
    returning route, id
),
seen as (
    insert into postroom_inbox (consumer, message_key, message_id, handled_at)
    select substr(route, 7), sha256(convert_to(id, 'UTF8')), substr(id, 1, 255), {now}
    from gone where starts_with(route, 'inbox:')
    on conflict (consumer, message_key) do nothing
)
select count(*) from gone;

-- name: prune-sent
with old as materialized (
    select seq, settled_at from postroom_outbox as entry
    where state = 'sent' and settled_at >= :after and settled_at < :before and {prunable}
    order by settled_at limit :limit
    for update skip locked
),
gone as (
    delete from postroom_outbox where seq = any (array(select seq from old)) returning 1
)
select (select count(*) from gone), count(*), max(settled_at) from old;

-- name: prune-inbox
with old as materialized (
    select ctid, handled_at from postroom_inbox
    where consumer = :consumer and handled_at >= :after and handled_at < :before
    order by handled_at limit :limit
),
gone as (
    delete from postroom_inbox where ctid = any (array(select ctid from old)) returning 1
)
select (select count(*) from gone), count(*), max(handled_at) from old;

-- name: prune-starts
with old as materialized (
    select ctid, started_at from postroom_start
    where started_at >= :after and started_at < :before and {of-consumer}
    order by started_at limit :limit
),
gone as (
    delete from postroom_start where ctid = any (array(select ctid from old)) returning 1
)
select (select count(*) from gone), count(*), max(started_at) from old;

-- name: not-gapless
not gapless;

-- name: prune-versions
with old as materialized (
    select ctid, changed_at from postroom_version
    where not gapless and changed_at >= :after and changed_at < :before and {of-consumer}
    order by changed_at limit :limit
),
gone as (
    delete from postroom_version where ctid = any (array(select ctid from old)) returning 1
)
select (select count(*) from gone), count(*), max(changed_at) from old;

-- name: record
insert into postroom_audit (at, actor, action, detail, count, schema_version)
values ({now}, :actor, :action, :detail, :count, {schema-version}) returning number;

-- name: schema-exists
select exists (select from pg_namespace where nspname = :name);

-- name: catalog-columns
select name, cast(attname as text),
    case when typtype = 'd' then cast(typname as text) else format_type(atttypid, null) end,
    atthasdef
from unnest(cast(:names as text[])) as name, pg_attribute join pg_type on pg_type.oid = atttypid
where attrelid = to_regclass(name) and attnum > 0 and not attisdropped;

-- name: catalog-indexes
-- A partial or deferrable key does not serve our ON CONFLICT clauses.
select name, cast(cast(indexrelid as regclass) as text), pg_get_indexdef(indexrelid),
    indisunique and indimmediate and indpred is null,
    array(
        select btrim(pg_get_indexdef(indexrelid, place, true), '"')
        from generate_series(1, indnkeyatts) as place
    )
from unnest(cast(:names as text[])) as name, pg_index
where indrelid = to_regclass(name) and indisvalid;

-- name: catalog-unlogged
select name from unnest(cast(:names as text[])) as name, pg_class
where oid = to_regclass(name) and relpersistence = 'u' order by name;

-- name: catalog-function
select to_regprocedure(:name) is not null;

-- name: catalog-needs-path
-- Whether the function finds its table through the caller's search path.
select strpos(prosrc, 'from ' || :prefix) > 0
    and strpos(array_to_string(proconfig, ' '), 'search_path=') = 0
from pg_proc where oid = to_regprocedure(:name);

-- name: catalog-unordered
select seqcache > 1 or seqincrement < 0 or seqcycle
from pg_sequence where seqrelid = to_regclass(:name);

-- name: distributed-table
-- Citus also lists local tables here; `t` marks a reference table, which every node has.
select cast(logicalrelid as text) from pg_dist_partition
where (partmethod <> 'n' or repmodel = 't') and logicalrelid in (
    to_regclass('postroom_outbox'), to_regclass('postroom_inbox'), to_regclass('postroom_lane'),
    to_regclass('postroom_relay'), to_regclass('postroom_version'), to_regclass('postroom_start')
);

-- name: catalog-relation
select to_regclass(:name) is not null;

-- name: catalog-valid
select indisvalid from pg_index where indexrelid = to_regclass(:name);

-- name: external-mark
'[postroom-external]';

-- name: is-external
error = {external-mark} and attempts = 0;

-- name: is-unverified
-- Once a row was seen in Kafka, its `deliver_at` is the negated log position, or 0 if it had none.
{is-external} and coalesce(deliver_at, 1) > 0;

-- name: row-position
nullif(abs(deliver_at), 0);

-- name: put-position
-- The end of the log, which is always even, plus 1 if the connector is disconnected.
case when current_setting('wal_level') = 'logical' then
    cast(pg_current_wal_insert_lsn() - '0/0' as bigint) + (
        select count(*) from pg_get_replication_slots()
        where not active and slot_name = (select name from ({replication-source}) as source)
    )
end;

-- name: insert-external
-- The rows of external routes are sent from the start, and wake no relay. They cannot be scheduled,
-- so `deliver_at` holds their log position. That is read before the clock, so that it precedes the
-- commit of every row with a later time.
insert into postroom_outbox
    (id, route, lane, state, version, due_at, deliver_at, expires_at, created_at, settled_at,
     key, type, topic, content_type, error, headers, payload)
select
    new.id, new.route, new.lane,
    case when kind.external then 'sent' when new.deliver_at > clock.now then 'scheduled'
        else 'ready' end,
    new.version,
    case when new.deliver_at > clock.now then new.deliver_at end,
    case when kind.external then clock.log_position else new.deliver_at end,
    new.expires_at, clock.now,
    case when kind.external then clock.now end,
    new.key, new.type, new.topic, new.content_type,
    case when kind.external then {external-mark} end,
    new.headers, new.payload
from (
    select {put-position},
        {now} + case when false = any (cast(:externals as boolean[])) then {wake} else 0 end
) as clock (log_position, now),
    {new-rows-given},
    lateral (select (cast(:externals as boolean[]))[new.place]) as kind (external)
order by new.place;

-- name: replication-source
-- Slot names are short and shared by all databases of a server, hence the hash.
select 'postroom' || '_' || left(encode(sha256(convert_to(
        current_database() || '/' || nspname || '/' || relname, 'UTF8'
    )), 'hex'), 12) as name,
    cast(current_user as text) as role, cast(current_database() as text) as database,
    cast(nspname as text) as schema, cast(relname as text) as relation
from pg_class join pg_namespace on pg_namespace.oid = relnamespace
where pg_class.oid = cast('postroom_outbox' as regclass);

-- name: has-publication
select true from pg_publication join ({replication-source}) as source on pubname = source.name;

-- name: server-start-time
cast(date_part('epoch', pg_postmaster_start_time()) * 1000000 as bigint);

-- name: server-start-position
-- After a clean shutdown the log ended with a checkpoint record (under 200 bytes), which is known
-- until the next checkpoint. Aurora refuses these functions.
case when to_regproc('aurora_version') is null then coalesce(
    pg_last_wal_replay_lsn(),
    (
        select checkpoint_lsn + 200 from pg_control_checkpoint()
        where checkpoint_time <= pg_postmaster_start_time()
    )
) - '0/0' end;

-- name: first-put-position
select {row-position} from postroom_outbox
where state = 'sent' and {is-external} and {row-position} is not null
    and settled_at >= {server-start-time}
order by settled_at limit 1;

-- name: disconnected-put-position
-- A restored server may have restarted again before the connector resumed. The search goes back to
-- the last confirmed row.
select min({row-position}) from postroom_outbox
where state = 'sent' and {is-external} and mod({row-position}, 2) = 1
    and settled_at < {server-start-time} and settled_at > coalesce((
        select settled_at from postroom_outbox
        where state = 'sent' and {is-external} and {row-position} < confirmed_flush_lsn - '0/0'
            and settled_at < {server-start-time}
        order by settled_at desc limit 1
    ), 0);

-- name: offset-limit
-- For a row of `pg_replication_slots`: the first position at which the connector was disconnected
-- and that it has not confirmed since. A higher offset may be from before a restore.
case when not pg_is_in_recovery() then (
    select min(log_position) from unnest(array[
        coalesce(
            {server-start-position}, ({first-put-position}), pg_current_wal_insert_lsn() - '0/0'
        ),
        ({disconnected-put-position})
    ]) as log_position
    where log_position >= confirmed_flush_lsn - '0/0'
) end;

-- name: saved-offset-limit
-- Debezium opens a new session as it resumes. Older ones may be those of a dead worker.
select min(cast(substring(application_name from ' ([0-9]+)') as numeric)) from pg_stat_activity
where starts_with(application_name, slot_name || ' ')
    and backend_start >= (select backend_start from pg_stat_activity where pid = active_pid);

-- name: replication-offset-limit
select cast(least(
    ({saved-offset-limit}), case when cast(:unconfirmed as boolean) then {offset-limit} end
) as bigint)
from pg_replication_slots where slot_name = cast(:slot as text);

-- name: replication-status
-- Every transaction before `horizon` has ended before the slot's confirmed position.
-- `to_jsonb`, because older servers lack the column `rowfilter`.
select source.name,
    cast(current_setting('server_version_num') as integer) as version,
    current_setting('wal_level') as wal_level,
    (
        select pubinsert and not pubupdate and not pubdelete
            and strpos(coalesce(to_jsonb(published) ->> 'rowfilter', ''), {external-mark}) > 0
        from pg_publication join pg_publication_tables as published using (pubname)
        where pubname = source.name and schemaname = source.schema and tablename = source.relation
    ) as publishes,
    (select oid from pg_publication where pubname = source.name) as publication,
    pg_is_in_recovery() as standby,
    has_table_privilege('postroom_audit', 'select') as reads_audit,
    exists (select from pg_replication_slots where slot_name = source.name || '_skip') as flagged,
    (
        select cast(
            cast(substring(query from '^START_REPLICATION .* LOGICAL (\w+/\w+)') as pg_lsn) - '0/0'
            as bigint
        ) from pg_stat_activity where pid = slot.active_pid
    ) as requested,
    slot.slot_name is not null as has_slot,
    slot.wal_status = 'lost' as lost,
    slot.active_pid as reader,
    cast(cast(slot.catalog_xmin as text) as bigint) as horizon,
    case when slot.wal_status <> 'lost'
        then cast(slot.confirmed_flush_lsn - '0/0' as bigint) end as confirmed,
    cast(case when current_setting('wal_level') <> 'logical' then '0/0'
        when pg_is_in_recovery() then pg_last_wal_replay_lsn()
        else pg_current_wal_insert_lsn() end - '0/0' as bigint) as position
from ({replication-source}) as source
left join pg_replication_slots as slot on slot.slot_name = source.name;

-- name: unconfirmed
-- Transaction ids wrap around, so a very old row can have a large negative age.
age(entry.xmin) between -100000000 and age(cast(cast(cast(:horizon as bigint) as text) as xid));

-- name: replication-stalled
-- Samples the newest of the old rows. An open transaction holds the horizon back, so rows that are
-- newer than the oldest one prove nothing. Nor do verified rows, whose `xmin` is that of the mark.
select true from (
    select xmin, error, attempts, deliver_at from postroom_outbox
    where state = 'sent' and settled_at < (select {now}) - cast(:stall as bigint)
    order by settled_at desc limit 1000
) as entry
where {is-unverified} and {unconfirmed}
    and age(entry.xmin) > age(xid(pg_snapshot_xmin(pg_current_snapshot())))
limit 1;

-- name: old-external
-- Ordered by time, because just after a prune the planner expects many old rows, and would search
-- the whole table for the first one.
select true from (
    select error, attempts from postroom_outbox
    where state = 'sent' and settled_at < :before
    order by settled_at limit 1000
) as entry
where {is-external}
limit 1;

-- name: last-external
select max(seq) from postroom_outbox where {is-external};

-- name: seq-after
select min(seq) from postroom_outbox where seq > :last_seq;

-- name: unverified
select topic, count(*), min(seq) as first_seq, max(seq) as last_seq,
    min(created_at) as oldest_at, max(created_at) as newest_at
from postroom_outbox as entry
where seq between :first_seq and :last_seq and {is-unverified}
    and (cast(:topic as text) is null or topic = cast(:topic as text))
    and (cast(:before as bigint) is null or created_at < cast(:before as bigint))
    and (cast(:horizon as bigint) is null or not ({unconfirmed}))
    and seq not in (select unnest(cast(:exclude as bigint[])))
group by topic;

-- name: published-seqs
select matched.seq
from unnest(cast(:seqs as bigint[]), cast(:ids as text[])) as published (seq, id)
cross join lateral (
    select seq from postroom_outbox
    where seq = published.seq and id = published.id and topic = cast(:topic as text)
    limit 1
) as matched;

-- name: mark-verified
-- A restored database uses seqs again, so the id must match too. Rows are locked in order, because
-- several relays may prune at once.
update postroom_outbox set deliver_at = -coalesce({row-position}, 0)
where seq = any (array(
    select matched.seq from (
        select * from unnest(cast(:seqs as bigint[]), cast(:ids as text[])) order by 1
    ) as published (seq, id)
    cross join lateral (
        select seq from postroom_outbox
        where seq = published.seq and id = published.id and topic = cast(:topic as text)
            and {is-unverified}
        for update
    ) as matched
));

-- name: prunable-among
select seq from postroom_outbox as entry where {where-seqs} and {prunable};

-- name: last-detail
select detail from postroom_audit where action = :action order by number desc limit 1;

-- name: prunable
-- Without a horizon, no row of an external route is deleted; with 0, only those seen in Kafka.
(({is-external}) is not true or cast(:horizon as bigint) is not null
    and (not ({is-unverified}) or cast(:horizon as bigint) > 0 and not ({unconfirmed})));

-- name: count-sent-before
select count(*) from postroom_outbox as entry
where state = 'sent' and settled_at < :before and {prunable};

-- name: inbox-times
-- `|| ''` rules out the index of times, which has all of the consumer's rows.
select message_key, handled_at from postroom_inbox where consumer || '' = cast(:consumer as text);

-- name: add-inbox-rows
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select * from unnest(
    cast(:consumer as text[]), cast(:message_key as bytea[]), cast(:message_id as text[]),
    cast(:handled_at as bigint[])
)
on conflict (consumer, message_key) do nothing;

-- name: add-version-rows
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
select * from unnest(
    cast(:consumer as text[]), cast(:key_hash as bytea[]), cast(:key as text[]),
    cast(:version as bigint[]), cast(:gapless as boolean[]), cast(:changed_at as bigint[])
)
on conflict (consumer, key_hash) do update set version = greatest(last.version, excluded.version);
