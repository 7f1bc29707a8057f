-- Optional: without this table, only running processes notice a failover, and `status` does not.
-- The server that each consumer last worked with; the relays share the row with an empty name.
create table postroom_server (
    consumer varbinary(255) not null,
    server varbinary(512) not null,
    previous varbinary(512) null,
    since bigint not null,
    constraint postroom_server_pk primary key (consumer)
);
