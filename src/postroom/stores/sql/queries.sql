-- Queries in standard SQL. A dialect's own `queries.sql` overrides those that it cannot run.
-- `{name}` includes another query. Each dialect defines `{now}` and `{blocks}`.
-- `entry_of`, `record_of` and `Match` rely on the order of the columns.

-- name: columns
entry.seq, entry.id, entry.route, entry.lane, entry.state, entry.blocks, entry.attempts,
entry.version, entry.due_at, entry.deliver_at, entry.expires_at, entry.created_at,
entry.settled_at, entry.key, entry.type, entry.topic, entry.content_type, entry.error,
entry.headers, entry.payload, entry.wait_reason, entry.wait_detail, entry.replayed;

-- name: find
select {columns}, false as behind from postroom_outbox as entry;

-- name: started
select 1 from postroom_start where consumer = :consumer and message_key = :message_key;

-- name: match
select entry.seq, entry.state, entry.blocks, entry.route, entry.lane from postroom_outbox as entry;

-- name: page
order by entry.seq limit :limit;

-- name: newest
and entry.seq < :before_seq order by entry.seq desc limit :limit;

-- name: newest-sorted
-- `+ 0` rules out the primary key, which would lead through all sent rows.
and entry.seq + 0 < :before_seq order by entry.seq + 0 desc limit :limit;

-- name: newest-dead
-- A dialect whose index of dead rows is ordered by seq need not sort.
{newest-sorted};

-- name: last-seq-before
select max(seq) from postroom_outbox {index-seq} where seq < :before_seq;

-- name: count-sent-since
select count(*) from (
    select 1 as one from {by-state} where state = 'sent' and settled_at >= :since
    order by settled_at limit :limit
) as sent;

-- name: seq-at
select seq from {by-state} where state = 'sent' and settled_at >= :since and created_at >= :since
order by settled_at limit 1;

-- name: last-sent-before
select seq from {by-state} where state = 'sent' and settled_at < :since
order by settled_at desc limit 1;

-- name: seq-before
select coalesce(({last-sent-before}), (select min(seq) - 1 from postroom_outbox {index-seq}), 0);

-- name: key-range
-- The highest range up to :top that has rows in the index of sent keys.
select seq / 4096 from postroom_outbox
where state = 'sent' and key is not null and seq / 4096 <= :top
order by seq / 4096 desc limit 1;

-- name: where-route_filter
-- `|| ''` matches no index: with wrong statistics, the planner may choose one that has all rows.
entry.route || '' = :route_filter;

-- name: where-state_filter
entry.state || '' = :state_filter;

-- name: where-sent_from
entry.settled_at >= :sent_from;

-- name: where-after_seq
entry.seq > :after_seq;

-- name: where-seq_filter
entry.seq + 0 > :seq_filter;

-- name: where-id_from
entry.id >= :id_from;

-- name: where-id_before
entry.id < :id_before;

-- name: where-route
entry.route = :route;

-- name: where-key
entry.key = :key;

-- name: where-type
entry.type = :type;

-- name: where-topic
entry.topic = :topic;

-- name: where-created_from
entry.created_at >= :created_from;

-- name: where-created_before
entry.created_at < :created_before;

-- name: where-settled_from
entry.settled_at >= :settled_from;

-- name: where-settled_before
entry.settled_at < :settled_before;

-- name: where-due_before
entry.due_at < :due_before;

-- name: where-scheduled
entry.state = 'scheduled' and entry.due_at is not null;

-- name: where-ready
entry.state = 'ready';

-- name: where-waiting
entry.state = 'waiting' and entry.due_at is not null;

-- name: where-held
entry.state = 'held' and entry.{blocks} and entry.key is not null;

-- name: where-sent
entry.state = 'sent';

-- name: where-dead
entry.state = 'dead';

-- name: where-blocking
entry.{blocks};

-- name: versions
select version from postroom_schema;

-- name: migrated
insert into postroom_schema (version, name, applied_at) values (:version, :name, {now});

-- name: relays
select name, seen_at, lease, suspected_at, routes, {now} from postroom_relay order by name;

-- name: suspect
update postroom_relay set suspected_at = {now} where name = :name;

-- name: delete-relay
delete from postroom_relay where name = :name;

-- name: lanes
select route, number, epoch, owner from postroom_lane order by route, number;

