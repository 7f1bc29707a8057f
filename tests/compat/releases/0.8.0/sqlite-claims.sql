PRAGMA journal_mode = wal;
PRAGMA application_id = 0;
PRAGMA user_version = 0;
BEGIN TRANSACTION;
CREATE TABLE postroom_audit (
    number integer primary key autoincrement,
    at integer not null,
    actor text not null,
    action text not null,
    detail text not null,
    count integer not null
);
CREATE TABLE postroom_cancel (
    worker text not null,
    fingerprint text not null,
    actor text not null,
    primary key (worker, fingerprint)
) without rowid;
CREATE TABLE postroom_debounce (
    digest blob not null primary key,
    message_id text not null,
    expires_at integer not null
) without rowid;
CREATE TABLE postroom_failure (
    number integer primary key,
    failed_at integer not null,
    attempt integer,
    message_key blob not null,
    route text not null,
    outcome text not null,
    error text not null
);
CREATE TABLE postroom_inbox (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    handled_at integer not null,
    primary key (consumer, message_key)
) without rowid;
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
CREATE TABLE postroom_outbox (
    seq integer primary key autoincrement,
    id text not null,
    route text not null,
    lane integer not null check (typeof(lane) = 'integer' and lane between 0 and 63),
    state text not null
        check (state in ('scheduled', 'ready', 'waiting', 'held', 'sent', 'dead')),
    blocks integer not null default 0 check (blocks in (0, 1)),
    attempts integer not null default 0,
    version integer,
    due_at integer,
    deliver_at integer,
    expires_at integer,
    created_at integer not null,
    settled_at integer,
    key text,
    type text not null,
    topic text not null,
    content_type text not null,
    error text,
    headers text not null default '{}',
    payload blob not null,
    unique (id, route),
    check (due_at is null or state in ('scheduled', 'waiting'))
);
INSERT INTO "postroom_outbox" VALUES(1,'01a2f42f-0f04-7531-9522-3a27c981c500','default',59,'ready',0,0,7,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','shop.order-placed','application/json',NULL,'{"postroom-revision":"2"}',X'7B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D');
INSERT INTO "postroom_outbox" VALUES(2,'01a2f42f-0f06-783f-8bbe-fbd3299f4ba8','default',59,'ready',0,0,7,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','shop.order-placed','application/json',NULL,'{"postroom-revision":"2"}',X'7B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D');
INSERT INTO "postroom_outbox" VALUES(3,'01a2f42f-0f07-7d1f-b202-e5b6ed5a0472','default',59,'ready',0,0,7,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','shop.order-placed','application/json',NULL,'{"postroom-revision":"2"}',X'7B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D');
INSERT INTO "postroom_outbox" VALUES(4,'01a2f42f-0f07-7377-843b-cc8b76dd244d','default',59,'ready',0,0,7,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','shop.order-placed','application/json',NULL,'{"postroom-revision":"2"}',X'7B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D');
INSERT INTO "postroom_outbox" VALUES(5,'01a2f42f-0f08-7235-af4d-1a074a35c00f','default',59,'ready',0,0,7,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','shop.order-placed','application/json',NULL,'{"postroom-revision":"2"}',X'7B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D');
INSERT INTO "postroom_outbox" VALUES(6,'01a2f42f-0f09-73c1-af20-fe7b752a3708','default',45,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'shop.größe','shop.größe','application/json',NULL,'{}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(7,'01a2f42f-0f0a-710a-9aa5-4c657556b9f1','inbox:tasks',48,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'postroom:tasks:remind','postroom:tasks:remind','application/json',NULL,'{}',X'7B7D');
CREATE TABLE postroom_position (
    seq integer primary key,
    first_seq integer not null
);
CREATE TABLE postroom_relay (
    name text primary key,
    seen_at integer not null,
    lease integer not null,
    suspected_at integer,
    routes text not null
) without rowid;
CREATE TABLE postroom_schedule (
    name text not null,
    consumer text not null,
    expression text not null,
    timezone text not null,
    last_tick integer,
    next_tick integer,
    created_at integer not null,
    covered_until integer not null,
    revision integer not null,
    primary key (consumer, name)
) without rowid;
CREATE TABLE postroom_schema (
    version integer primary key,
    name text not null,
    applied_at integer not null
);
INSERT INTO "postroom_schema" VALUES(-8,'0008_due_order_index',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-7,'0007_workers',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-6,'0006_unique_and_schedules',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-5,'0005_servers',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-4,'0004_positions',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-3,'0003_sent_key_index',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-2,'0002_failures',1735732800123456);
INSERT INTO "postroom_schema" VALUES(1,'0001_first_tables',1735732800123456);
CREATE TABLE postroom_server (
    consumer text not null primary key,
    server text not null,
    previous text,
    since integer not null
) without rowid;
CREATE TABLE postroom_start (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    attempt integer not null,
    count integer not null,
    started_at integer not null,
    primary key (consumer, message_key)
) without rowid;
CREATE TABLE postroom_unique (
    digest blob not null primary key,
    expires_at integer not null
) without rowid;
INSERT INTO "postroom_unique" VALUES(X'F16F01B40944FAF4E330E2D9457B95EA2109C7B21EE5B42DDEF63319B73F32AD',1735736400123456);
INSERT INTO "postroom_unique" VALUES(X'7A7F6782B6121196392C05726D9EAF1E59D27A5829A9F3DDEF1A62967E7383EE',1735819200123456);
INSERT INTO "postroom_unique" VALUES(X'9E85E739E6BD1AC56A63B5785C64246FB0F7775810D43D6481C19DF680B0B369',1735819200123456);
INSERT INTO "postroom_unique" VALUES(X'1E8D9760A0898538422F98F88F343F3EFF252666D3CDB72960F501C4D7C66679',1736337600123456);
INSERT INTO "postroom_unique" VALUES(X'5080C313BD7FC35FC6C967FBF1F4E4ADCC9BD4737A0FE9AC2FBDB25838B0A935',1736337600123456);
INSERT INTO "postroom_unique" VALUES(X'8394D7971C4B48D866A506887BC2FFB9E56E270C777EFF2E79EFAEE28301AB9B',1736337600123456);
INSERT INTO "postroom_unique" VALUES(X'B0CCAD22AB6D3F4D77C7016CFA8E3C579C6F841A222E2715AD2F97B1E9C0F2DB',1736337600123456);
CREATE TABLE postroom_version (
    consumer text not null,
    key_hash blob not null,
    key text not null,
    version integer not null,
    gapless integer not null check (gapless in (0, 1)),
    changed_at integer not null,
    primary key (consumer, key_hash)
) without rowid;
CREATE TABLE postroom_worker (
    name text not null,
    seen_at integer not null,
    heartbeats integer not null,
    report text not null,
    primary key (name)
);
CREATE INDEX postroom_outbox_ready on postroom_outbox (route, lane, seq, created_at, state)
    where state = 'ready';
CREATE INDEX postroom_outbox_due on postroom_outbox (route, lane, due_at, state, created_at)
    where due_at is not null;
CREATE INDEX postroom_outbox_blockers
    on postroom_outbox (route, key, seq, state, created_at, blocks)
    where blocks = 1 and key is not null;
CREATE INDEX postroom_outbox_parked on postroom_outbox (route, lane, expires_at)
    where state = 'dead' and blocks = 1 and expires_at is not null;
CREATE INDEX postroom_outbox_dead on postroom_outbox (seq, route, state) where state = 'dead';
CREATE INDEX postroom_outbox_sent on postroom_outbox (settled_at, route, state)
    where state = 'sent';
CREATE INDEX postroom_outbox_stored
    on postroom_outbox (route, key, (blocks = 1 or state = 'ready'))
    where substr(route, 1, 6) = 'inbox:' and key is not null
        and (blocks = 1 or state not in ('sent', 'dead'));
CREATE INDEX postroom_inbox_handled on postroom_inbox (consumer, handled_at);
CREATE INDEX postroom_start_started on postroom_start (started_at);
CREATE INDEX postroom_version_changed on postroom_version (changed_at) where gapless = 0;
CREATE INDEX postroom_failure_message on postroom_failure (message_key);
CREATE INDEX postroom_failure_failed on postroom_failure (failed_at);
CREATE INDEX postroom_outbox_sent_key on postroom_outbox (seq / 4096, key)
    where state = 'sent' and key is not null;
CREATE INDEX postroom_unique_expiry on postroom_unique (expires_at);
CREATE INDEX postroom_debounce_expiry on postroom_debounce (expires_at);
CREATE INDEX postroom_outbox_due_order on postroom_outbox (state, route, lane, due_at, seq)
    where due_at is not null and state in ('scheduled', 'waiting');
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',7);
COMMIT;
