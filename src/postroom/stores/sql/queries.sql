-- What people ask of an outbox and its inboxes, in words that every SQL database understands.
-- `entry_of` and `record_of` rely on the order of the columns.

-- name: columns
entry.seq, entry.id, entry.route, entry.lane, entry.state, entry.blocks, entry.attempts,
entry.version, entry.due_at, entry.deliver_at, entry.expires_at, entry.created_at,
entry.settled_at, entry.key, entry.type, entry.topic, entry.content_type, entry.error,
entry.headers, entry.payload;

-- name: where-seq
entry.seq > :after_seq;

-- name: where-route
entry.route = :route;

-- name: where-key
entry.key = :key;

-- name: where-type
entry.type = :type;

-- name: where-topic
entry.topic = :topic;

-- name: where-from
entry.created_at >= :created_from;

-- name: where-before
entry.created_at < :created_before;

-- name: where-settled-from
entry.settled_at >= :settled_from;

-- name: where-settled-before
entry.settled_at < :settled_before;

-- name: where-due-before
entry.due_at < :due_before;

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
-- Goes back in steps from the newest row, always to the next one that is at least a stretch older.
with recursive back (moment, stretches) as (
    select
        (select max(handled_at) from postroom_inbox where consumer = :consumer),
        cast(:stretches as integer)
    union all
    select
        (
            select max(handled_at) from postroom_inbox
            where consumer = :consumer and handled_at < back.moment - :stretch
        ),
        back.stretches - 1
    from back where back.stretches > 0 and back.moment is not null
)
select moment from back where stretches = 0;

-- name: count-inbox-before
select count(*) from postroom_inbox where consumer = :consumer and handled_at < :before;

-- name: record-more
update postroom_audit set count = count + :count where number = :number;

-- name: records
select at, actor, action, detail, count from postroom_audit order by number desc limit :limit;
