-- The queries of the MySQL store, in addition to `stores/sql/queries.sql`. `{now}` is the database's
-- time unless one is given. A list after `in` is expanded, and any other list is bound as JSON.
--
-- A statement that locks rows looks each up through a unique index, from a JSON table. A range or
-- an IN list may be run as a scan, which waits for every uncommitted put that it meets.
--
-- From `insert-into` to `here`, statements run in the caller's transaction. Text and bytes are bound
-- as hex, which no character set or SQL mode of the caller's connection alters.

-- name: now
coalesce(:now, timestampdiff(microsecond, '1970-01-01', utc_timestamp(6)));

-- name: blocks
blocks = 1;

-- name: clock
select {now};

-- name: columns
entry.seq, entry.id, entry.route, entry.lane, entry.state, entry.blocks, entry.attempts,
entry.version, entry.due_at, entry.deliver_at, entry.expires_at, entry.created_at,
nullif(entry.settled_at, 0) as settled_at, entry.key, entry.type, entry.topic, entry.content_type,
entry.error, entry.headers, entry.payload, entry.wait_reason, entry.wait_detail, entry.replayed;

-- name: chosen
-- MySQL refuses FOR UPDATE on a JSON table unless it is in a subquery.
(select seq from json_table(:seqs, '$[*]' columns (seq bigint path '$')) as given) as chosen
straight_join postroom_outbox as entry force index (by_seq) on entry.seq = chosen.seq;

-- name: paired
json_table(:pairs, '$[*]' columns (seq bigint path '$[0]', new_seq bigint path '$[1]')) as chosen
straight_join postroom_outbox as entry force index (by_seq) on entry.seq = chosen.seq;

-- name: in-state
postroom_outbox force index (by_state) where settled_at = 0 and state;

-- name: of-key
postroom_outbox force index (by_key) where `key` = :key and route = :route and key_state;

-- name: insert-into
insert into postroom_outbox
    (id, route, lane, state, version, due_at, deliver_at, expires_at, created_at,
     `key`, type, topic, content_type, headers, payload)
values;

-- name: insert-row
(unhex(:id), unhex(:route), :lane, if(:deliver_at > {now}, 'scheduled', 'ready'), :version,
 if(:deliver_at > {now}, :deliver_at, null), :deliver_at, :expires_at, {now}, unhex(:key),
 unhex(:type), unhex(:topic), unhex(:content_type), unhex(:headers), unhex(:payload));

-- name: insert
{insert-into} {insert-row};

-- name: insert-plain-into
-- The usual put, which is faster to send and to parse: no delivery time, and the database's clock.
insert into postroom_outbox
    (id, route, lane, version, expires_at, `key`, type, topic, content_type, headers, payload)
values;

-- name: insert-plain-row
-- Each client quotes its values into the text, which gives x'..': twice as fast as unhex('..').
(x:id, x:route, :lane, :version, :expires_at, unhex(:key), x:type, x:topic, x:content_type,
 x:headers, x:payload);

-- name: insert-plain
{insert-plain-into} {insert-plain-row};

-- name: one-row
id = unhex(:id) and route = unhex(:route);

-- name: one-message
consumer = unhex(:consumer) and message_key = unhex(:message_key);

-- name: one-key
consumer = unhex(:consumer) and key_hash = unhex(:key_hash);

-- name: lock-scheduled-routes
-- Locks gaps at REPEATABLE READ, but a query without a lock would start the caller's snapshot.
{latest-rows} select route, expires_at, headers from postroom_outbox force index (primary)
where id = unhex(:id) and state = 'scheduled' for update;

-- name: overdue
{latest-rows}
select 1 from postroom_outbox force index (primary) where {one-row} and due_at <= {now} for update;

-- name: cancel
{latest-rows} delete from postroom_outbox where {one-row};

-- name: move
{latest-rows}
update postroom_outbox set due_at = :deliver_at, deliver_at = :deliver_at where {one-row};

-- name: is-repeatable-read
show session variables
where variable_name in ('transaction_isolation', 'tx_isolation') and value = 'REPEATABLE-READ';

-- name: engine-savepoints
-- A savepoint counts only if its transaction has already used a table.
show session status like 'Handler_savepoint';

-- name: stored-first
select 1 from postroom_outbox force index (by_key)
where key_state in ('blocking', 'stored') and `key` = unhex(:key) and route = unhex(:route) limit 1;

-- name: latest-rows
-- MariaDB would roll back a transaction that locks a row which is newer than its snapshot.
-- Each series got the variable in a patch release, so some later versions lack it.
/*M!100618 set statement innodb_snapshot_isolation = off for */;

-- name: claim-is-live
select expires_at > {now} from postroom_unique where digest = unhex(:digest);

