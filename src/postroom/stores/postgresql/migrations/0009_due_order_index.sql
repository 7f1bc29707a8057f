-- Optional: without this index, each sweep reads all rows that are due.
create index concurrently postroom_outbox_due_order
    on postroom_outbox (state, route, lane, due_at, seq)
    where due_at is not null and state in ('scheduled', 'waiting');
