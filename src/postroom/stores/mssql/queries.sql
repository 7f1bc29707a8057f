-- The queries of the SQL Server store, in addition to `stores/sql/queries.sql`. `{now}` is the
-- database's time unless one is given. Text is bound as UTF-8 bytes, and a list as JSON, with its
-- text and bytes in hex.
--
-- A statement that locks rows seeks each through a unique index. A scan would wait for every
-- uncommitted put that it meets.
--
-- From `insert` to `here`, statements run in the caller's transaction. Their hints make them
-- independent of its isolation level: `readcommitted` reads the latest committed rows without a
-- lock, and `readcommittedlock` first waits for a transaction that is writing the row.

-- name: database-time
-- Microseconds since 1970 fit into the bigint result.
datediff_big(microsecond, '19700101', sysutcdatetime());

-- name: now
coalesce(:now, {database-time});

-- name: blocks
blocks = 1;

-- name: clock
select {now};

-- name: database-options
select quotename(name), is_read_committed_snapshot_on, snapshot_isolation_state, compatibility_level
from sys.databases where name = db_name();

-- name: lock-schema
-- An application lock ends with its transaction, so nothing has to release it.
declare @status int;
exec @status = sys.sp_getapplock
    @Resource = N'postroom_migration', @LockMode = 'Exclusive', @LockTimeout = :milliseconds;
select @status;

-- name: columns
entry.seq, entry.id, entry.route, entry.lane, entry.state, entry.blocks, entry.attempts,
entry.version, entry.due_at, entry.deliver_at, entry.expires_at, entry.created_at,
entry.settled_at, entry.[key], entry.type, entry.topic, entry.content_type, entry.error,
entry.headers, entry.payload, entry.wait_reason, entry.wait_detail, entry.replayed;

-- name: skip-locked
-- READPAST needs READCOMMITTEDLOCK under row versioning. Never read ready rows with it, because a
-- skipped row would be overtaken.
-- ROWLOCK cannot be combined with READCOMMITTEDLOCK, so a migration turns page locks off.
updlock, readpast, readcommittedlock;

-- name: seek-seq
-- UPDLOCK lasts until the commit, but may lock only the index that is read, so rows and lanes are
-- locked through their primary key.
forceseek, index(postroom_outbox_pk);

-- name: seq-list
openjson(:seqs) with (seq bigint '$') as chosen;

-- name: chosen
{seq-list} join postroom_outbox as entry with ({seek-seq}) on entry.seq = chosen.seq;

-- name: chosen-to-change
-- FORCESEEK takes no parameters on the target of a change.
{seq-list} join postroom_outbox as entry with ({seek-seq}, rowlock) on entry.seq = chosen.seq;

-- name: paired
openjson(:pairs) with (seq bigint '$[0]', new_seq bigint '$[1]') as chosen
join postroom_outbox as entry with ({seek-seq}, rowlock) on entry.seq = chosen.seq;

-- name: numbers
(select number from openjson(:numbers) with (number int '$'));

-- name: in-state
postroom_outbox with (index(by_state)) where settled_at is null and state;

-- name: state-order
order by settled_at, route, lane, due_at, seq;

-- name: insert
-- One row at a time: the order in which the rows of one VALUES clause get their seqs is undefined.
declare @moment bigint = {now};
insert into postroom_outbox
    (id, route, lane, state, version, due_at, deliver_at, expires_at, created_at,
     [key], type, topic, content_type, headers, payload)
values
    (:id, :route, :lane, iif(:deliver_at > @moment, 'scheduled', 'ready'), :version,
     iif(:deliver_at > @moment, :deliver_at, null), :deliver_at, :expires_at, @moment,
     :key, :type, :topic, :content_type, :headers, :payload);

-- name: seek-id
forceseek, index(by_id);

-- name: one-row
id = :id and route = :route;

-- name: one-message
message_key = :message_key and consumer = :consumer;

-- name: one-key
key_hash = :key_hash and consumer = :consumer;

-- name: routes-of
select route, iif(state = 'scheduled', 1, 0) from postroom_outbox with ({seek-id}, readcommitted)
where id = :id;

-- name: lock-scheduled-routes
select route, expires_at, headers from postroom_outbox with ({seek-id}, updlock, rowlock)
where id = :id and state = 'scheduled';

-- name: lock-scheduled
{lock-scheduled-routes} and route = :route;

-- name: overdue
{lock-scheduled} and due_at <= {now};

-- name: cancel
delete entry from postroom_outbox as entry with ({seek-id}, rowlock) where {one-row};

-- name: move
update entry set due_at = :deliver_at, deliver_at = :deliver_at
from postroom_outbox as entry with ({seek-id}, rowlock) where {one-row};

