-- Optional: without this table, the original order of replayed messages is estimated.
-- For each outbox row with a key that a replay has moved, the seq that it had first.
create table postroom_position (
    seq bigint not null,
    first_seq bigint not null,
    constraint postroom_position_pk primary key (seq)
);