-- name: locked-claim-is-live
{latest-rows} {claim-is-live} lock in share mode;

-- name: claim
{latest-rows}
insert into postroom_unique (digest, expires_at) values (unhex(:digest), {now} + :length);

-- name: lock-claim
{latest-rows} insert into postroom_unique (digest, expires_at) values (unhex(:digest), 0)
on duplicate key update expires_at = expires_at;

-- name: renew-claim
{latest-rows} update postroom_unique set expires_at = {now} + :length
where digest = unhex(:digest) and expires_at <= {now};

-- name: latest-call
select hex(message_id) from postroom_debounce where digest = unhex(:digest) and expires_at > {now}
    and expires_at <= greatest(coalesce(:deliver_at, 0), {now}) + :length;


-- name: locked-latest-call
{latest-rows} {latest-call} for update;


-- name: call-is-scheduled
select 1 from postroom_outbox force index (primary)
where {one-row} and state = 'scheduled' and coalesce(expires_at > {now}, true);


-- name: join-call
{latest-rows} {call-is-scheduled} lock in share mode;


-- name: lock-debounce
{latest-rows}
insert into postroom_debounce (digest, message_id, expires_at) values (unhex(:digest), '', 0)
on duplicate key update expires_at = expires_at;


-- name: assign-call
{latest-rows} update postroom_debounce
set message_id = unhex(:id), expires_at = greatest(coalesce(:deliver_at, 0), {now}) + :length
where digest = unhex(:digest);


-- name: schedule-call
update postroom_outbox force index (primary) set state = 'scheduled', due_at = {now}
where {one-row} and state = 'ready';


-- name: unclaim
update postroom_unique set expires_at = 0 where digest = unhex(:digest);

-- name: assign-claim
{latest-rows} update postroom_unique set message_key = unhex(:message_key), assigned_until = expires_at
where digest = unhex(:digest);

-- name: free-claims
{latest-rows} {unclaim} and message_key = unhex(:message_key) and assigned_until = expires_at;

-- name: claim-turn
-- Waiting puts queue on this lock, because InnoDB would deadlock them after a rollback. That stays
-- possible at SERIALIZABLE, on a cluster that refuses GET_LOCK, and between different values whose
-- first transactions roll back together.
sha2(concat(hex(database()), 'postroom_unique', hex(unhex(:digest))), 256);

-- name: take-claim-turn
-- Where a lock timeout ends the transaction, a turn cannot pass on, so others soon wait without it.
select get_lock({claim-turn}, if(@@innodb_rollback_on_timeout, 1, @@innodb_lock_wait_timeout)),
    @@innodb_lock_wait_timeout, @@innodb_rollback_on_timeout;


-- name: set-lock-timeout
set session innodb_lock_wait_timeout = :seconds;

-- name: end-claim-turn
do release_lock({claim-turn});

-- name: mark
-- Not INSERT IGNORE, which also hides other errors, nor an upsert, whose count is ambiguous.
insert into postroom_inbox (consumer, message_key, message_id, handled_at, nonce)
values (unhex(:consumer), unhex(:message_key), unhex(:message_id), {now}, :nonce);

-- name: unmark
delete from postroom_inbox where {one-message} and nonce = :nonce;

-- name: seen
select 1 from postroom_inbox force index (primary) where {one-message};

-- name: seen-after-waiting
{seen} lock in share mode;

-- name: keep
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, `key`, type, topic, content_type, error, headers, payload,
     wait_reason, wait_detail)
values
    (unhex(:id), unhex(:route), :lane, unhex(:state), :blocks, :attempts, :version,
     if(:expires_at < {now} + :delay, :expires_at, {now} + :delay), :deliver_at, :expires_at,
     {now}, if(unhex(:state) = 'dead', {now}, 0), unhex(:key), unhex(:type),
     unhex(:topic), unhex(:content_type), unhex(:error), unhex(:headers), unhex(:payload),
     unhex(:wait_reason), unhex(:wait_detail));

-- name: early
select id from postroom_outbox force index (by_key)
where key_state = 'early' and `key` = unhex(:key) and route = unhex(:route)
    and (:up_to is null or coalesce(version, 0) <= :up_to);

-- name: hurry
update postroom_outbox force index (primary) set due_at = {now}
where {one-row} and state = 'waiting' and blocks = 0;

-- name: new-start
insert into postroom_start
    (consumer, message_key, message_id, attempt, count, started_at, schema_version)
values (
    unhex(:consumer), unhex(:message_key), unhex(:message_id), :attempt, 0, {now}, {schema-version}
)
on duplicate key update count = count;

