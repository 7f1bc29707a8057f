-- The queries that coordinate processes: sessions, leases and wake-ups. They follow the rules of
-- `queries.sql`, and use its fragments.

-- name: begin-read
begin isolation level read committed read only;
select {transaction-settings};

-- name: begin-write
begin isolation level read committed;
select {transaction-settings};

-- name: restore-session
-- A session that `own-session` has configured behaves like any other in a transaction.
set local plan_cache_mode to default;

-- name: transaction-settings
set_config('statement_timeout', '{statement}', true),
    set_config('lock_timeout', '{lock}', true),
    set_config('idle_in_transaction_session_timeout', '{idle}', true),
    set_config('jit', 'off', true),
    set_config('enable_seqscan', 'off', true),
    set_config('enable_bitmapscan', 'off', true);

-- name: marker
1349481325;

-- name: mark-transaction
pg_advisory_xact_lock_shared({marker}, {milliseconds});

-- name: mark-session
select pg_advisory_lock_shared({marker}, {milliseconds});

-- name: is-marker
-- A shared advisory lock identifies the store's own sessions. Its second key is the client's timeout
-- for a statement, in milliseconds. Other releases read both keys.
held.locktype = 'advisory' and held.classid = {marker} and held.objsubid = 2
    and held.mode = 'ShareLock';

-- name: stalled-sessions
-- Reading pg_locks briefly blocks the lock manager, so it is read only for a candidate.
with waiting as materialized (
    select pid, usename, client_addr, statement_timestamp() - query_start as age
    from pg_stat_activity
    where datname = current_database() and backend_type = 'client backend' and state = 'active'
        and wait_event_type = 'Client' and query_start < statement_timestamp() - interval '1 s'
)
select pid, cast(usename as text), coalesce(host(client_addr), 'local')
from waiting
where age > interval '1 ms' * (
    select max(cast(held.objid as bigint)) from pg_locks as held
    where held.pid = waiting.pid and {is-marker}
);

-- name: end-stalled-session
-- Checks again, because a pooler may have passed the session to another client.
with stalled as materialized ({stalled-sessions})
select pg_terminate_backend(pid) from stalled where pid = :pid;

-- name: hidden-sessions
-- Marked sessions that hold write locks and wait for none, and whose state this role may not see.
select pid, cast(usename as text)
from pg_stat_activity join pg_locks as held using (pid)
where datname = current_database() and state is null
group by pid, usename
having bool_or({is-marker}) and bool_and(held.granted)
    and bool_or(held.mode = 'ExclusiveLock' and held.locktype in ('advisory', 'transactionid'))
order by pid limit 5;

-- name: lease-lock
5795975185870843757 + cast(cast(cast('postroom_relay' as regclass) as oid) as bigint);

-- name: lock-leases
select pg_advisory_xact_lock({lease-lock});

-- name: lease-lock-holders
-- The transactions that hold the lease lock or a relay's row, and wait for no lock themselves.
-- Every role may see these columns.
select pid, cast(usename as text), virtualtransaction
from pg_locks join pg_stat_activity using (pid)
where datname = current_database()
group by pid, usename, virtualtransaction
having bool_and(granted) and bool_or(
    locktype = 'advisory' and objsubid = 1
        and (cast(classid as bigint) << 32 | cast(objid as bigint)) = {lease-lock}
    or relation = cast('postroom_relay' as regclass) and mode = 'RowExclusiveLock'
);

-- name: lanes-to-balance
select route, number, epoch, owner from postroom_lane
where route = any (cast(:routes as text[])) or owner = any (cast(:relays as text[]))
{and-paused-routes};

-- name: renewals
unnest(cast(:name as text[]), cast(:lease as bigint[]), cast(:routes as text[]))
    as renewed (name, lease, routes);

-- name: extend-and-list-relays
-- Returns no row unless every lease was extended.
with extended as (
    update postroom_relay as relay
    set seen_at = {now}, lease = renewed.lease, routes = renewed.routes
    from {renewals}
    where relay.name = renewed.name and relay.suspected_at is null
    returning 1
)
select name, seen_at, lease, suspected_at, routes, {now} from postroom_relay
where (select count(*) from extended) = cardinality(cast(:name as text[]))
order by name;

-- name: renew
insert into postroom_relay (name, seen_at, lease, suspected_at, routes, schema_version)
select renewed.name, {now}, renewed.lease, null, renewed.routes, {schema-version} from {renewals}
on conflict (name) do update set
    seen_at = excluded.seen_at, lease = excluded.lease, suspected_at = null,
    routes = excluded.routes;