-- name: stored-first
select top (1) 1 from postroom_outbox with (index(by_key), readcommitted)
where [key] = :key and route = :route and state in ('ready', 'held', 'waiting', 'dead')
    and (state = 'ready' or blocks = 1);

-- name: unless-duplicate
-- Starts an insert of a row that may exist. HOLDLOCK would lock the gap too, and block other
-- messages until the caller commits. Without it two copies can both pass NOT EXISTS; one then
-- violates the unique key, which must not end its transaction. The setting ends with the statement.
set xact_abort off;

-- name: renew-claim
update held set expires_at = {now} + :length
from postroom_unique as held with (forceseek, index(postroom_unique_pk), readcommittedlock)
where digest = :digest and expires_at <= {now};

-- name: claim
{unless-duplicate};
insert into postroom_unique (digest, expires_at)
select :digest, {now} + :length
where not exists (
    select 1 from postroom_unique with (forceseek, index(postroom_unique_pk), readcommittedlock)
    where digest = :digest
);

-- name: join-call
select 1 from postroom_outbox with ({seek-id}, updlock, rowlock)
where route = :route and id = (
    select message_id from postroom_debounce with (readcommitted)
    where digest = :digest and expires_at > {now}
        and (expires_at - :length <= :deliver_at or expires_at - :length <= {now})
) and state = 'scheduled' and (expires_at is null or expires_at > {now});

-- name: lock-debounce
update held set expires_at = expires_at
from postroom_debounce as held with (forceseek, index(postroom_debounce_pk), readcommittedlock)
where digest = :digest;

-- name: new-debounce
{unless-duplicate};
insert into postroom_debounce (digest, message_id, expires_at) values (:digest, 0x, 0);

-- name: assign-call
declare @moment bigint = {now};
update postroom_debounce
set message_id = :id, expires_at = iif(:deliver_at > @moment, :deliver_at, @moment) + :length
where digest = :digest;

-- name: schedule-call
update entry set state = 'scheduled', due_at = {now}
from postroom_outbox as entry with ({seek-id}, rowlock) where {one-row} and state = 'ready';

-- name: unclaim
update postroom_unique set expires_at = 0 where digest = :digest;

-- name: assign-claim
update postroom_unique set message_key = :message_key, assigned_until = expires_at
where digest = :digest;

-- name: free-claims
{unclaim} and message_key = :message_key and assigned_until = expires_at;

-- name: mark
{unless-duplicate};
insert into postroom_inbox (message_key, consumer, message_id, handled_at, nonce)
select :message_key, :consumer, :message_id, {now}, :nonce
where not exists ({seen-after-waiting});

-- name: unmark
delete from postroom_inbox where {one-message} and nonce = :nonce;

-- name: seen
select 1 from postroom_inbox with (readcommitted) where {one-message};

-- name: seen-after-waiting
select 1 from postroom_inbox with (forceseek, index(postroom_inbox_pk), readcommittedlock)
where {one-message};

-- name: keep
{unless-duplicate};
declare @moment bigint = {now}, @kept varchar(9) = cast(:state as varchar(9));
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, [key], type, topic, content_type, error, headers, payload,
     wait_reason, wait_detail)
select
    :id, :route, :lane, @kept, :blocks, :attempts, :version,
    iif(:expires_at < @moment + :delay, :expires_at, @moment + :delay),
    :deliver_at, :expires_at, @moment,
    iif(@kept = 'dead', @moment, null), :key, :type, :topic, :content_type, :error, :headers, :payload,
     :wait_reason, :wait_detail
where not exists (select 1 from postroom_outbox with ({seek-id}, readcommittedlock) where {one-row});

-- name: early
select id from postroom_outbox with (index(by_key), readcommitted)
where [key] = :key and route = :route and state = 'waiting' and blocks = 0
    and (:up_to is null or coalesce(version, 0) <= :up_to);

-- name: hurry
update entry set due_at = {now} from postroom_outbox as entry with ({seek-id}, rowlock)
where {one-row} and state = 'waiting' and blocks = 0;

-- name: new-start
{unless-duplicate};
insert into postroom_start
    (message_key, consumer, message_id, attempt, count, started_at, schema_version)
select :message_key, :consumer, :message_id, :attempt, 0, {now}, {schema-version}
where not exists (
    select 1 from postroom_start with (forceseek, index(postroom_start_pk), updlock, rowlock)
    where {one-message}
);

-- name: start
update postroom_start
set count = iif(attempt = :attempt, count + 1, 1), attempt = :attempt, started_at = {now}
where {one-message} and (attempt <> :attempt or count < :most);

