-- Queries in standard SQL for leases and wake-ups. A dialect overrides those that it cannot run.

-- name: lanes-to-balance
select route, number, epoch, owner from postroom_lane
{and-paused-routes};

-- name: and-paused-routes
-- With the number -1, so that a renewal reads the pauses only if there are any.
union all
select route, -1, 0, null from postroom_pause
order by route, number;

-- name: extend-lease
update postroom_relay set seen_at = {now}, lease = :lease, routes = :routes
where name = :name and suspected_at is null;

-- name: end-of-outbox
select coalesce(max(seq), 0) from postroom_outbox {index-seq};

-- name: new-rows
-- The row without a route has the highest seq.
select entry.seq, entry.route, entry.lane, entry.state, entry.due_at
from postroom_outbox as entry {index-seq}
where entry.seq > :after and entry.seq <= :last
union all
select entry.seq, entry.route, entry.lane, entry.state, entry.due_at
from postroom_outbox as entry {index-seq}
where {where-seqs}
union all
select ({end-of-outbox}), null, null, null, null;