-- name: start
update postroom_start
set count = if(attempt = :attempt, count + 1, 1), attempt = :attempt, started_at = {now}
where {one-message} and (attempt <> :attempt or count < :most);

-- name: new-version
insert into postroom_version (consumer, key_hash, `key`, version, gapless, changed_at)
values (unhex(:consumer), unhex(:key_hash), unhex(:key), null, 0, {now})
on duplicate key update gapless = gapless;

-- name: advance
update postroom_version force index (primary)
set version = :version, gapless = 0, changed_at = {now}
where {one-key} and (version is null or version < :version);

-- name: advance-by-one
update postroom_version force index (primary)
set version = :version, gapless = 1, changed_at = {now}
where {one-key}
    and :version = case when version is null then :first when version < :version then version + 1 end;

-- name: retain
insert into postroom_retention (consumer, retention) values (unhex(:consumer), :retention)
on duplicate key update retention = :retention;

-- name: has-epoch
select 1 from postroom_lane
where route = unhex(:route) and number = :number and epoch = :epoch and owner is not null;

-- name: has-row
select 1 from postroom_outbox force index (primary) where {one-row};

-- name: unblocked
{stored-first};

-- name: passed
-- The lock makes it read the latest version instead of the caller's snapshot.
select 1 from postroom_version force index (primary)
where {one-key} and version >= :version lock in share mode;

-- name: server
-- What identifies a server in a GTID: its id on MariaDB, which skips the comment, and its UUID on
-- MySQL. It reads no table, so it starts no snapshot.
select cast(concat('server ', @@server_id /*!80000 , ' ', @@server_uuid */) as binary);

-- name: on-server
select 1 from dual where ({server}) = unhex(:server);

-- name: was-server
-- Some images choose a new id at each start. MySQL keeps its UUID, which a replica cannot share.
-- MariaDB has the old id in its binary log, which only a server that has replicated has of another.
select false
    /*!80000 or given.last_word = cast(@@server_uuid as binary) */
    /*M! or not @@log_slave_updates and @@gtid_slave_pos = '' and locate(
        concat('-', given.last_word, '-'), cast(@@gtid_binlog_state as binary)
    ) > 0 */
from (select substring_index(:server, ' ', -1) as last_word) as given;

-- name: here
select 1 from postroom_schema
where version = 1 and applied_at = :created and cast(database() as binary) = unhex(:database);

-- name: identity
select database(), applied_at from postroom_schema where version = 1;

-- name: table-named
select count(*) from information_schema.tables where table_schema = database() and table_name;

-- name: account
select concat(
    quote(left(current_user(), char_length(current_user()) - locate('@', reverse(current_user())))),
    '@', quote(substring_index(current_user(), '@', -1))
);

-- name: tables
{table-named} = 'postroom_schema';

-- name: alembic
{table-named} = 'alembic_version';

-- name: lock-leases
-- Renewals take turns by locking the row without a name.
insert into postroom_relay (name, seen_at, lease, routes, schema_version)
values ('', 0, 0, '{}', {schema-version})
on duplicate key update lease = lease;

-- name: relays
select name, seen_at, lease, suspected_at, routes, {now} from postroom_relay
where name <> '' order by name;

-- name: renew
insert into postroom_relay (name, seen_at, lease, suspected_at, routes, schema_version)
values (:name, {now}, :lease, null, :routes, {schema-version})
on duplicate key update seen_at = {now}, lease = :lease, suspected_at = null, routes = :routes;

-- name: lane-list
(select number from json_table(:numbers, '$[*]' columns (number int path '$')) as given) as chosen;

-- name: new-lane
insert into postroom_lane (route, number) select :route, number from {lane-list}
on duplicate key update epoch = epoch;

-- name: find-pass-lane
-- Skips a lane that the previous owner's statement still locks; a later renewal takes it.
{lock-lanes} skip locked;

-- name: pass-lane
update json_table(:found, '$[*]' columns (number int path '$[0]')) as chosen
straight_join postroom_lane as lane on lane.route = :route and lane.number = chosen.number
set lane.owner = :owner, lane.epoch = lane.epoch + 1;

-- name: give-lane
update postroom_lane set owner = null, epoch = epoch + 1
where route = :route and number = :number and epoch = :epoch and owner is not null;

-- name: leave-lanes
update postroom_lane set owner = null, epoch = epoch + 1 where owner = :owner;

-- name: lock-lanes
select lane.number from {lane-list}
straight_join postroom_lane as lane on lane.route = :route and lane.number = chosen.number
for update;

-- name: fence
-- Without the lock, a stale owner could still write after the lane has changed owner.
select lane.number
from (
    select number, epoch from json_table(
        :lanes, '$[*]' columns (number int path '$[0]', epoch bigint path '$[1]')
    ) as given
) as ours
straight_join postroom_lane as lane on lane.route = :route and lane.number = ours.number
where lane.epoch = ours.epoch and lane.owner is not null
for update;

