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
INSERT INTO "postroom_audit" VALUES(1,1735732800123456,'Zoë','replay','{"states": ["sent"], "ids": ["019421bc-aa7b-7000-8000-a7937b64b8ca"], "route": "default", "positions_kept": true}',1);
INSERT INTO "postroom_audit" VALUES(2,1735732800123456,'Zoë','replay','{"states": ["sent"], "ids": ["019421bc-aa7b-7000-8000-16367aacb67a"], "route": "default", "positions_kept": true}',1);
INSERT INTO "postroom_audit" VALUES(3,1735732800123456,'Zoë','replay','{"states": ["sent"], "ids": ["019421bc-aa7b-7000-8000-a7937b64b8ca"], "route": "default", "positions_kept": true}',1);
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
INSERT INTO "postroom_lane" VALUES('default',0,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',1,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',2,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',3,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',4,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',5,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',6,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',7,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',8,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',9,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',10,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',11,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',12,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',13,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',14,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',15,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',16,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',17,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',18,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',19,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',20,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',21,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',22,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',23,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',24,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',25,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',26,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',27,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',28,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',29,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',30,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',31,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',32,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',33,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',34,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',35,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',36,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',37,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',38,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',39,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',40,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',41,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',42,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',43,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',44,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',45,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',46,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',47,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',48,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',49,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',50,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',51,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',52,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',53,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',54,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',55,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',56,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',57,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',58,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',59,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',60,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',61,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',62,NULL,12);
INSERT INTO "postroom_lane" VALUES('default',63,NULL,12);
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
INSERT INTO "postroom_outbox" VALUES(3,'019421bc-aa7b-7000-8000-b1e99324505b','default',59,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"third","note":"grüß \"dich\""}',X'00FF807468697264');
INSERT INTO "postroom_outbox" VALUES(5,'019421bc-aa7b-7000-8000-16367aacb67a','default',59,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"second","note":"grüß \"dich\""}',X'00FF807365636F6E64');
INSERT INTO "postroom_outbox" VALUES(6,'019421bc-aa7b-7000-8000-a7937b64b8ca','default',59,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"first","note":"grüß \"dich\""}',X'00FF806669727374');
CREATE TABLE postroom_position (
    seq integer primary key,
    first_seq integer not null
);
INSERT INTO "postroom_position" VALUES(4,1);
INSERT INTO "postroom_position" VALUES(5,2);
INSERT INTO "postroom_position" VALUES(6,1);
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',6);
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',3);
COMMIT;