-- name: recorded-server
select server from postroom_server where consumer = :consumer;

-- name: add-server
insert into postroom_server (consumer, server, since) values (:consumer, :server, {now});

-- name: change-server
update postroom_server set server = :server, previous = :previous, since = {now}
where consumer = :consumer;

-- name: was-server
-- Whether this server had that identity before a restart. A dialect in which it can change
-- overrides this.
select 0;

-- name: rename-server
update postroom_server
set previous = case when previous = server then :server else previous end, server = :server
where consumer = :consumer;

-- name: server-records
select consumer, server, previous, since from postroom_server;

-- name: schedules
select name, consumer, expression, timezone, created_at, covered_until, last_tick, next_tick,
    revision
from postroom_schedule;

-- name: has-schedule
select revision from postroom_schedule where consumer = :consumer and name = :name;

-- name: add-schedule
insert into postroom_schedule
    (name, consumer, expression, timezone, created_at, covered_until, last_tick, next_tick,
     revision)
values
    (:name, :consumer, :expression, :timezone, :created_at, :covered_until, :last_tick, :next_tick,
     :revision);

-- name: change-schedule
update postroom_schedule
set expression = :expression, timezone = :timezone, covered_until = :covered_until,
    last_tick = :last_tick, next_tick = :next_tick, revision = :revision
where consumer = :consumer and name = :name and created_at = :created_at and revision = :previous;

-- name: store-time
select {now};

-- name: workers
select report, seen_at from postroom_worker;

-- name: add-worker
insert into postroom_worker (name, seen_at, heartbeats, report) values (:name, {now}, 1, :report);

-- name: change-worker
-- The counter makes the row differ, or MySQL might not count it as changed.
update postroom_worker set seen_at = {now}, heartbeats = heartbeats + 1, report = :report
where name = :name;

-- name: delete-worker
delete from postroom_worker where name = :name;

-- name: cancels
select fingerprint, actor from postroom_cancel where worker = :worker;

-- name: add-cancel
insert into postroom_cancel (worker, fingerprint, actor) values (:worker, :fingerprint, :actor);

-- name: delete-cancel
delete from postroom_cancel where worker = :worker and fingerprint = :fingerprint;

-- name: delete-cancels
delete from postroom_cancel where worker = :worker;

-- name: row-owners
select entry.seq, entry.id, entry.state, entry.wait_reason, entry.wait_detail, lane.epoch,
    {now}
from postroom_outbox as entry
join postroom_lane as lane on lane.route = entry.route and lane.number = entry.lane
where {where-seqs};

-- name: set-error
error = :error, wait_reason = :wait_reason, wait_detail = :wait_detail;

-- name: no-error
error = null, wait_reason = null, wait_detail = null;

-- name: as-waiting
state = 'waiting', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    due_at = :due_at;

-- name: reidentify
update postroom_outbox
set id = :id, type = :type, key = :key, version = :version, headers = :headers, lane = :lane,
    state = 'waiting', blocks = true, due_at = {now}, {set-error}
where seq = :seq and id = :old_id and lane = :old_lane and state in ('ready', 'waiting', 'held');

-- name: reidentify-dead
update postroom_outbox
set id = :id, type = :type, key = :key, version = :version, headers = :headers, lane = :lane,
    blocks = :blocks
where seq = :seq and id = :old_id and lane = :old_lane and state = 'dead';

-- name: set-waiting
update postroom_outbox as entry set {as-waiting} where {where-seqs};

-- name: make-due
update postroom_outbox set due_at = {now}
where seq = :seq and state in ('scheduled', 'waiting') and due_at > {now};

-- name: unschedule
update postroom_outbox set state = 'waiting' where seq = :seq and state = 'scheduled';

-- name: set-dead
update postroom_outbox
set state = 'dead', blocks = :blocks, attempts = attempts + :attempts, {set-error},
    due_at = null, settled_at = {now}
where seq = :seq;

-- name: set-sent
update postroom_outbox
set state = 'sent', blocks = {not-blocking}, {no-error}, due_at = null, settled_at = {now}
where seq = :seq;

-- name: not-blocking
0;

-- name: delete-row
delete from postroom_outbox where seq = :seq;

-- name: pause
insert into postroom_pause (route, since, cause, actor, reason)
values (:route, {now}, :cause, :actor, :reason);