-- name: first-of-lane
-- The first entry of the index. With ORDER BY in a correlated subquery, MySQL sorts the whole lane.
and route = own.route and lane = own.number limit 1;

-- name: uncommitted
-- For the next query only. While an old snapshot stops purge, `by_state` keeps a delete-marked entry
-- for each row that was ready. Other levels look up each entry's row; this one just skips it.
set transaction isolation level read uncommitted;

-- name: highest-seq
select null, null, max(seq) from postroom_outbox having max(seq) is not null;

-- name: head-of-lane
(select seq from {in-state} = 'ready' {first-of-lane});

-- name: poll
-- The highest seq, and each lane's first ready row, which finds a put that committed late.
{uncommitted}; {highest-seq}
union all
select * from (
    select own.route, own.number, {head-of-lane} as head
    from (select route, lane from {in-state} = 'ready' limit 1) as lowest
    straight_join postroom_lane as own on (own.route, own.number) >= (lowest.route, lowest.lane)
) as heads where head is not null;

-- name: poll-idle
-- Tells whether `poll` would find anything, in about two thirds of its time.
{uncommitted}; select max(seq), (select 1 from {in-state} = 'ready' limit 1) from postroom_outbox;

-- name: poll-committed
-- A lane is searched only if the head that `poll` found is not committed.
{highest-seq}
union all
select * from (
    select own.route, own.number, coalesce(
        (select seq from postroom_outbox force index (by_seq) where seq = given.seq and state = 'ready'),
        {head-of-lane}
    ) as head
    from json_table(:heads, '$[*]' columns (
        route varchar(510) path '$[0]', number int path '$[1]', seq bigint path '$[2]'
    )) as given
    straight_join postroom_lane as own on own.route = unhex(given.route) and own.number = given.number
) as heads where head is not null;

-- name: first-ready
{uncommitted};
select own.number, {head-of-lane} from postroom_lane as own
where own.route = :route and own.number in :numbers
    and own.number >= (select lane from {in-state} = 'ready' and route = :route limit 1);

-- name: ready-seqs
-- No range at the start of a lane: MariaDB would scan the delete-marked entries of later lanes too.
(select seq, lane, size from {in-state} = 'ready' and route = :route and lane = :lane
    and due_at is null and (:after = 0 or seq > :after)
 order by seq limit :limit);

-- name: blockers-of-entry
postroom_outbox as blocker force index (by_key)
where blocker.key_state = 'blocking' and blocker.key = entry.key and blocker.route = entry.route;

-- name: any-blocker
(select 1 from postroom_outbox force index (by_key) where key_state = 'blocking' limit 1);

-- name: ready-rows
select {columns},
    case when {any-blocker} then (select 1 from {blockers-of-entry} limit 1) end as behind
from {chosen};

-- name: first-blocker
(select :place, seq from {of-key} = 'blocking' order by seq limit 1);

-- name: still-ready
select entry.seq, entry.id, entry.route, entry.lane,
    case when {any-blocker} then (select blocker.key from {blockers-of-entry} limit 1) end
from {chosen} where entry.state = 'ready';

-- name: delete
delete entry from {chosen};

-- name: sent
update {chosen} set entry.state = 'sent', entry.settled_at = {now}, {no-error}, replayed = null;

-- name: some-held
select {now}, (select 1 from {in-state} = 'held' and route = :route limit 1);

-- name: named
json_table(
    :rows, '$[*]' columns (seq bigint path '$[0]', id varchar(255) charset utf8mb4 path '$[1]')
) as given
straight_join postroom_outbox as entry force index (primary)
    on entry.id = cast(given.id as binary) and entry.route = :route;

-- name: delete-if-ready
delete entry from {named} where entry.seq = given.seq and entry.state = 'ready';

-- name: sent-if-ready
-- A joined UPDATE reads each row twice. This IN list is safe: it names whole primary keys, and even
-- a scan of that index would pass uncommitted puts, by a semi-consistent read.
update postroom_outbox force index (primary) set state = 'sent', settled_at = :now, {no-error}, replayed = null
where id in :ids and route = :route and seq in :seqs and state = 'ready';

-- name: retry
update postroom_outbox
set state = 'waiting', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    due_at = least(coalesce(expires_at, 9223372036854775807), {now} + :delay)
where seq = :seq;

-- name: dead
update postroom_outbox
set state = 'dead', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    settled_at = {now}
where seq = :seq;

-- name: hold
update {chosen} set entry.state = 'held', entry.blocks = 1 where entry.key is not null;