-- name: seek-version
forceseek, index(postroom_version_pk);

-- name: new-version
{unless-duplicate};
insert into postroom_version (key_hash, consumer, [key], version, gapless, changed_at)
select :key_hash, :consumer, :key, null, 0, {now}
where not exists (
    select 1 from postroom_version with ({seek-version}, updlock, rowlock) where {one-key}
);

-- name: advance
update postroom_version set version = :version, gapless = 0, changed_at = {now}
where {one-key} and (version is null or version < :version);

-- name: advance-by-one
update postroom_version set version = :version, gapless = 1, changed_at = {now}
where {one-key}
    and :version = case when version is null then :first when version < :version then version + 1 end;

-- name: retain
update postroom_retention with (updlock, holdlock) set retention = :retention
where consumer = :consumer;
if @@rowcount = 0
    insert into postroom_retention (consumer, retention) values (:consumer, :retention);

-- name: has-epoch
select 1 from postroom_lane with (readcommitted)
where route = :route and number = :number and epoch = :epoch and owner is not null;

-- name: has-row
select 1 from postroom_outbox with (readcommitted, {seek-id}) where {one-row};

-- name: queued-after
select top (:limit) seq, id, state, headers from postroom_outbox with (index(by_key))
where [key] = :key and route = :route and state in ('ready', 'held', 'waiting', 'dead')
    and (state = 'ready' or blocks = 1) and seq > :seq
order by seq;

-- name: unblocked
{stored-first};

-- name: passed
select 1 from postroom_version with ({seek-version}, readcommittedlock)
where {one-key} and version >= :version;

-- name: database-name
convert(varchar(512), cast(db_name() as varbinary(256)), 2);

-- name: on-server
select 1 where ({server}) = cast(:server as varchar(512));

-- name: here
select 1 from postroom_schema with (readcommitted)
where version = 1 and applied_at = :created and {database-name} = cast(:database as varchar(512));

-- name: identity
select {database-name}, applied_at from postroom_schema where version = 1;

-- name: account
select quotename(user_name());

-- name: may
-- A table that does not exist yet will have the permissions of its schema.
select iif(
    has_perms_by_name(cast(:name as varchar(128)), 'OBJECT', cast(:privilege as varchar(16))) = 1
        or has_perms_by_name(schema_name(), 'SCHEMA', cast(:privilege as varchar(16))) = 1,
    1, 0
);

-- name: tables
select iif(object_id(N'postroom_schema', N'U') is null, 0, 1);

-- name: alembic
select iif(object_id(N'alembic_version', N'U') is null, 0, 1);

-- name: migrated
insert into postroom_schema (version, name, applied_at) values (:version, cast(:name as varchar(255)), {now});

-- name: lock-leases
-- Update locks exclude each other, and no reader.
select 1 from postroom_schema with (updlock, rowlock) where version = 1;

-- name: renew
update postroom_relay set seen_at = {now}, lease = :lease, suspected_at = null, routes = :routes
where name = :name;
if @@rowcount = 0
    insert into postroom_relay (name, seen_at, lease, routes, schema_version)
    values (:name, {now}, :lease, :routes, {schema-version});

-- name: one-lane
route = :route and number = :number;

-- name: lane-list
openjson(:numbers) with (number int '$') as chosen;

-- name: new-lane
insert into postroom_lane (route, number) select :route, chosen.number from {lane-list}
where not exists (
    select 1 from postroom_lane as lane where lane.route = :route and lane.number = chosen.number
);

-- name: seek-lane
forceseek(postroom_lane_pk (route, number));

-- name: find-pass-lane
-- Skips a lane that the previous owner's statement still locks; a later renewal takes it.
select lane.number from {lane-list}
join postroom_lane as lane with ({seek-lane}, {skip-locked})
    on lane.route = :route and lane.number = chosen.number;

-- name: pass-lane
update lane set owner = :owner, epoch = lane.epoch + 1
from openjson(:found) with (number int '$[0]') as chosen
join postroom_lane as lane with (forceseek, rowlock)
    on lane.route = :route and lane.number = chosen.number;

-- name: give-lane
update postroom_lane set owner = null, epoch = epoch + 1
where {one-lane} and epoch = :epoch and owner is not null;

-- name: find-leave-lanes
select route, number from postroom_lane where owner = :owner order by route, number;

-- name: leave-lanes
update lane set owner = null, epoch = lane.epoch + 1
from openjson(:found) with (route varchar(510) '$[0]', number int '$[1]') as ours
join postroom_lane as lane with (forceseek, rowlock)
    on lane.route = convert(varbinary(255), ours.route, 2) and lane.number = ours.number