-- name: resume
delete from postroom_pause where route = :route;

-- name: count-rows
select route, 'ready', count(*), min(created_at)
from postroom_outbox where state = 'ready' group by route
union all
select route, 'held', count(*), min(created_at)
from postroom_outbox where {blocks} and key is not null and state = 'held' group by route
union all
select route, state, count(*), case state when 'waiting' then min(created_at) end
from postroom_outbox where due_at is not null group by route, state
union all
select route, 'dead', count(*), null
from postroom_outbox where state = 'dead' group by route;

-- name: unsent-routes
-- No held rows and only the newest dead ones, because PostgreSQL's indexes lack their route.
select distinct route from postroom_outbox where state = 'ready'
union all
select distinct route from postroom_outbox where due_at is not null
union all
select distinct route from (
    select route from postroom_outbox where state = 'dead' order by seq desc limit 1000
) as dead;

-- name: count-sent
select route, count(*) from postroom_outbox where state = 'sent' group by route;

-- name: count-blocked
select route, count(distinct key) from postroom_outbox
where {blocks} and key is not null and state in ('waiting', 'dead') group by route;

-- name: due-since
-- Only the first row of each lane is read: rows are numbered in the order in which they became due.
select route, min(case when deliver_at > created_at then deliver_at else created_at end)
from postroom_outbox where seq in (
    select min(seq) from postroom_outbox where state = 'ready' group by route, lane
    union all
    select min(seq) from postroom_outbox
    where {blocks} and key is not null and state = 'held' group by route
    union all
    select min(seq) from postroom_outbox
    where due_at is not null and state = 'waiting' group by route, lane
) group by route
union all
select route, min(case when due_at > created_at then due_at else created_at end)
from postroom_outbox where due_at < {now} and state = 'scheduled' group by route;

-- name: dead-since
select route, min(settled_at) from postroom_outbox where state = 'dead' group by route;

-- name: last-handled
select max(handled_at) from postroom_inbox where consumer = :consumer;

-- name: count-inbox
select consumer, count(*) from postroom_inbox group by consumer;

-- name: count-lanes
select owner, count(*) from postroom_lane where owner is not null group by owner;

-- name: count-sent-before
select count(*) from postroom_outbox where state = 'sent' and settled_at < :before;

-- name: inboxes
with recursive named (consumer) as (
    select min(consumer) from postroom_inbox
    union all
    select (select min(consumer) from postroom_inbox where consumer > named.consumer)
    from named where named.consumer is not null
)
select
    consumer,
    (select min(handled_at) from postroom_inbox as one where one.consumer = named.consumer),
    (select max(handled_at) from postroom_inbox as one where one.consumer = named.consumer)
from named where consumer is not null order by consumer;

-- name: old-before
-- Steps back from the newest row before :until, each time to the next that is at least :step older.
with recursive back (moment, steps) as (
    select
        (
            select max(handled_at) from postroom_inbox
            where consumer = :consumer and handled_at < :until
        ),
        cast(:steps as integer)
    union all
    select
        (
            select max(handled_at) from postroom_inbox
            where consumer = :consumer and handled_at < back.moment - :step
        ),
        back.steps - 1
    from back where back.steps > 0 and back.moment is not null
)
select moment from back where steps = 0;

-- name: count-inbox-before
select count(*) from postroom_inbox where consumer = :consumer and handled_at < :before;

-- name: consumers-with-state
select consumer from postroom_version where {not-gapless} and changed_at < :before
union
select consumer from postroom_start where started_at < :before;

-- name: last-version-change
-- `|| ''` rules out the primary key, which would sort all of the consumer's versions.
select changed_at from postroom_version
where {not-gapless} and changed_at < :before and consumer || '' = :consumer
order by changed_at desc limit 1;

-- name: not-gapless
gapless = 0;

-- name: retention
select retention from postroom_retention where consumer = :consumer;

-- name: first-seq
select min(seq) from postroom_outbox {index-seq};

-- name: first-sent-since
select min(seq + 0) from {by-state} where state = 'sent' and settled_at >= :since;

-- name: archived
{where-seqs} and case when entry.state = 'sent' then entry.settled_at end < :before;

-- name: prune-rows
delete from postroom_outbox as entry where {archived};

