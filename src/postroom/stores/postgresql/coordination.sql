-- The queries that coordinate processes: sessions, leases and wake-ups. They follow the rules of
-- `queries.sql`, and use its fragments.

-- name: begin-read
begin isolation level read committed read only;
set local statement_timeout = {statement};
set local idle_in_transaction_session_timeout = {idle};
set local jit = off;
set local enable_seqscan = off;
set local enable_bitmapscan = off;

-- name: begin-write
begin isolation level read committed;
set local statement_timeout = {statement};
set local lock_timeout = {lock};
set local idle_in_transaction_session_timeout = {idle};
set local jit = off;
set local enable_seqscan = off;
set local enable_bitmapscan = off;

-- name: marker
1349481325;

-- name: mark-transaction
select pg_advisory_xact_lock_shared({marker}, {milliseconds});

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

-- name: lease-lock-holder
-- Every role may see these columns.
select pid, cast(usename as text), virtualtransaction
from pg_locks join pg_stat_activity using (pid)
where datname = current_database() and locktype = 'advisory' and granted and objsubid = 1
    and (cast(classid as bigint) << 32 | cast(objid as bigint)) = {lease-lock};

-- name: renew
insert into postroom_relay (name, seen_at, lease, suspected_at, routes)
values (:name, {now}, :lease, null, :routes)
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
-- For a session that no pooler shares. Prepared reads use a generic plan and these settings, also
-- when they are replanned.
select set_config('statement_timeout', cast(:timeout as text), false),
    set_config('jit', 'off', false),
    set_config('enable_seqscan', 'off', false),
    set_config('enable_bitmapscan', 'off', false),
    set_config('plan_cache_mode', 'force_generic_plan', false),
    set_config('default_transaction_isolation', 'read committed', false),
    set_config('default_transaction_read_only', 'on', false);

-- name: backend
select pg_backend_pid();

-- name: notify
select pg_notify(:channel, :payload);