-- name: new-lane
insert into postroom_lane (route, number)
select * from unnest(cast(:route as text[]), cast(:number as smallint[])) as new (route, number)
order by route, number
on conflict do nothing;

-- name: pass-lane
-- Skips a lane that the previous owner's statement still locks; a later renewal takes it.
with free as materialized (
    select lane.route, lane.number, passed.owner
    from postroom_lane as lane
    join unnest(cast(:route as text[]), cast(:number as smallint[]), cast(:owner as text[]))
        as passed (route, number, owner)
        on lane.route = passed.route and lane.number = passed.number
    order by lane.route, lane.number
    for no key update of lane skip locked
)
update postroom_lane as lane set owner = free.owner, epoch = lane.epoch + 1
from free where lane.route = free.route and lane.number = free.number;

-- name: give-lane
with mine as materialized (
    select lane.route, lane.number
    from postroom_lane as lane
    join unnest(cast(:route as text[]), cast(:number as smallint[]), cast(:epoch as bigint[]))
        as given (route, number, epoch)
        on lane.route = given.route and lane.number = given.number and lane.epoch = given.epoch
    where lane.owner is not null
    order by lane.route, lane.number
    for no key update of lane
)
update postroom_lane as lane set owner = null, epoch = lane.epoch + 1
from mine where lane.route = mine.route and lane.number = mine.number;

-- name: leave-lanes
with mine as materialized (
    select lane.route, lane.number from postroom_lane as lane
    where lane.owner = :owner
    order by lane.route, lane.number
    for no key update of lane
)
update postroom_lane as lane set owner = null, epoch = lane.epoch + 1
from mine where lane.route = mine.route and lane.number = mine.number;

-- name: channel
select 'postroom-' || cast(cast(cast('postroom_outbox' as regclass) as oid) as text);

-- name: sleep
-- Sets the idle flag to its expiry time, and returns whether it was still set. Returns no row if it
-- is valid for long enough. The commit is asynchronous, since a flag lost in a crash is set again.
select setval('postroom_asleep', until.moment), asleep.last_value > until.now,
    set_config('synchronous_commit', 'off', true)
from (
    select {now} as now, {now} + cast(:length as bigint) as moment
) as until, postroom_asleep as asleep
where asleep.last_value < until.moment - cast(:length as bigint) / 2;

-- name: sleep-and-new-rows
-- The filter runs first, so a put that has not seen the flag is below the position in the result.
select * from ({new-rows}) as new where (select count(*) from ({sleep}) as slept) >= 0;

-- name: end-of-outbox
{position};

-- name: pending
-- One row for each route. `marks`, `nudges` and `since` have `:lanes` places for each route; a lane
-- that is not asked for has a negative mark. The lane `whole` is also searched below its mark.
select asked.route, looked.*,
    (select true from postroom_outbox as entry
     where {by-parked-index} and entry.route = asked.route and entry.expires_at <= (select {now})
     limit 1),
    (select {now}) as now
from unnest(cast(:routes as text[]), cast(:whole as smallint[]))
    with ordinality as asked (route, whole, turn)
cross join lateral (
    select bool_or(ready.seq is not null or lane.mark > ({position})),
        bool_or(ready.seq <= lane.mark), min(due.due_at), cast(sum(lane.orphaned) as bigint)
    from (
        select own.number, own.orphaned, (cast(:since as bigint[]))[place] as since,
            case when own.nudges = (cast(:nudges as bigint[]))[place]
                then (cast(:marks as bigint[]))[place] else own.mark end as mark
        from postroom_lane as own,
            lateral (select (asked.turn - 1) * :lanes + own.number + 1 as place) as given
        where own.route = asked.route and (cast(:marks as bigint[]))[place] >= 0
    ) as lane
    left join lateral (
        select entry.seq from postroom_outbox as entry
        where {by-ready-index} and entry.route = asked.route and entry.lane = lane.number
            and entry.seq + 0
                > case when lane.number = asked.whole then 0 else lane.mark end - :lookback
        order by entry.seq + 0 limit 1
    ) as ready on true
    left join lateral (
        select entry.due_at from postroom_outbox as entry
        where {by-due-index} and entry.route = asked.route and entry.lane = lane.number
            and entry.due_at >= lane.since
        order by entry.due_at limit 1
    ) as due on true
) as looked;