-- name: made-ready
entry.state = 'ready', entry.blocks = 0, entry.due_at = null;

-- name: ready
update {chosen} set {made-ready};

-- name: place
update {paired}
set entry.seq = chosen.new_seq, entry.state = 'waiting', entry.blocks = 1, entry.due_at = {now};

-- name: renumber
update {paired} set entry.seq = chosen.new_seq, {made-ready};

-- name: blockers
select seq, state from {of-key} = 'blocking' order by seq limit :limit;

-- name: queued-after
(select seq, id, state, headers from {of-key} = 'stored' and seq > :seq order by seq limit :limit)
union all
(select seq, id, state, headers from {of-key} = 'blocking' and seq > :seq order by seq limit :limit)
order by seq limit :limit;


-- name: follows-ready
select coalesce(
    (select 1 from {of-key} = 'stored' and seq < :before limit 1),
    (select state = 'ready' from {of-key} = 'none' and seq < :before order by seq desc limit 1)
);

-- name: look
select {now},
    (select 1 from {in-state} in ('scheduled', 'waiting') limit 1),
    (select 1 from {in-state} = 'held' limit 1),
    (select 1 from postroom_outbox force index (by_state) where state = 'dead' limit 1);

-- name: look-by-route
select own.route,
    (select 1 from {in-state} = 'scheduled' and route = own.route limit 1),
    (select 1 from {in-state} = 'waiting' and route = own.route limit 1),
    (select 1 from {in-state} = 'held' and route = own.route limit 1)
from postroom_lane as own where own.number = 0;

-- name: first-due
select own.number,
    (select due_at from {in-state} = 'waiting' {first-of-lane}),
    (select due_at from {in-state} = 'scheduled' {first-of-lane})
from postroom_lane as own where own.route = :route and own.number in :numbers;

-- name: due-rows
(select due_at, seq, lane from {in-state} = :state and route = :route and lane = :lane
    and due_at <= {now}
 order by due_at, seq limit :limit);

-- name: lock-due
select entry.due_at, entry.seq from {chosen}
where entry.state = :state and entry.due_at <= {now} for update skip locked;

-- name: expired-parked
select seq, lane, `key` from postroom_outbox force index (by_unblock)
where unblock_at <= {now} and route = :route and lane in :numbers limit :limit;

-- name: unblock
update postroom_outbox force index (by_seq) set blocks = 0
where seq = :seq and state = 'dead' and blocks = 1;

-- name: blocked-keys
select head.key, head.route, entry.lane, entry.state
from (
    select `key`, route, min(seq) as seq from postroom_outbox force index (by_key)
    where key_state = 'blocking' and `key` >= :after
    group by key_state, `key`, route order by key_state, `key`, route limit :limit
) as head
straight_join postroom_outbox as entry force index (by_seq) on entry.seq = head.seq
order by head.key;

-- name: dead-page
select seq, lane, `key`, id from postroom_outbox force index (by_unblock)
where unblock_at = 9223372036854775807 and route = :route and seq > :after
order by seq limit :limit;

-- name: delete-dead
delete from postroom_outbox where seq = :seq and state = 'dead';

-- name: new-seqs
-- Rolled back at once.
insert into postroom_outbox (id, route, lane, type, topic, payload) values;

-- name: new-seqs-row
-- No UTF-8 text starts with 0xFF, so no message has such an id.
(concat(0xFF, connection_id()), :number, 0, '', '', '');

-- name: new-seqs-taken
select seq from postroom_outbox force index (primary)
where id = concat(0xFF, connection_id()) order by seq;

-- name: lock-rows
select entry.state from {chosen} for update;

-- name: lock-stored
select entry.route, entry.id, entry.state, entry.key, entry.version
from {chosen} where left(entry.route, 6) = 'inbox:' for update;

-- name: lock-version
select version, gapless from postroom_version force index (primary)
where consumer = :consumer and key_hash = :key_hash and version is not null for update;

-- name: set-version
update postroom_version set version = :version where consumer = :consumer and key_hash = :key_hash;

-- name: delete-start
delete from postroom_start where consumer = :consumer and message_key = :message_key;

-- name: delete-mark
delete from postroom_inbox where consumer = :consumer and message_key = :message_key;

-- name: mark-replayed
update {chosen} set entry.replayed = 1 where left(entry.route, 6) <> 'inbox:';

-- name: replayed
{made-ready}, entry.attempts = 0, entry.settled_at = 0, {no-error};

-- name: replay-in-place
update {chosen} set {replayed};

-- name: replay-at-end
update {paired} set entry.seq = chosen.new_seq, {replayed};

-- name: mark-discarded
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
values (:consumer, :message_key, :message_id, {now})
on duplicate key update nonce = nonce;

