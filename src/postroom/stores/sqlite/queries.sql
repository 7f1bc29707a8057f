-- The queries of the SQLite store, in addition to `stores/sql/queries.sql`. A query that relies on a
-- partial index repeats the index's condition exactly; otherwise SQLite does not use the index.

-- name: now
:now;

-- name: blocks
blocks = 1;

-- name: index-seq
-- With statistics from a nearly empty table, SQLite may otherwise scan another index.
not indexed;

-- name: chosen
json_each(:seqs) as chosen
cross join postroom_outbox as entry {index-seq} on entry.seq = chosen.value;

-- name: insert
insert into postroom_outbox
    (id, route, lane, state, version, due_at, deliver_at, expires_at, created_at,
     key, type, topic, content_type, headers, payload)
values
    (:id, :route, :lane, :state, :version, :due_at, :deliver_at, :expires_at, :created_at,
     :key, :type, :topic, :content_type, :headers, :payload);

-- name: overdue
-- The time was read before the wait for the write lock, during which another row may become due.
update postroom_outbox set due_at = due_at
where id = :id and +route = :route and state = 'scheduled' and (
    due_at <= :now or exists (select 1 from postroom_outbox where id = :id and state != 'scheduled')
);

-- name: cancel
delete from postroom_outbox where id = :id and state = 'scheduled';

-- name: move
update postroom_outbox set due_at = :deliver_at, deliver_at = :deliver_at
where id = :id and state = 'scheduled' and (expires_at is null or expires_at > :deliver_at);

-- name: claim
insert into postroom_unique as held (digest, expires_at) values (:digest, :now + :length)
on conflict (digest) do update set expires_at = excluded.expires_at where held.expires_at <= :now;

-- name: join-call
update postroom_outbox set attempts = attempts
where id = (
    select message_id from postroom_debounce where digest = :digest and expires_at > :now
        and expires_at <= max(coalesce(:deliver_at, 0), :now) + :length
) and route = :route and +state = 'scheduled' and coalesce(expires_at > :now, 1);


-- name: assign-call
insert or replace into postroom_debounce (digest, message_id, expires_at)
values (:digest, :id, max(coalesce(:deliver_at, 0), :now) + :length);


-- name: schedule-call
update postroom_outbox set state = 'scheduled', due_at = :now
where id = :id and route = :route and +state = 'ready';


-- name: unclaim
update postroom_unique set expires_at = 0 where digest = :digest;

-- name: assign-claim
update postroom_unique set message_key = :message_key, assigned_until = expires_at
where digest = :digest;

-- name: free-claims
-- By an index, because SQLite before 3.41 cannot read the header's hex.
update postroom_unique set expires_at = 0
where message_key = :message_key and assigned_until = expires_at
    and exists (select 1 from postroom_outbox where id = :id and +state = 'scheduled');

-- name: mark
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
values (:consumer, :message_key, :message_id, :now)
on conflict (consumer, message_key) do nothing;

-- name: unmark
delete from postroom_inbox
where consumer = :consumer and message_key = :message_key and handled_at = :now;

-- name: stored-first
select 1 from postroom_outbox
where substr(route, 1, 6) = 'inbox:' and (blocks = 1 or state not in ('sent', 'dead'))
    and route = :route and key = :key and (blocks = 1 or state = 'ready') = 1;

-- name: mark-behind
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select :consumer, :message_key, :message_id, :now
where not exists ({stored-first})
on conflict (consumer, message_key) do nothing;

-- name: keep
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, key, type, topic, content_type, error, headers, payload,
     wait_reason, wait_detail)
select :id, :route, :lane, :state, :blocks, :attempts, :version,
    case when :expires_at < :now + :delay then :expires_at else :now + :delay end,
    :deliver_at, :expires_at, :now,
    case when :state = 'dead' then :now end,
    :key, :type, :topic, :content_type, :error, :headers, :payload,
     :wait_reason, :wait_detail
where not exists (
    select 1 from postroom_inbox where consumer = :consumer and message_key = :message_key
)
on conflict (id, route) do nothing;