where lane.owner = :owner;

-- name: lock-lanes
select lane.number from {lane-list}
join postroom_lane as lane with ({seek-lane}, updlock, rowlock)
    on lane.route = :route and lane.number = chosen.number;

-- name: fence
-- Without the lock, a stale owner could still write after the lane has changed owner.
select lane.number
from openjson(:lanes) with (number int '$[0]', epoch bigint '$[1]') as ours
join postroom_lane as lane with ({seek-lane}, updlock, rowlock)
    on lane.route = :route and lane.number = ours.number
where lane.epoch = ours.epoch and lane.owner is not null;

-- name: first-of-lane
and route = own.route and lane = own.number {state-order};

-- name: poll
-- The highest seq, and each lane's first ready row, which finds a put that committed late.
select own.route, own.number, head.seq
from postroom_lane as own
cross apply (select top (1) seq from {in-state} = 'ready' {first-of-lane}) as head
union all
select null, null, max(seq) from postroom_outbox having max(seq) is not null;

-- name: first-ready
select own.number, (select top (1) seq from {in-state} = 'ready' {first-of-lane})
from postroom_lane as own where own.route = :route and own.number in {numbers};

-- name: ready-seqs
select seq, lane, size from (
    select top (:limit) seq, lane, datalength(payload) as size
    from {in-state} = 'ready' and route = :route and lane = :lane and due_at is null and seq > :after
    {state-order}
) as part;

-- name: blockers-of-entry
postroom_outbox as blocker with (index(by_blocker))
where blocker.blocks = 1 and blocker.[key] = entry.[key] and blocker.route = entry.route;

-- name: ready-rows
select {columns},
    iif(exists (select 1 from {blockers-of-entry} and blocker.seq < entry.seq), 1, 0) as behind
from {chosen};

-- name: first-blocker
select :place, seq from (
    select top (1) seq from postroom_outbox with (index(by_blocker))
    where blocks = 1 and [key] = :key and route = :route order by seq
) as part;

-- name: still-ready
select entry.seq, entry.id, entry.route, entry.lane,
    (select top (1) blocker.[key] from {blockers-of-entry})
from {chosen} where entry.state = 'ready';

-- name: delete
delete entry from {chosen-to-change};

-- name: sent
update entry set state = 'sent', settled_at = {now}, {no-error}, replayed = null from {chosen-to-change};

-- name: retry
declare @due bigint = {now} + :delay;
update postroom_outbox
set state = 'waiting', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    due_at = iif(expires_at < @due, expires_at, @due)
where seq = :seq;

-- name: dead
update postroom_outbox
set state = 'dead', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    settled_at = {now}
where seq = :seq;

-- name: hold
update entry set state = 'held', blocks = 1 from {chosen-to-change} where entry.[key] is not null;

-- name: made-ready
state = 'ready', blocks = 0, due_at = null;

-- name: ready
update entry set {made-ready} from {chosen-to-change};

-- name: place
update entry set seq = chosen.new_seq, state = 'waiting', blocks = 1, due_at = {now}
from {paired};

-- name: renumber
update entry set seq = chosen.new_seq, {made-ready} from {paired};

-- name: blockers
select top (:limit) seq, state from postroom_outbox with (index(by_blocker))
where blocks = 1 and [key] = :key and route = :route order by seq;

-- name: follows-ready
select top (1) 1 from postroom_outbox with (index(by_key))
where [key] = :key and route = :route and state = 'ready' and seq < :before;

-- name: look
select {now},
    (select top (1) 1 from {in-state} in ('scheduled', 'waiting')),
    (select top (1) 1 from {in-state} = 'held'),
    (select top (1) 1 from postroom_outbox with (index(by_state)) where state = 'dead');

-- name: look-by-route
select own.route,
    (select top (1) 1 from {in-state} = 'scheduled' and route = own.route),
    (select top (1) 1 from {in-state} = 'waiting' and route = own.route),
    (select top (1) 1 from {in-state} = 'held' and route = own.route)
from postroom_lane as own where own.number = 0;

-- name: first-due
select own.number,
    (select top (1) due_at from {in-state} = 'waiting' {first-of-lane}),
    (select top (1) due_at from {in-state} = 'scheduled' {first-of-lane})
from postroom_lane as own where own.route = :route and own.number in {numbers};

-- name: due-rows
select due_at, seq, lane from (
    select top (:limit) due_at, seq, lane
    from {in-state} = cast(:state as varchar(9)) and route = :route and lane = :lane
        and due_at <= {now}
    {state-order}
) as part;