-- name: record
insert into postroom_audit (at, actor, action, detail, count, schema_version)
values ({now}, :actor, :action, :detail, :count, {schema-version});

-- name: index-unsent
-- The optimizer would follow the order of `by_seq`, through all sent rows.
force index (by_state, by_key);

-- name: where-states
entry.state in :states;

-- name: where-seqs
entry.seq in :seqs;

-- name: where-ids
entry.id in :ids;

-- name: where-key
entry.key_state in ('none', 'blocking', 'stored', 'early') and entry.key = :key;

-- name: where-settled_from
entry.settled_at >= :settled_from and entry.settled_at <> 0;

-- name: where-settled_before
entry.settled_at < :settled_before and entry.settled_at <> 0;

-- name: where-type
cast(entry.type as binary) = :type;

-- name: where-topic
cast(entry.topic as binary) = :topic;

-- name: where-route_filter
concat(entry.route) = :route_filter;

-- name: where-state_filter
concat(entry.state) = :state_filter;

-- name: where-header_text
locate(:header_text, entry.headers) > 0;

-- name: unsent-routes
select route from {by-state}
where state in ('ready', 'scheduled', 'waiting', 'held', 'dead') group by route;

-- name: count-rows
select route, state, count(*), if(state = 'dead', null, min(created_at))
from postroom_outbox force index (by_state)
where state in ('ready', 'waiting', 'held', 'dead') group by state, route;

-- name: scheduled-routes
-- Grouping by a prefix of the index allows a loose scan.
select route, {now} from (
    select route from {by-state} where state = 'scheduled' group by state, settled_at, route
) as listed;

-- name: count-scheduled
select count(*) from {in-state} = 'scheduled' and route = :route;

-- name: overdue-since
select min(greatest(due_at, created_at))
from {in-state} = 'scheduled' and route = :route and lane in :numbers and due_at < {now};

-- name: count-blocked
select route, count(distinct `key`) from postroom_outbox force index (by_state)
where state in ('waiting', 'dead') and key_state = 'blocking' group by route;

-- name: due-since
-- Only the first row of each lane is read: rows are numbered in the order in which they became due.
select entry.route, min(greatest(entry.created_at, coalesce(entry.deliver_at, entry.created_at)))
from (
    select min(seq) as seq from {in-state} in ('ready', 'held', 'waiting')
    group by state, settled_at, route, lane
) as head
straight_join postroom_outbox as entry force index (by_seq) on entry.seq = head.seq
group by entry.route;

-- name: inboxes
select consumer, min(handled_at), max(handled_at) from postroom_inbox force index (by_time)
group by consumer order by consumer;

-- name: last-before
select handled_at from postroom_inbox force index (by_time)
where consumer = :consumer and handled_at < :before order by handled_at desc limit 1;

-- name: divided-by
div;

-- name: by-state
postroom_outbox force index (by_state);

-- name: prune-rows
delete entry from postroom_outbox as entry force index (by_seq) where {archived};

-- name: key-column
`key`;

-- name: marked-among
select message_key from postroom_inbox force index (primary)
where consumer = :consumer and message_key in :keys;

-- name: lock-bucket
insert into postroom_rate_limit (consumer, reserved_until) values (:consumer, 0)
on duplicate key update reserved_until = reserved_until;

-- name: handled-by
select consumer, handled_at from postroom_inbox where message_key = :message_key;

-- name: reidentify
update postroom_outbox force index (by_seq)
set id = :id, type = :type, `key` = :key, version = :version, headers = :headers, lane = :lane,
    state = 'waiting', blocks = 1, due_at = {now}, {set-error}
where seq = :seq and id = :old_id and lane = :old_lane and state in ('ready', 'waiting', 'held');

-- name: reidentify-dead
update postroom_outbox force index (by_seq)
set id = :id, type = :type, `key` = :key, version = :version, headers = :headers, lane = :lane,
    blocks = :blocks
where seq = :seq and id = :old_id and lane = :old_lane and state = 'dead';

-- name: set-waiting
update postroom_outbox force index (by_seq) set {as-waiting} where seq in :seqs;

-- name: still-handed-over
{has-row} and state = 'waiting' and wait_reason = 'running'
    and cast(wait_detail as binary) = unhex(:worker);

-- name: add-positions
insert into postroom_position (seq, first_seq)
select seq, first_seq
from json_table(:pairs, '$[*]' columns (seq bigint path '$[0]', first_seq bigint path '$[1]')) as given;

-- name: delete-positions
delete moved from json_table(:seqs, '$[*]' columns (seq bigint path '$')) as given
straight_join postroom_position as moved force index (primary) on moved.seq = given.seq;