-- name: watch-objects
-- Reads the sequence too, so that it fails if the watcher's query would.
select cast(cast('postroom_place' as regclass) as bigint),
    cast(cast('postroom_outbox' as regclass) as bigint),
    cast(cast('postroom_place' as regclass) as text), pg_sequence_last_value('postroom_place');

-- name: watch-positions
-- Gives -1 for a sequence that was dropped or renamed, or may no longer be read.
select array_agg(
    case
        when has_sequence_privilege(cast(id as oid), 'usage, select')
            and cast(cast(id as regclass) as text) = name
            then coalesce(pg_sequence_last_value(cast(id as regclass)), 0)
        else -1
    end
    order by number
)
from unnest(cast(:sequences as bigint[]), cast(:names as text[]))
    with ordinality as watched (id, name, number);

-- name: watch-writers
select cast(relation as bigint), array_agg(virtualtransaction)
from pg_locks
where locktype = 'relation' and mode = 'RowExclusiveLock'
    and database = (select oid from pg_database where datname = current_database())
    and cast(relation as bigint) = any (cast(:tables as bigint[]))
group by relation;

-- name: own-session
-- For a session that no pooler shares. Prepared statements use a generic plan and these settings, also
-- when they are replanned.
select set_config('statement_timeout', cast(:timeout as text), false),
    set_config('jit', 'off', false),
    set_config('enable_seqscan', 'off', false),
    set_config('enable_bitmapscan', 'off', false),
    set_config('plan_cache_mode', 'force_generic_plan', false),
    set_config('default_transaction_isolation', 'read committed', false);

-- name: session-lock-timeout
select set_config('lock_timeout', cast(:timeout as text), false);

-- name: backend
select pg_backend_pid();

-- name: notify
select pg_notify(:channel, :payload);

-- name: ends-of-chain
-- The sessions at the ends of the chains of waits: a migration may itself wait for an idle
-- transaction. Another role's times are null without pg_read_all_stats. A prepared transaction has
-- no session, and its locks have no pid.
select pid, coalesce(cast(usename as text), ''), coalesce(application_name, ''),
    cast(extract(epoch from statement_timestamp() - coalesce(xact_start, state_change)) as float8)
from chain join pg_stat_activity using (pid)
where cardinality(pg_blocking_pids(pid)) = 0
union
select 0, cast(owner as text), gid,
    cast(extract(epoch from statement_timestamp() - prepared) as float8)
from chain
join pg_locks as awaited on awaited.pid = chain.pid and not awaited.granted
join pg_locks as held on held.pid is null and 0 = any (pg_blocking_pids(chain.pid))
    and held.locktype = awaited.locktype
    and (held.database, held.relation, held.transactionid, held.objid)
        is not distinct from (awaited.database, awaited.relation, awaited.transactionid, awaited.objid)
join pg_locks as own on own.pid is null and own.virtualtransaction = held.virtualtransaction
join pg_prepared_xacts on transaction = own.transactionid
order by 4 desc nulls last limit 3;

-- name: lock-holders
-- A handler's transaction has written to the inbox.
with recursive chain (pid) as (
    select pid from pg_locks join pg_stat_activity using (pid)
    where datname = current_database() and not granted and statement_timestamp() - waitstart
        between interval '2 s' and interval '1 s' * cast(:seconds as integer)
        and (not cast(:only_handlers as boolean) or pid in (
            select pid from pg_locks where relation = cast('postroom_inbox' as regclass)
        ))
    union
    select unnest(pg_blocking_pids(pid)) from chain
)
{ends-of-chain};

-- name: table-lock-holders
-- Who keeps Postroom's tables from being read. A request for such a lock blocks readers too.
with recursive chain (pid) as (
    select pid from pg_locks
    join pg_class as locked on locked.oid = relation
    join pg_class as inbox on inbox.oid = to_regclass('postroom_inbox')
    where locktype = 'relation' and mode = 'AccessExclusiveLock'
        and locked.relnamespace = inbox.relnamespace
        and starts_with(locked.relname, left(inbox.relname, -length('inbox')))
        and database = (select oid from pg_database where datname = current_database())
    union
    select unnest(pg_blocking_pids(pid)) from chain
)
{ends-of-chain};

-- name: is-read-only
-- The default of a role or a session says nothing about the other roles.
select pg_is_in_recovery() or setting = 'on' and source not in ('user', 'database user', 'client', 'session')
from pg_settings where name = 'default_transaction_read_only';