-- name: key-column
key;

-- name: restore
insert into postroom_outbox
    (id, route, lane, state, version, deliver_at, expires_at, created_at, {key-column}, type, topic,
     content_type, replayed, headers, payload)
values
    (:id, :route, :lane, 'ready', :version, :deliver_at, :expires_at, :created_at, :key, :type,
     :topic, :content_type, :replayed, :headers, :payload);

-- name: sent-rows
-- Only the primary key must match, or each page would sort all sent rows.
select entry.seq, entry.id, entry.route, entry.key, entry.type, entry.topic, entry.created_at,
    entry.deliver_at, entry.expires_at, coalesce(entry.settled_at, 0)
from postroom_outbox as entry {index-seq}
where entry.seq >= :first_seq and case when entry.state = 'sent' then 1 else 0 end <> 0
order by entry.seq limit :limit;

-- name: ordered-columns
entry.seq, entry.id, entry.route, entry.{key-column}, entry.type, entry.topic, entry.created_at,
entry.deliver_at, entry.expires_at,
case when entry.state = 'sent' then coalesce(entry.settled_at, 0) else :unsent end as sent_at;

-- name: ordered-rows
select {ordered-columns} from postroom_outbox as entry;

-- name: ordered-page
-- A CASE matches no index, so that no page sorts the table.
and case when entry.state in ('scheduled', 'dead') then 0 else 1 end <> 0 {page};

-- name: headers-among
select entry.seq, entry.headers from postroom_outbox as entry where {where-seqs};

-- name: reasons-among
select entry.seq, entry.wait_reason from postroom_outbox as entry where {where-seqs};

-- name: set-headers
update postroom_outbox set headers = :headers where seq = :seq;

-- name: keyed-among
select entry.route, entry.id, entry.seq from postroom_outbox as entry
where {where-seqs} and entry.{key-column} is not null;

-- name: seqs-of-ids
select entry.route, entry.id, entry.seq from postroom_outbox as entry where {where-ids};

-- name: positions-among
select entry.seq, entry.first_seq from postroom_position as entry where {where-seqs};

-- name: unused-positions
select seq from postroom_position as moved
where not exists (select 1 from postroom_outbox as entry where entry.seq = moved.seq) order by seq;

-- name: delete-positions
delete from postroom_position as entry where {where-seqs};

-- name: records-after
select number, at, actor, action, detail, count from postroom_audit
where number > :number order by number limit :limit;

-- name: lock-bucket
insert into postroom_rate_limit (consumer, reserved_until) values (:consumer, 0)
on conflict (consumer) do update set reserved_until = postroom_rate_limit.reserved_until;

-- name: bucket
select reserved_until, {now} from postroom_rate_limit where consumer = :consumer;

-- name: set-bucket
update postroom_rate_limit set reserved_until = :until where consumer = :consumer;

-- name: of-consumer
(:all_consumers = 1 or consumer = :consumer);

-- name: failures
select route, failed_at, outcome, error, attempt from postroom_failure
where message_key = :message_key order by number + 0;

-- name: divided-by
-- Integer division.
/;

-- name: activity-sent
select slot, route, count(*) from (
    select (settled_at - :since) {divided-by} :step as slot, route from {by-state}
    where state = 'sent' and settled_at >= :since and settled_at < :until
) as sent group by slot, route;

-- name: index-seq
-- The hint that a dialect needs to read by the primary key.
;

-- name: by-state
-- The table, with the hint that a dialect needs for a condition on the state.
postroom_outbox;

-- name: activity-handled
select slot, count(*) from (
    select (handled_at - :since) {divided-by} :step as slot from postroom_inbox
    where consumer = :consumer and handled_at >= :since and handled_at < :until
) as handled group by slot;

-- name: note
'note';

-- name: activity-failed
select slot, count(*) from (
    select (failed_at - :since) {divided-by} :step as slot from postroom_failure
    where failed_at >= :since and failed_at < :until and outcome <> {note}
) as failed group by slot;

-- name: audit-version
-- Records may commit in another order than that of their numbers.
select max(number), count(*) from postroom_audit
where number > (select max(number) from postroom_audit) - 1000;

-- name: dead-time
coalesce(settled_at, 0);