-- name: hurry
update postroom_outbox set due_at = :now
where substr(route, 1, 6) = 'inbox:' and (blocks = 1 or state not in ('sent', 'dead'))
    and route = :route and key = :key and (blocks = 1 or state = 'ready') = 0
    and state = 'waiting' and (:up_to is null or coalesce(version, 0) <= :up_to);

-- name: start
insert into postroom_start as last
    (consumer, message_key, message_id, attempt, count, started_at, schema_version)
values (:consumer, :message_key, :message_id, :attempt, 1, :now, {schema-version})
on conflict (consumer, message_key) do update set
    count = case when last.attempt = excluded.attempt then last.count + 1 else 1 end,
    attempt = excluded.attempt, started_at = excluded.started_at
where last.attempt <> excluded.attempt or last.count < :most;

-- name: advance
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
values (:consumer, :key_hash, :key, :version, 0, :now)
on conflict (consumer, key_hash) do update set
    version = excluded.version, gapless = 0, changed_at = excluded.changed_at
where last.version < excluded.version;

-- name: advance-by-one
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
select :consumer, :key_hash, :key, :version, 1, :now
where :version = :first or exists (
    select 1 from postroom_version where consumer = :consumer and key_hash = :key_hash
)
on conflict (consumer, key_hash) do update set
    version = excluded.version, gapless = 1, changed_at = excluded.changed_at
where last.version = case when last.version < excluded.version then excluded.version - 1 end;

-- name: has-epoch
update postroom_lane set epoch = epoch
where route = :route and number = :number and epoch = :epoch and owner is not null;

-- name: has-row
update postroom_outbox set attempts = attempts where id = :id and route = :route;

-- name: queued-after
select seq, id, state, headers from postroom_outbox
where substr(route, 1, 6) = 'inbox:' and (blocks = 1 or state not in ('sent', 'dead'))
    and route = :route and key = :key and (blocks = 1 or state = 'ready') = 1 and seq > :seq
order by seq limit :limit;


-- name: unblocked
update postroom_schema set applied_at = applied_at where version = 1 and not exists ({stored-first});

-- name: passed
update postroom_version set version = version
where consumer = :consumer and key_hash = :key_hash and version >= :version;

-- name: here
-- SQLite reports absolute paths. An in-memory database is accepted, since it is never a mistake.
update postroom_schema set version = version
where version = (select max(version) from postroom_schema)
    and exists (
        select 1 from pragma_database_list
        where file collate nocase in (:path, :resolved) or (name = 'main' and file = '')
    );

-- name: tables
select count(*) from sqlite_master where type = 'table' and name = 'postroom_schema';

-- name: alembic
select count(*) from sqlite_master where type = 'table' and name = 'alembic_version';

-- name: renew
insert into postroom_relay (name, seen_at, lease, suspected_at, routes, schema_version)
values (:name, :now, :lease, null, :routes, {schema-version})
on conflict (name) do update set
    seen_at = excluded.seen_at, lease = excluded.lease, suspected_at = null,
    routes = excluded.routes;

-- name: new-lane
insert into postroom_lane (route, number) values (:route, :number) on conflict do nothing;

-- name: pass-lane
update postroom_lane set owner = :owner, epoch = epoch + 1
where route = :route and number = :number;

-- name: give-lane
update postroom_lane set owner = null, epoch = epoch + 1
where route = :route and number = :number and epoch = :epoch and owner is not null;

-- name: leave-lanes
update postroom_lane set owner = null, epoch = epoch + 1 where owner = :owner;

-- name: fence
-- The transaction holds the write lock, so no lane changes owner before the commit.
select lane.number from json_each(:lanes) as ours cross join postroom_lane as lane
where lane.route = :route and lane.number = json_extract(ours.value, '$[0]')
    and lane.epoch = json_extract(ours.value, '$[1]') and lane.owner is not null;

-- name: lanes-with-ready
select place.key from json_each(:places) as place
where exists (
    select 1 from postroom_outbox
    where route = json_extract(place.value, '$[0]') and lane = json_extract(place.value, '$[1]')
        and state = 'ready'
);

-- name: ready-seqs
select seq from postroom_outbox
where state = 'ready' and route = ? and lane = ? and seq > ? order by seq;