-- name: find-prune-claims
-- Waiting for a claim that is being renewed could deadlock with its transaction.
select expires_at, digest from postroom_unique force index (by_time)
where expires_at >= :after and expires_at <= {now}
order by expires_at limit :limit for update skip locked;

-- name: prune-claims
delete claim from json_table(:found, '$[*]' columns (digest char(64) path '$[1]')) as old
straight_join postroom_unique as claim force index (primary) on claim.digest = unhex(old.digest);

-- name: find-prune-debounces
select expires_at, digest from postroom_debounce force index (by_time)
where expires_at >= :after and expires_at <= {now}
order by expires_at limit :limit for update skip locked;

-- name: prune-debounces
delete claim from json_table(:found, '$[*]' columns (digest char(64) path '$[1]')) as old
straight_join postroom_debounce as claim force index (primary) on claim.digest = unhex(old.digest);

-- name: record-failure
insert into postroom_failure (failed_at, attempt, message_key, route, outcome, error)
values (:failed_at, :attempt, :message_key, :route, :outcome, :error);

-- name: delete-failures
delete failure from json_table(:found, '$[*]' columns (number bigint path '$[1]')) as old
straight_join postroom_failure as failure force index (primary) on failure.number = old.number;

-- name: find-trim-failures
select failed_at, number from postroom_failure force index (by_message)
where message_key = :message_key and route = :route order by number desc limit 1000 offset :kept;

-- name: trim-failures
{delete-failures};

-- name: find-prune-failures
select failed_at, number from postroom_failure
where failed_at >= :after and failed_at < :before order by failed_at limit :limit;

-- name: prune-failures
{delete-failures};

-- name: find-prune-sent
-- A locked row is found without its seq, so that it is kept but does not shorten the batch.
select old.settled_at, entry.seq
from (
    select settled_at, seq from postroom_outbox force index (by_state)
    where state = 'sent' and settled_at >= :after and settled_at < :before
    order by settled_at limit :limit
) as old
left join postroom_outbox as entry force index (by_seq)
    on entry.seq = old.seq and entry.state = 'sent'
order by old.settled_at
for update skip locked;

-- name: prune-sent
delete entry from json_table(:found, '$[*]' columns (seq bigint path '$[1]')) as old
straight_join postroom_outbox as entry force index (by_seq) on entry.seq = old.seq;

-- name: old-hashes
json_table(
    :found, '$[*]' columns (consumer varchar(510) path '$[1]', hash char(64) path '$[2]')
) as old;

-- name: find-prune-inbox
select handled_at, consumer, message_key from postroom_inbox force index (by_time)
where consumer = :consumer and handled_at >= :after and handled_at < :before
order by handled_at limit :limit;

-- name: prune-inbox
delete seen from {old-hashes} straight_join postroom_inbox as seen force index (primary)
    on seen.consumer = unhex(old.consumer) and seen.message_key = unhex(old.hash)
where seen.handled_at < :before;

-- name: find-prune-starts
select started_at, consumer, message_key from postroom_start force index (by_time)
where started_at >= :after and started_at < :before and {of-consumer}
order by started_at limit :limit;

-- name: prune-starts
delete begun from {old-hashes} straight_join postroom_start as begun force index (primary)
    on begun.consumer = unhex(old.consumer) and begun.message_key = unhex(old.hash)
where begun.started_at < :before;

-- name: last-version-change
select changed_at from postroom_version force index (by_time)
where gapless = 0 and changed_at < :before and consumer = :consumer
order by changed_at desc limit 1;

-- name: find-prune-versions
select changed_at, consumer, key_hash from postroom_version force index (by_time)
where gapless = 0 and changed_at >= :after and changed_at < :before and {of-consumer}
order by changed_at limit :limit;

-- name: prune-versions
delete known from {old-hashes} straight_join postroom_version as known force index (primary)
    on known.consumer = unhex(old.consumer) and known.key_hash = unhex(old.hash)
where known.gapless = 0 and known.changed_at < :before;

-- name: without-transactions
select table_name from information_schema.tables
where table_schema = database() and engine <> 'InnoDB' and table_name in (
    'postroom_outbox', 'postroom_inbox', 'postroom_lane', 'postroom_relay', 'postroom_version'
);

-- name: read-only-database
select 1 from information_schema.schemata_extensions
where schema_name = database() and locate('READ ONLY=1', options) > 0;

-- name: cluster-settings
show global variables where variable_name in ('wsrep_on', 'wsrep_provider');

-- name: catalog-tables
select t.table_name, t.engine, e.transactions
from information_schema.tables as t left join information_schema.engines as e on e.engine = t.engine
where t.table_schema = database() and t.table_type <> 'VIEW' and t.engine is not null
order by t.table_name;