-- name: dead-seqs
-- The numbers are those of store/browsing.py. Masks, because pymssql mishandles a percent sign.
select slot, count(*), sum(seq & 4095) from (
    select seq {divided-by} 4096 as slot, seq from {by-state} where state = 'dead'
) as dead group by slot;

-- name: dead-times
select slot, count(*), sum(seq & 4095), sum(died & 1073741823) from (
    select seq {divided-by} 4096 as slot, seq, {dead-time} as died
    from {by-state} where state = 'dead'
) as dead group by slot;

-- name: dead-in-range
{by-state} where state = 'dead' and seq >= :first_seq and seq <= :last_seq;

-- name: dead-rows
select seq, {dead-time}, route, type, {start-of-error}, wait_reason from {dead-in-range};

-- name: start-of-error
coalesce(substr(error, 1, 1100), '');

-- name: due-places
select entry.seq, entry.route, entry.created_at, entry.due_at from postroom_outbox as entry;

-- name: types
select entry.type from postroom_outbox as entry;

-- name: held-types
{types};

-- name: unordered
limit :limit;

-- name: dead-places
select entry.seq, entry.route, entry.created_at, 0 from postroom_outbox as entry;

-- name: first-waiting
-- `+ 0` rules out the primary key, which would lead through all sent rows.
and entry.key is not null order by entry.seq + 0 limit :limit;

-- name: first-parked
and entry.{blocks} {first-waiting};

-- name: first-scheduled
order by entry.due_at, entry.seq limit :limit;

-- name: held-behind
select entry.seq, (select count(*) from {blockers-of-entry} and blocker.state = 'held')
from postroom_outbox as entry where {where-seqs};

-- name: failure-numbers
select number from postroom_failure;

-- name: failures-like
select number, error from postroom_failure
where number > :number and error like :pattern order by number limit :limit;

-- name: errors-like
select seq, {key-column}, error from postroom_outbox
where seq > :number and state <> 'sent' and error like :pattern order by seq limit :limit;

-- name: inbox-ids
select consumer, message_key, message_id from postroom_inbox;

-- name: start-ids
select consumer, message_key, message_id from postroom_start;

-- name: id-like
message_id like :pattern;

-- name: readable-versions
select consumer from postroom_version where key_hash = :key_hash and {key-column} <> :key;

-- name: erase-failure
delete from postroom_failure where number = :number;

-- name: erase-error
update postroom_outbox set error = :error where seq = :seq and error = :old_error;

-- name: erase-inbox-id
update postroom_inbox set message_id = :message_id
where consumer = :consumer and message_key = :message_key;

-- name: erase-start-id
update postroom_start set message_id = :message_id
where consumer = :consumer and message_key = :message_key;

-- name: erase-version-key
update postroom_version set {key-column} = :key where consumer = :consumer and key_hash = :key_hash;

-- name: erase-detail
update postroom_audit set detail = :detail where number = :number;

-- name: record-more
update postroom_audit set count = count + :count where number = :number;

-- name: records
select at, actor, action, detail, count from postroom_audit order by number desc limit :limit;

-- name: highest-outbox
select max(seq) from postroom_outbox {index-seq};

-- name: highest-audit
select max(number) from postroom_audit;

-- name: highest-failure
select max(number) from postroom_failure;

-- name: count-ids
select (select count(*) from postroom_inbox where consumer = :consumer),
    (select count(*) from postroom_version where consumer = :consumer and version is not null);

-- name: next-inbox-rows
handled_at, message_key, message_id from postroom_inbox
where consumer = :consumer and handled_at >= :after
    and (handled_at > :after or message_key > :message_key)
order by handled_at, message_key;

-- name: inbox-page
select {next-inbox-rows} limit :limit;

-- name: next-versions
-- The alias marks the column as binary.
key_hash as message_key, {key-column}, version, gapless, changed_at from postroom_version
where consumer = :consumer and key_hash > :key_hash and version is not null order by key_hash;

-- name: version-page
select {next-versions} limit :limit;

-- name: inbox-times
select message_key, handled_at from postroom_inbox where consumer = :consumer;

-- name: types-of-ids
select entry.id, entry.type, entry.topic from postroom_outbox as entry where {where-ids};

-- name: reroute
update postroom_outbox
set route = :route, type = :type, topic = :topic, headers = :headers, {set-error}
where seq = :seq;

