-- Optional: without this table, the original order of replayed messages is estimated.
-- For each outbox row with a key that a replay has moved, the seq that it had first.
create table postroom_position (
    seq bigint primary key,
    first_seq bigint not null
);