-- name: lock-due
select entry.due_at, entry.seq
from {seq-list} join postroom_outbox as entry with ({seek-seq}, {skip-locked})
    on entry.seq = chosen.seq
where entry.state = cast(:state as varchar(9)) and entry.due_at <= {now};

-- name: dead-of-route
postroom_outbox with (index(by_state)) where state = 'dead' and route = :route;

-- name: expired-parked
select top (:limit) seq, lane, [key] from {dead-of-route}
    and blocks = 1 and expires_at <= {now} and lane in {numbers};

-- name: unblock
update postroom_outbox set blocks = 0 where seq = :seq and state = 'dead' and blocks = 1;

-- name: blocked-keys
select head.[key], head.route, entry.lane, entry.state
from (
    select top (:limit) [key], route, min(seq) as seq from postroom_outbox with (index(by_blocker))
    where blocks = 1 and [key] >= :after group by [key], route order by [key], route
) as head
join postroom_outbox as entry on entry.seq = head.seq
order by head.[key];

-- name: dead-page
select top (:limit) seq, lane, [key], id from {dead-of-route}
    and (blocks = 0 or expires_at is null) and seq > :after
order by seq;

-- name: delete-dead
delete from postroom_outbox where seq = :seq and state = 'dead';

-- name: new-seqs
select next value for postroom_seq from openjson(:numbers) with (number int '$');

-- name: lock-rows
select entry.state
from {seq-list} join postroom_outbox as entry with ({seek-seq}, updlock, rowlock)
    on entry.seq = chosen.seq;

-- name: lock-stored
select entry.route, entry.id, entry.state, entry.[key], entry.version
from {seq-list} join postroom_outbox as entry with ({seek-seq}, updlock, rowlock)
    on entry.seq = chosen.seq
where substring(entry.route, 1, 6) = cast('inbox:' as varbinary(6));

-- name: lock-version
select version, gapless from postroom_version with ({seek-version}, updlock, rowlock)
where {one-key} and version is not null;

-- name: set-version
update postroom_version set version = :version where {one-key};

-- name: delete-start
delete from postroom_start where {one-message};

-- name: delete-mark
delete from postroom_inbox where {one-message};

-- name: mark-replayed
update entry set replayed = 1 from {chosen-to-change}
where substring(entry.route, 1, 6) <> cast('inbox:' as varbinary(6));

-- name: replayed
{made-ready}, attempts = 0, settled_at = null, {no-error};

-- name: replay-in-place
update entry set {replayed} from {chosen-to-change};

-- name: replay-at-end
update entry set seq = chosen.new_seq, {replayed} from {paired};

-- name: mark-discarded
insert into postroom_inbox (message_key, consumer, message_id, handled_at)
select :message_key, :consumer, :message_id, {now} where not exists ({seen-after-waiting});

-- name: record
insert into postroom_audit (at, actor, action, detail, count, schema_version) output inserted.number
values ({now}, :actor, :action, :detail, :count, {schema-version});

-- name: records
select top (:limit) at, actor, action, detail, count from postroom_audit order by number desc;

-- name: find
select top (:limit) {columns}, 0 as behind from postroom_outbox as entry;

-- name: match
select top (:limit) entry.seq, entry.state, entry.blocks, entry.route, entry.lane
from postroom_outbox as entry;

-- name: page
order by entry.seq;

-- name: newest
and entry.seq < :before_seq order by entry.seq desc;

-- name: newest-sorted
-- `+ 0` rules out the primary key, which would lead through all sent rows.
and entry.seq + 0 < :before_seq order by entry.seq + 0 desc;

-- name: last-sent-before
select top (1) seq from {by-state} where state = 'sent' and settled_at < :since
order by settled_at desc;

-- name: seq-at
select top (1) seq from {by-state}
where state = 'sent' and settled_at >= :since and created_at >= :since order by settled_at;

-- name: count-sent-since
select count(*) from (
    select top (:limit) 1 as one from {by-state} where state = 'sent' and settled_at >= :since
) as sent;

-- name: where-states
entry.state in (
    select cast(convert(varbinary(9), hex, 2) as varchar(9))
    from openjson(:states) with (hex varchar(18) '$')
);

-- name: where-seqs
entry.seq in (select chosen.seq from {seq-list});

-- name: where-ids
-- One byte more than the column, so that a longer id does not match its beginning.
entry.id in (select convert(varbinary(256), hex, 2) from openjson(:ids) with (hex varchar(512) '$'));

-- name: where-key
entry.[key] = :key;

-- name: where-held
entry.state = 'held';

-- name: where-route_filter
entry.route = :route_filter;

-- name: where-state_filter
entry.state + '' = cast(:state_filter as varchar(9));