-- name: ready-rows
select {columns},
    exists (
        select 1 from postroom_outbox as earlier
        where earlier.blocks = 1 and earlier.key is not null
            and earlier.route = entry.route and earlier.key = entry.key
            and earlier.seq < entry.seq
    ) as behind
from {chosen}
where entry.state = 'ready';

-- name: still-ready
select entry.seq, entry.id, entry.route, entry.lane, (select blocker.key from {blockers-of-entry})
from {chosen}
where entry.state = 'ready';

-- name: delete
delete from postroom_outbox where seq = :seq;

-- name: sent
update postroom_outbox set state = 'sent', settled_at = :now, {no-error}, replayed = null where seq = :seq;

-- name: retry
update postroom_outbox
set state = 'waiting', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    due_at = case when expires_at < :now + :delay then expires_at else :now + :delay end
where seq = :seq;

-- name: dead
update postroom_outbox
set state = 'dead', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    settled_at = :now
where seq = :seq;

-- name: hold
update postroom_outbox set state = 'held', blocks = 1
where seq = :seq and state = 'ready' and key is not null;

-- name: ready
update postroom_outbox set state = 'ready', blocks = 0, due_at = null where seq = :seq;

-- name: place
update postroom_outbox set seq = :new_seq, state = 'waiting', blocks = 1, due_at = {now}
where seq = :seq;

-- name: renumber
update postroom_outbox
set seq = :new_seq, state = 'ready', blocks = 0, due_at = null
where seq = :seq;

-- name: blockers-of-route
postroom_outbox indexed by postroom_outbox_blockers where blocks = 1 and route = :route;

-- name: given-key
-- Another program may store a key as a blob or as invalid text. Both are bound as a blob.
case when typeof(:key) = 'blob' and exists (select 1 from {blockers-of-route} and key = :key)
    then :key else cast(:key as text) end;

-- name: blockers
select seq, state from {blockers-of-route} and key = {given-key} order by seq limit :limit;

-- name: follows-ready
-- No index has the ready rows by key, so only the nearest ones of the lane are checked.
select 1 from (
    select key from postroom_outbox indexed by postroom_outbox_ready
    where state = 'ready' and route = :route and lane = :lane and seq < :before
    order by seq desc limit 200
) as ready
where ready.key = {given-key} limit 1;

-- name: look
select :now,
    exists (select 1 from postroom_outbox indexed by postroom_outbox_due where due_at is not null),
    exists (
        select 1 from postroom_outbox indexed by postroom_outbox_blockers
        where blocks = 1 and key is not null
    ),
    exists (select 1 from postroom_outbox indexed by postroom_outbox_dead where state = 'dead');

-- name: first-due
-- The index mixes waiting and scheduled rows, and the first of one state may follow all rows of the
-- other. So the earliest time stands for both. A time that is no number sorts last, and is left out.
-- The offset keeps SQLite from repeating the search for each column.
select number, due_at, due_at from (
    select chosen.value as number,
        (select due_at from postroom_outbox indexed by postroom_outbox_due
         where due_at is not null and route = :route and lane = chosen.value and due_at < ''
         order by due_at limit 1) as due_at
    from json_each(:numbers) as chosen limit -1 offset 0
);

-- name: due-rows
-- Names no index, because the one with this order is optional.
select due_at, seq, lane from postroom_outbox
where due_at is not null and state in ('scheduled', 'waiting')
    and route = :route and lane = :lane and due_at <= :now and state = :state
order by due_at, seq limit :limit;

-- name: lock-due
select entry.due_at, entry.seq
from {chosen}
where entry.state = :state and entry.due_at <= :now;

-- name: expired-parked
select entry.seq, entry.lane, entry.key
from json_each(:numbers) as chosen
cross join postroom_outbox as entry indexed by postroom_outbox_parked
where entry.state = 'dead' and entry.blocks = 1 and entry.expires_at is not null
    and entry.route = :route and entry.lane = chosen.value and entry.expires_at <= :now
limit :limit;

-- name: unblock
update postroom_outbox set blocks = 0 where seq = :seq and state = 'dead';

