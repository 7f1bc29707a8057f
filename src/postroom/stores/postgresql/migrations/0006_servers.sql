-- Optional: without this table, only running processes notice a failover, and `status` does not.
-- The server that each consumer last worked with; the relays share the row with an empty name.
create table postroom_server (
    consumer text collate "C" primary key,
    server text not null,
    previous text,
    since bigint not null
);