-- name: where-header_text
-- CHARINDEX takes text, and only hex survives every code page.
charindex(
    convert(varchar(8000), :header_text, 2),
    convert(varchar(max), entry.headers, 2) collate Latin1_General_BIN2
) > 0;

-- name: unsent-routes
select route from {by-state}
where state in ('ready', 'scheduled', 'waiting', 'held', 'dead') group by route;

-- name: count-rows
select route, state, count(*), iif(state in ('scheduled', 'dead'), null, min(created_at))
from postroom_outbox with (index(by_state))
where state in ('ready', 'scheduled', 'waiting', 'held', 'dead') group by state, route;

-- name: count-blocked
select route, count(distinct [key]) from postroom_outbox with (index(by_blocker))
where blocks = 1 and [key] is not null and state in ('waiting', 'dead') group by route;

-- name: due-since
-- Only the first row of each lane is read: rows are numbered in the order in which they became due.
select entry.route, min(iif(entry.deliver_at > entry.created_at, entry.deliver_at, entry.created_at))
from (
    select min(seq) as seq from {in-state} in ('ready', 'held', 'waiting')
    group by state, route, lane
) as head
join postroom_outbox as entry on entry.seq = head.seq
group by entry.route
union all
select route, min(iif(due_at > created_at, due_at, created_at))
from {in-state} = 'scheduled' and due_at < {now} group by route;

-- name: inboxes
-- A loop skips from name to name in the index; a recursive query may use neither TOP nor MIN.
declare @named table (consumer varbinary(255) not null);
declare @next varbinary(255) = (select top (1) consumer from postroom_inbox order by consumer);
while @next is not null begin
    insert into @named (consumer) values (@next);
    set @next = (select top (1) consumer from postroom_inbox where consumer > @next order by consumer);
end;
select
    named.consumer,
    (select min(handled_at) from postroom_inbox as one where one.consumer = named.consumer),
    (select max(handled_at) from postroom_inbox as one where one.consumer = named.consumer)
from @named as named
where exists (select 1 from postroom_inbox as one where one.consumer = named.consumer)
order by named.consumer;

-- name: last-before
select top (1) handled_at from postroom_inbox with (index(by_time))
where consumer = :consumer and handled_at < :before order by handled_at desc;

-- name: by-state
postroom_outbox with (index(by_state));

-- name: start-of-error
-- Bytes: a character has up to four.
coalesce(substring(error, 1, 4400), 0x);

-- name: due-places
select top (:limit) entry.seq, entry.route, entry.created_at, entry.due_at
from postroom_outbox as entry;

-- name: types
select top (:limit) entry.type from postroom_outbox as entry;

-- name: unordered
order by (select null);

-- name: dead-places
select top (:limit) entry.seq, entry.route, entry.created_at, 0 from postroom_outbox as entry;

-- name: first-waiting
and entry.[key] is not null order by entry.seq + 0;

-- name: first-scheduled
order by entry.due_at, entry.seq;

-- name: note
cast('note' as varbinary(16));

-- name: prune-rows
delete entry from postroom_outbox as entry with (rowlock) where {archived};

-- name: key-column
[key];

-- name: like-pattern
like cast(:pattern as varchar(8000)) collate Latin1_General_BIN2;

-- name: failures-like
select top (:limit) number, error from postroom_failure
where number > :number and cast(error as varchar(max)) {like-pattern} order by number;

-- name: errors-like
select top (:limit) seq, [key], error from postroom_outbox
where seq > :number and state <> 'sent' and cast(error as varchar(max)) {like-pattern} order by seq;

-- name: id-like
cast(message_id as varchar(max)) {like-pattern};

-- name: marked-among
select message_key from postroom_inbox where consumer = :consumer and message_key in (
    select convert(binary(32), hex, 2) from openjson(:keys) with (hex varchar(64) '$')
);

-- name: sent-rows
select top (:limit) entry.seq, entry.id, entry.route, entry.[key], entry.type, entry.topic,
    entry.created_at, entry.deliver_at, entry.expires_at, coalesce(entry.settled_at, 0)
from postroom_outbox as entry where entry.seq >= :first_seq and entry.state = 'sent'
order by entry.seq;

-- name: records-after
select top (:limit) number, at, actor, action, detail, count from postroom_audit
where number > :number order by number;

-- name: lock-bucket
insert into postroom_rate_limit (consumer, reserved_until) select :consumer, 0
where not exists (
    select 1 from postroom_rate_limit with (updlock, holdlock) where consumer = :consumer
);

-- name: handled-by
select consumer, handled_at from postroom_inbox where message_key = :message_key;