-- name: blocked-keys
-- The comparisons imply the index's `key is not null`. If that is spelled out, old statistics can
-- make SQLite start each search there, at the route's first key.
with recursive blocked (key, number) as (
    select min(key), 1 from {blockers-of-route} and key >= cast(:after as text)
    union all
    select (select min(key) from {blockers-of-route} and key > blocked.key), number + 1
    from blocked where blocked.key is not null and number < :limit
)
select blocked.key, entry.route, entry.lane, entry.state
from blocked cross join postroom_outbox as entry
    on entry.seq = (select min(seq) from {blockers-of-route} and key = blocked.key)
order by blocked.number;

-- name: reserve-seqs
update sqlite_sequence
set seq = max(seq, ({end-of-outbox})) + :count
where name = 'postroom_outbox';

-- name: restore-sequence
insert into sqlite_sequence (name, seq) values ('postroom_outbox', 0);

-- name: dead-page
select seq, lane, key, id from postroom_outbox indexed by postroom_outbox_dead
where state = 'dead' and seq > :after and route = :route order by seq limit :limit;

-- name: delete-dead
delete from postroom_outbox where seq = :seq and state = 'dead';

-- name: last-seq
select seq from sqlite_sequence where name = 'postroom_outbox';

-- name: index-scheduled
indexed by postroom_outbox_due;

-- name: index-waiting
indexed by postroom_outbox_due;

-- name: index-held
indexed by postroom_outbox_blockers;

-- name: where-states
entry.state in (select value from json_each(:states));

-- name: where-seqs
entry.seq in (select value from json_each(:seqs));

-- name: where-ids
entry.id in (select value from json_each(:ids));

-- name: where-ranges
entry.seq / 4096 in (select value from json_each(:ranges));

-- name: newest-dead
{newest};

-- name: where-header_text
instr(entry.headers, :header_text) > 0;

-- name: marked-among
-- JSON has no binary values, so the keys come as one blob.
with recursive wanted (start) as (
    select 1 union all select start + 32 from wanted where start + 32 < length(:packed)
)
select (
    select message_key from postroom_inbox
    where consumer = :consumer and message_key = substr(:packed, start, 32)
) from wanted;

-- name: handled-by
-- The primary key starts with the consumer, so step through the consumers. Not a join, for which
-- SQLite may read the whole table into a Bloom filter. The time is null for one without the row.
with recursive named (consumer) as (
    select min(consumer) from postroom_inbox
    union all
    select (select min(consumer) from postroom_inbox where consumer > named.consumer)
    from named where named.consumer is not null
)
select consumer, (
    select handled_at from postroom_inbox
    where consumer = named.consumer and message_key = :message_key
) from named;

-- name: dead-time
coalesce(cast(settled_at as integer), 0);

-- name: dead-columns
-- The casts allow for blobs that another program has stored. Without a line break, `instr` is 0.
select json_group_array(seq), json_group_array({dead-time}),
    json_group_array(cast(route as text)), json_group_array(cast(type as text)),
    json_group_array(coalesce(substr(
        cast(error as text), 1, min(coalesce(nullif(instr(error, char(10)), 0) - 1, 1100), 1100)
    ), '')),
    json_group_array(cast(wait_reason as text))
from {dead-in-range};

-- name: dead-places
select entry.seq, entry.route, entry.created_at, 0
from postroom_outbox as entry indexed by postroom_outbox_blockers;

-- name: blockers-of-entry
postroom_outbox as blocker indexed by postroom_outbox_blockers
where blocker.blocks = 1 and blocker.key is not null
    and blocker.route = entry.route and blocker.key = entry.key;

-- name: still-handed-over
{has-row} and state = 'waiting' and wait_reason = 'running' and wait_detail = :worker;

-- name: add-positions
insert into postroom_position (seq, first_seq)
select json_extract(value, '$[0]'), json_extract(value, '$[1]') from json_each(:pairs);

-- name: prune-claims
delete from postroom_unique where digest in (
    select digest from postroom_unique where expires_at <= :now order by expires_at limit :limit
);

-- name: prune-debounces
delete from postroom_debounce where digest in (
    select digest from postroom_debounce where expires_at <= :now order by expires_at limit :limit
);