-- name: catalog-columns
select column_name, column_type, extra from information_schema.columns
where table_schema = database() and table_name = :name;

-- name: catalog-indexes
select index_name, non_unique, column_name, sub_part from information_schema.statistics
where table_schema = database() and table_name = :name order by index_name, seq_in_index;

-- name: given-settled_at
coalesce(:settled_at, 0);

-- name: next-inbox-rows
-- The index of times ends with the primary key, so this order needs no sort.
handled_at, message_key, message_id from postroom_inbox force index (by_time)
where consumer = :consumer and handled_at >= :after
    and (handled_at > :after or message_key > :message_key)
order by handled_at, message_key;

-- name: add-inbox-rows
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select :consumer, unhex(given.hash), convert(unhex(given.id) using utf8mb4), given.moment
from json_table(:rows, '$[*]' columns (
    moment bigint path '$[0]', hash char(64) path '$[1]', id varchar(4000) path '$[2]'
)) as given
on duplicate key update nonce = postroom_inbox.nonce;

-- name: add-version-rows
insert into postroom_version (consumer, key_hash, `key`, version, gapless, changed_at)
select :consumer, unhex(given.hash), convert(unhex(given.name) using utf8mb4), given.number,
    given.is_gapless, given.moment
from json_table(:rows, '$[*]' columns (
    hash char(64) path '$[0]', name varchar(4000) path '$[1]', number bigint path '$[2]',
    is_gapless tinyint path '$[3]', moment bigint path '$[4]'
)) as given
on duplicate key update version = greatest(coalesce(version, given.number), given.number);

-- name: sessions-and-transactions
information_schema.processlist as process
left join information_schema.innodb_trx as trx on trx.trx_mysql_thread_id = process.id;

-- name: waits-for-lock
(coalesce(trx.trx_state, '') = 'LOCK WAIT' or coalesce(process.state, '') like 'Waiting for%lock');

-- name: transaction-age
-- InnoDB reports times in the system's time zone.
timestampdiff(second, trx.trx_started, convert_tz(utc_timestamp(), '+00:00', 'SYSTEM'));

-- name: transaction-count
-- Fails without PROCESS; the list of sessions would only leave out those of other users.
select count(*) from information_schema.innodb_trx;

-- name: waiting-sessions
select process.id from {sessions-and-transactions}
where process.db = database() and {waits-for-lock} and process.time between 2 and :seconds;

-- name: blocking-sessions
-- A session that waits itself is not the end of a chain of waits.
select process.id, concat(process.user, '@', process.host),
    coalesce({transaction-age}, process.time) as age
from {sessions-and-transactions}
where process.id in :sessions and not {waits-for-lock} order by age desc limit 3;

-- name: row-lock-waits-mariadb
select waiting.trx_mysql_thread_id, blocking.trx_mysql_thread_id
from information_schema.innodb_lock_waits
join information_schema.innodb_trx as waiting on waiting.trx_id = requesting_trx_id
join information_schema.innodb_trx as blocking on blocking.trx_id = blocking_trx_id;

-- name: row-lock-waits
select waiting.trx_mysql_thread_id, blocking.trx_mysql_thread_id
from performance_schema.data_lock_waits
join information_schema.innodb_trx as waiting on waiting.trx_id = requesting_engine_transaction_id
join information_schema.innodb_trx as blocking on blocking.trx_id = blocking_engine_transaction_id;

-- name: table-lock-holders
-- A lock that excludes writers blocks whoever waits, and every lock blocks a waiting exclusive one.
-- Without a prefix, the tables are those for which a session waits.
select distinct processlist_id
from performance_schema.metadata_locks as held
join performance_schema.threads on thread_id = held.owner_thread_id
left join performance_schema.metadata_locks as awaited on awaited.lock_status = 'PENDING'
    and awaited.object_schema = held.object_schema and awaited.object_name = held.object_name
where held.object_type = 'TABLE' and held.object_schema = database()
    and held.lock_status = 'GRANTED'
    and if(:prefix = '', awaited.lock_type is not null, locate(:prefix, held.object_name) = 1)
    and (awaited.lock_type in ('EXCLUSIVE', 'SHARED_NO_READ_WRITE') or held.lock_type in (
        'EXCLUSIVE', 'SHARED_NO_READ_WRITE', 'SHARED_NO_WRITE', 'SHARED_READ_ONLY'
    ));

-- name: program-name
select attr_value from performance_schema.session_connect_attrs
where processlist_id = :session and attr_name in ('program_name', '_client_name')
order by attr_name = 'program_name' desc limit 1;

-- name: entries-by-state
postroom_outbox as entry force index (by_state);