-- name: ordered-rows
select top (:limit) {ordered-columns} from postroom_outbox as entry;

-- name: server
select cast(serverproperty('ServerName') as varchar(512));

-- name: was-server
-- The property follows the host's name, and the variable keeps the name of the installation.
select iif(cast(@@servername as varchar(512)) = cast(:server as varchar(512)), 1, 0);

-- name: read-only-database
select 1 where cast(databasepropertyex(db_name(), N'Updateability') as varchar(16)) = 'READ_ONLY';

-- name: reidentify
update entry
set id = :id, type = :type, [key] = :key, version = :version, headers = :headers, lane = :lane,
    state = 'waiting', blocks = 1, due_at = {now}, {set-error}
from postroom_outbox as entry with ({seek-seq}, rowlock)
where seq = :seq and id = :old_id and lane = :old_lane and state in ('ready', 'waiting', 'held');

-- name: reidentify-dead
update entry
set id = :id, type = :type, [key] = :key, version = :version, headers = :headers, lane = :lane,
    blocks = :blocks
from postroom_outbox as entry with ({seek-seq}, rowlock)
where seq = :seq and id = :old_id and lane = :old_lane and state = 'dead';

-- name: set-waiting
update entry set {as-waiting} from {chosen-to-change};

-- name: still-handed-over
{has-row} and state = 'waiting' and wait_reason = cast('running' as varbinary(16))
    and wait_detail = :worker;

-- name: add-positions
insert into postroom_position (seq, first_seq)
select seq, first_seq from openjson(:pairs) with (seq bigint '$[0]', first_seq bigint '$[1]') as given;

-- name: delete-positions
delete entry from postroom_position as entry where {where-seqs};

-- name: find-prune-claims
-- Waiting for a claim that is being renewed could deadlock with its transaction.
select top (:limit) expires_at, digest from postroom_unique with (index(by_time), {skip-locked})
where expires_at >= :after and expires_at <= {now} order by expires_at;

-- name: prune-claims
-- The search has locked only the entries of its index.
delete held from openjson(:found) with (digest varchar(64) '$[1]') as old
join postroom_unique as held with (forceseek, index(postroom_unique_pk), {skip-locked})
    on held.digest = convert(binary(32), old.digest, 2)
where held.expires_at <= {now};

-- name: find-prune-debounces
select top (:limit) expires_at, digest from postroom_debounce with (index(by_time), {skip-locked})
where expires_at >= :after and expires_at <= {now} order by expires_at;

-- name: prune-debounces
delete held from openjson(:found) with (digest varchar(64) '$[1]') as old
join postroom_debounce as held with (forceseek, index(postroom_debounce_pk), {skip-locked})
    on held.digest = convert(binary(32), old.digest, 2)
where held.expires_at <= {now};

-- name: record-failure
insert into postroom_failure (failed_at, attempt, message_key, route, outcome, error)
values (:failed_at, :attempt, :message_key, :route, :outcome, :error);

-- name: delete-failures
delete failure from openjson(:found) with (number bigint '$[1]') as old
join postroom_failure as failure with (forceseek, index(postroom_failure_pk), rowlock)
    on failure.number = old.number;

-- name: find-trim-failures
select failed_at, number from postroom_failure where message_key = :message_key and route = :route
order by number desc offset :kept rows;

-- name: trim-failures
{delete-failures};

-- name: find-prune-failures
select top (:limit) failed_at, number from postroom_failure
where failed_at >= :after and failed_at < :before order by failed_at;

-- name: prune-failures
{delete-failures};

-- name: find-prune-sent
select top (:limit) settled_at, seq from postroom_outbox with (index(by_state))
where state = 'sent' and settled_at >= :after and settled_at < :before order by settled_at;

-- name: prune-sent
delete entry from openjson(:found) with (seq bigint '$[1]') as old
join postroom_outbox as entry with ({seek-seq}, {skip-locked}) on entry.seq = old.seq
where entry.state = 'sent';

-- name: old-hashes
(
    select convert(varbinary(255), consumer, 2) as consumer, convert(binary(32), digest, 2) as digest
    from openjson(:found) with (consumer varchar(510) '$[1]', digest varchar(64) '$[2]')
) as old;

-- name: find-prune-inbox
select top (:limit) handled_at, consumer, message_key from postroom_inbox with (index(by_time))
where consumer = :consumer and handled_at >= :after and handled_at < :before order by handled_at;

-- name: prune-inbox
delete seen from {old-hashes}
join postroom_inbox as seen with (forceseek, index(postroom_inbox_pk), rowlock)
    on seen.message_key = old.digest and seen.consumer = old.consumer
where seen.handled_at < :before;