-- name: record-failure
insert into postroom_failure (failed_at, attempt, message_key, route, outcome, error)
values (:failed_at, :attempt, :message_key, :route, :outcome, :error);

-- name: trim-failures
delete from postroom_failure where number in (
    select number from postroom_failure where message_key = :message_key and route = :route
    order by number desc limit -1 offset :kept
);

-- name: prune-failures
delete from postroom_failure where number in (
    select number from postroom_failure where failed_at < :before order by failed_at limit :limit
);

-- name: lock-stored
select entry.route, entry.id, entry.state, entry.key, entry.version
from {chosen}
where substr(entry.route, 1, 6) = 'inbox:';

-- name: delete-start
delete from postroom_start where consumer = :consumer and message_key = :message_key;

-- name: lock-version
select version, gapless from postroom_version
where consumer = :consumer and key_hash = :key_hash;

-- name: set-version
update postroom_version set version = :version
where consumer = :consumer and key_hash = :key_hash;

-- name: delete-mark
delete from postroom_inbox where consumer = :consumer and message_key = :message_key;

-- name: as-replayed
{no-error},
replayed = case when state = 'sent' and substr(route, 1, 6) <> 'inbox:' then 1 else replayed end;

-- name: replay-in-place
update postroom_outbox
set state = 'ready', blocks = 0, attempts = 0, {as-replayed}, settled_at = null,
    due_at = null
where seq = :seq;

-- name: replay-at-end
update postroom_outbox
set seq = :new_seq, state = 'ready', blocks = 0, attempts = 0, {as-replayed},
    settled_at = null
where seq = :seq;

-- name: prune-sent
delete from postroom_outbox where seq in (
    select seq from postroom_outbox
    where state = 'sent' and settled_at < :before order by settled_at limit :limit
);

-- name: prune-inbox
delete from postroom_inbox where (consumer, message_key) in (
    select consumer, message_key from postroom_inbox
    where consumer = :consumer and handled_at < :before order by handled_at limit :limit
);

-- name: prune-starts
delete from postroom_start where (consumer, message_key) in (
    select consumer, message_key from postroom_start
    where started_at >= :after and started_at < :before and {of-consumer}
    order by started_at limit :limit
);

-- name: first-prune-starts
select started_at from postroom_start
where started_at >= :after and started_at < :before and {of-consumer}
order by started_at limit 1;

-- name: consumers-with-state
-- `|| ''` rules out the primary keys, which lead through the newer rows too.
select consumer || '' from postroom_version where gapless = 0 and changed_at < :before
union
select consumer || '' from postroom_start where started_at < :before;

-- name: prune-versions
delete from postroom_version where (consumer, key_hash) in (
    select consumer, key_hash from postroom_version
    where gapless = 0 and changed_at >= :after and changed_at < :before and {of-consumer}
    order by changed_at limit :limit
);

-- name: first-prune-versions
select changed_at from postroom_version
where gapless = 0 and changed_at >= :after and changed_at < :before and {of-consumer}
order by changed_at limit 1;

-- name: record
insert into postroom_audit (at, actor, action, detail, count, schema_version)
values (:now, :actor, :action, :detail, :count, {schema-version});

-- name: catalog-columns
select name, type, dflt_value is not null, pk from pragma_table_info(:name);

-- name: catalog-keys
select group_concat(coalesce(part.name, ''))
from pragma_index_list(:name) as listed, pragma_index_info(listed.name) as part
where listed."unique" and not listed.partial group by listed.name;

-- name: catalog-indexes
select name, sql from sqlite_master where type = 'index' and tbl_name = :name and sql is not null;

-- name: catalog-index
select count(*) from sqlite_master where type = 'index' and name = :name;

-- name: add-inbox-rows
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
values (:consumer, :message_key, :message_id, :handled_at)
on conflict (consumer, message_key) do nothing;

-- name: add-version-rows
insert into postroom_version as last (consumer, key_hash, key, version, gapless, changed_at)
values (:consumer, :key_hash, :key, :version, :gapless, :changed_at)
on conflict (consumer, key_hash) do update set version = max(last.version, excluded.version);