-- name: delete-copy
-- Not if the row itself is on that route by now.
delete from postroom_outbox where seq = :seq and route <> :route;

-- name: given-settled_at
:settled_at;

-- name: copy-row
insert into postroom_outbox
    (id, route, lane, state, blocks, attempts, version, due_at, deliver_at, expires_at, created_at,
     settled_at, {key-column}, type, topic, content_type, error, headers, payload,
     wait_reason, wait_detail)
values
    (:id, :route, :lane, :state, :blocks, :attempts, :version, :due_at, :deliver_at, :expires_at,
     :created_at, {given-settled_at}, :key, :type, :topic, :content_type, :error, :headers, :payload,
     :wait_reason, :wait_detail);

-- name: delete-inbox-row
delete from postroom_inbox where consumer = :consumer and message_key = :message_key;

-- name: delete-inbox-rows
delete from postroom_inbox where consumer = :consumer and handled_at <= :until;

-- name: delete-version
delete from postroom_version where consumer = :consumer and key_hash = :key_hash;

-- name: delete-versions
delete from postroom_version where consumer = :consumer and key_hash <= :key_hash;

-- name: delete-starts
delete from postroom_start where consumer = :consumer;

-- name: delete-server
delete from postroom_server where consumer = :consumer;

-- name: delete-schedule
delete from postroom_schedule where consumer = :consumer and name = :name;

-- name: schema-table
postroom_schema;

-- name: pauses
select route, since, cause, actor, reason from postroom_pause;

-- name: retain
insert into postroom_retention (consumer, retention) values (:consumer, :retention)
on conflict (consumer) do update set retention = excluded.retention;

-- name: delete-retention
delete from postroom_retention where consumer = :consumer;

-- name: delete-bucket
delete from postroom_rate_limit where consumer = :consumer;

-- name: delete-cutoffs
delete from postroom_prune where consumer = :consumer;

-- name: gaps
select group_name, topic, log_name, first_position, end_position, is_certain, is_cleared
from postroom_gap;

-- name: add-gap
insert into postroom_gap
    (id, group_name, topic, log_name, first_position, end_position, is_certain, is_cleared)
values
    (:id, :group_name, :topic, :log_name, :first_position, :end_position, :is_certain, :is_cleared);

-- name: prune-cutoffs
select subject, consumer, cutoff from postroom_prune;

-- name: add-cutoff
insert into postroom_prune (subject, consumer, cutoff) values (:subject, :consumer, :cutoff);

-- name: raise-cutoff
update postroom_prune set cutoff = case when cutoff < :cutoff then :cutoff else cutoff end
where subject = :subject and consumer = :consumer;

-- name: consumer-records
select consumer, since, broker, location, group_name, source, owns_group, retired_at, resumed_at
from postroom_consumer;

-- name: consumer-records-of
{consumer-records} where consumer = :consumer;

-- name: add-consumer-record
insert into postroom_consumer
    (consumer, since, broker, location, group_name, source, owns_group, retired_at, resumed_at)
values (:name, :since, :broker, :location, :group, :source, :owns_group, :retired_at, :resumed_at);

-- name: delete-consumer-record
delete from postroom_consumer where consumer = :consumer;

-- name: subscription-records
select consumer, number, type, topic, handler, uses_inbox, since, started_at, until
from postroom_subscription;

-- name: subscription-records-of
{subscription-records} where consumer = :consumer;

-- name: add-subscription-record
insert into postroom_subscription
    (consumer, number, type, topic, handler, uses_inbox, since, started_at, until)
values (:consumer, :number, :type, :topic, :handler, :uses_inbox, :since, :started_at, :until);

-- name: delete-subscription-record
delete from postroom_subscription where consumer = :consumer and number = :number;

-- name: move-records
select consumer, number, from_consumer, to_consumer, is_arrival, types, retires, started_at,
    moved_at, finished_at
from postroom_move;

-- name: move-records-of
{move-records} where consumer = :consumer;

-- name: add-move-record
insert into postroom_move
    (consumer, number, from_consumer, to_consumer, is_arrival, types, retires, started_at,
     moved_at, finished_at)
values
    (:consumer, :number, :old, :new, :is_arrival, :types, :retires, :started_at,
     :moved_at, :finished_at);

-- name: delete-move-record
delete from postroom_move where consumer = :consumer and number = :number;