-- name: find-prune-starts
select top (:limit) started_at, consumer, message_key from postroom_start with (index(by_time))
where started_at >= :after and started_at < :before and {of-consumer}
order by started_at;

-- name: prune-starts
delete begun from {old-hashes}
join postroom_start as begun with (forceseek, index(postroom_start_pk), rowlock)
    on begun.message_key = old.digest and begun.consumer = old.consumer
where begun.started_at < :before;

-- name: last-version-change
select top (1) changed_at from postroom_version with (index(by_time))
where gapless = 0 and changed_at < :before and consumer = :consumer order by changed_at desc;

-- name: find-prune-versions
select top (:limit) changed_at, consumer, key_hash from postroom_version with (index(by_time))
where gapless = 0 and changed_at >= :after and changed_at < :before and {of-consumer}
order by changed_at;

-- name: prune-versions
delete known from {old-hashes}
join postroom_version as known with ({seek-version}, rowlock)
    on known.key_hash = old.digest and known.consumer = old.consumer
where known.gapless = 0 and known.changed_at < :before;

-- name: exclude-writers-outbox
select max(seq) from postroom_outbox with (tablockx, holdlock);

-- name: exclude-writers-audit
select max(number) from postroom_audit with (tablockx, holdlock);

-- name: exclude-writers-failure
select max(number) from postroom_failure with (tablockx, holdlock);

-- name: sequence-position
select cast(current_value as bigint) from sys.sequences where object_id = object_id('postroom_seq');

-- name: identity-position
select cast(ident_current(cast(:name as varchar(128))) as bigint);

-- name: next-seqs
{new-seqs};

-- name: move-row
update postroom_outbox set seq = :new_seq where seq = :seq;

-- name: rows-to-renumber
select entry.seq from postroom_outbox as entry
where (entry.state in ('ready', 'waiting') or entry.blocks = 1) and (
    entry.seq <= :position or exists (
        select 1 from postroom_outbox as low
        where low.seq <= :position and low.route = entry.route and low.[key] = entry.[key]
            and (low.state in ('ready', 'waiting') or low.blocks = 1)
    )
)
order by
    case when entry.deliver_at > entry.created_at then entry.deliver_at else entry.created_at end,
    entry.seq;

-- name: catalog-columns
select name, type_name(user_type_id), max_length from sys.columns
where object_id = object_id(cast(:name as varchar(128)), N'U');

-- name: catalog-indexes
select name, is_unique from sys.indexes
where object_id = object_id(cast(:name as varchar(128)), N'U') and is_disabled = 0;

-- name: inbox-page
select top (:limit) {next-inbox-rows};

-- name: version-page
select top (:limit) {next-versions};

-- name: copy-row
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, [key], type, topic, content_type, error, headers, payload,
     wait_reason, wait_detail)
values
    (:id, :route, :lane, cast(:state as varchar(9)), :blocks, :attempts, :version, :due_at,
     :deliver_at, :expires_at, :created_at, :settled_at, :key, :type, :topic, :content_type, :error,
     :headers, :payload,
     :wait_reason, :wait_detail);

-- name: given-ids
(
    select convert(binary(32), digest, 2) as digest, convert(varbinary(2000), id, 2) as id, moment
    from openjson(:rows) with (moment bigint '$[0]', digest varchar(64) '$[1]', id varchar(4000) '$[2]')
) as given;

-- name: add-inbox-rows
insert into postroom_inbox (message_key, consumer, message_id, handled_at)
select given.digest, :consumer, given.id, given.moment from {given-ids}
where not exists (
    select 1 from postroom_inbox as seen
    where seen.message_key = given.digest and seen.consumer = :consumer
);

-- name: given-versions
(
    select convert(binary(32), digest, 2) as digest, convert(varbinary(2000), name, 2) as name,
        number, is_gapless, moment
    from openjson(:rows) with (
        digest varchar(64) '$[0]', name varchar(4000) '$[1]', number bigint '$[2]',
        is_gapless tinyint '$[3]', moment bigint '$[4]'
    )
) as given;

-- name: add-version-rows
update known set version = given.number from {given-versions}
join postroom_version as known on known.key_hash = given.digest and known.consumer = :consumer
where known.version is null or known.version < given.number;
insert into postroom_version (key_hash, consumer, [key], version, gapless, changed_at)
select given.digest, :consumer, given.name, given.number, given.is_gapless, given.moment
from {given-versions}
where not exists (
    select 1 from postroom_version as known
    where known.key_hash = given.digest and known.consumer = :consumer
);

-- name: sent-during
select top (:limit) {next-sent};

-- name: lost-rows
select top (:limit) {next-lost};
