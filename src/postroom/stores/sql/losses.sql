-- Queries in standard SQL for the check for lost messages.

-- name: sent-columns
entry.seq, entry.id, entry.route, entry.{key-column}, entry.type, entry.topic, entry.created_at,
entry.deliver_at, entry.expires_at, entry.settled_at;

-- name: entries-by-state
postroom_outbox as entry;

-- name: next-sent
{sent-columns} from {entries-by-state}
where entry.state = 'sent' and entry.settled_at >= :since and entry.settled_at < :until
order by entry.settled_at;

-- name: sent-during
select {next-sent} limit :limit;

-- name: loss-checks
select consumer, shares_database, checked_since, checked_until, checked_at, drained_until, unchecked
from postroom_loss_check;

-- name: add-loss-check
insert into postroom_loss_check
    (consumer, shares_database, checked_since, checked_until, checked_at, drained_until, unchecked)
values (
    :consumer, :shares_database, :checked_since, :checked_until, :checked_at, :drained_until,
    :unchecked
);

-- name: change-loss-check
update postroom_loss_check
set shares_database = :shares_database, checked_since = :checked_since,
    checked_until = :checked_until, checked_at = :checked_at, drained_until = :drained_until,
    unchecked = :unchecked
where consumer = :consumer and checked_at = :previous_at;

-- name: lost-entries
-- A CASE matches no index, so that the few losses lead to their rows.
postroom_loss as loss join postroom_outbox as entry on entry.seq = loss.seq
where case when entry.state = 'sent' then 1 else 0 end <> 0;

-- name: count-losses
select loss.consumer, count(*) from {lost-entries} group by loss.consumer;

-- name: next-lost
{sent-columns} from {lost-entries} and loss.consumer = :consumer and loss.seq > :after
order by loss.seq;

-- name: lost-rows
select {next-lost} limit :limit;

-- name: add-losses
insert into postroom_loss (consumer, seq)
select :consumer, entry.seq from postroom_outbox as entry where {where-seqs};

-- name: delete-losses
delete from postroom_loss
where consumer = :consumer
    and seq in (select entry.seq from postroom_outbox as entry where {where-seqs});

-- name: delete-unused-losses
delete from postroom_loss
where consumer = :consumer
    and not exists (select 1 from postroom_outbox as entry where entry.seq = postroom_loss.seq);
