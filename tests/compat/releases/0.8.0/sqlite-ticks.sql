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
INSERT INTO "postroom_audit" VALUES(1,1735732800123456,'Zoë','pause','{"route": "inbox:tasks"}',1);
INSERT INTO "postroom_audit" VALUES(2,1735740600123456,'tasks','skip','missed ticks of close-day, 2025-01-01T12:30:00+00:00 to 2025-01-01T12:30:00+00:00',1);
INSERT INTO "postroom_audit" VALUES(3,1735740600123456,'Zoë','resume','{"route": "inbox:tasks"}',1);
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
INSERT INTO "postroom_lane" VALUES('inbox:tasks',0,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',1,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',2,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',3,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',4,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',5,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',6,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',7,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',8,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',9,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',10,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',11,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',12,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',13,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',14,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',15,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',16,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',17,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',18,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',19,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',20,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',21,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',22,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',23,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',24,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',25,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',26,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',27,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',28,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',29,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',30,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',31,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',32,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',33,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',34,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',35,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',36,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',37,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',38,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',39,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',40,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',41,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',42,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',43,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',44,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',45,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',46,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',47,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',48,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',49,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',50,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',51,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',52,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',53,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',54,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',55,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',56,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',57,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',58,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',59,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',60,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',61,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',62,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',63,NULL,4);
INSERT INTO "postroom_lane" VALUES('postroom:pause:81c692f485bd17edb44d9b98ffdbc2704822a0d92b878939b57631aa0c97e41b',0,NULL,1735732800123456);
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
INSERT INTO "postroom_outbox" VALUES(1,'ff2ef65b-010d-53e8-acb7-5450d2438a46','inbox:tasks',28,'ready',0,0,NULL,NULL,NULL,NULL,1735740600123456,NULL,'count_stock','postroom:tasks:count_stock','postroom:tasks:count_stock','application/json',NULL,'{"task-tick":"2025-01-01T13:00:00+00:00","task-module":"tests.compat.ticks"}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(2,'9f888568-4be0-5b54-9c25-a0139ae7292a','inbox:tasks',28,'ready',0,0,NULL,NULL,NULL,NULL,1735740600123456,NULL,'count_stock','postroom:tasks:count_stock','postroom:tasks:count_stock','application/json',NULL,'{"task-tick":"2025-01-01T14:00:00+00:00","task-module":"tests.compat.ticks"}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(3,'16d89853-e348-5bf0-abb7-9ffc533c1912','inbox:tasks',4,'ready',0,0,NULL,NULL,NULL,NULL,1735740600123456,NULL,'close-day','postroom:tasks:close-day','postroom:tasks:close-day','application/json',NULL,'{"task-tick":"2025-01-01T13:30:00+00:00","postroom-sensitive":"true"}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(4,'01a2f42e-f124-78f1-a3c0-4282fc0f6654','inbox:tasks',28,'ready',0,0,NULL,NULL,NULL,NULL,1735740600123456,NULL,'count_stock','postroom:tasks:count_stock','postroom:tasks:count_stock','application/json',NULL,'{"task-module":"tests.compat.ticks"}',X'7B226174223A22323032352D30312D30315431343A30353A30305A227D');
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
INSERT INTO "postroom_schedule" VALUES('back_up','tasks','0 0 * * *','UTC',NULL,1735776000000000,1735732800123456,1735732800123456,1);
INSERT INTO "postroom_schedule" VALUES('close-day','tasks','30 13,14 * * *','Europe/Berlin',1735738200000000,1735821000000000,1735732800123456,1735738200000000,2);
INSERT INTO "postroom_schedule" VALUES('count_stock','tasks','every 3600s','UTC',1735740000000000,1735743600000000,1735732800123456,1735740000000000,2);
INSERT INTO "postroom_schedule" VALUES('retired','tasks','every 900s','UTC',NULL,NULL,1735732800123456,1735732800123456,2);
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
INSERT INTO "postroom_start" VALUES('tasks',X'57B67F87C914391FEE9DD219078CA48B972773AA4BDFD769C5F5144BEEA62198','postroom-probe-97b2087121c329497526',0,1,1735740600123456);
INSERT INTO "postroom_start" VALUES('tasks',X'5BE8AC09C86C1E93ECCBBB8E4868D9975C80CB354A4BB7DA06587A3117D54BB3','postroom-probe-4b4741b301c92bd4df54',0,1,1735732800123456);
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
INSERT INTO "postroom_worker" VALUES('host-15362-f3746723',1735740600123456,2,'{"name":"host-15362-f3746723","consumer":"tasks","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.015,"seen_at":0.0,"valid_seconds":38.0,"handlers":[{"type":"postroom:tasks:count_stock","handler":"count_stock","since":0.015,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.ticks"},{"type":"postroom:tasks:close-day","handler":"close-day","since":0.015,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null},{"type":"postroom:tasks:back_up","handler":"back_up","since":0.015,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.ticks"}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[{"type":"postroom:tasks:count_stock","handler":"count_stock","first_at":7800.025,"last_at":7800.009,"ids_until_at":7799.009,"last_success_at":null,"is_given_up":false},{"type":"postroom:tasks:close-day","handler":"close-day","first_at":7800.025,"last_at":7800.009,"ids_until_at":7799.009,"last_success_at":null,"is_given_up":false},{"type":"postroom:tasks:back_up","handler":"back_up","first_at":7800.025,"last_at":7800.009,"ids_until_at":7799.009,"last_success_at":null,"is_given_up":false},{"type":"postroom:tasks:retired","handler":"retired","first_at":7800.025,"last_at":7800.009,"ids_until_at":7799.009,"last_success_at":null,"is_given_up":false}],"pausing":[],"delays_starts":false}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',3);
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',4);
COMMIT;
