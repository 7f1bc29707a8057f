-- Optional: SQLite has no failover, so this table stays empty. All databases have the same tables.
create table postroom_server (
    consumer text not null primary key,
    server text not null,
    previous text,
    since integer not null
) without rowid;
