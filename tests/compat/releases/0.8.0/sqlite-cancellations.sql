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
INSERT INTO "postroom_audit" VALUES(1,1735732800123456,'Zoë','cancel','{"consumer": "tasks", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "worker": "host-15362-635ce049"}',1);
INSERT INTO "postroom_audit" VALUES(2,1735732800123456,'Zoë','cancel_result','{"consumer": "tasks", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "outcome": "cancelled"}',1);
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
INSERT INTO "postroom_lane" VALUES('inbox:tasks',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',63,NULL,2);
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
INSERT INTO "postroom_outbox" VALUES(1,'019421bc-aa7b-7000-8000-8b47045eb7b8','inbox:tasks',59,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'Köln','postroom:tasks:export','postroom:tasks:export','application/json','cancelled by Zoë
on_failure was queued as aeab9a6d-c93a-54d1-96c0-445c467b905d','{"name":"cancelled","note":"grüß \"dich\""}',X'7B227265706F7274223A377D');
INSERT INTO "postroom_outbox" VALUES(2,'aeab9a6d-c93a-54d1-96c0-445c467b905d','inbox:tasks',35,'waiting',1,0,NULL,1735736400123456,NULL,NULL,1735732800123456,NULL,NULL,'postroom:tasks:export:failed','postroom:tasks:export:failed','application/json','the handler asked for a retry','{"causation-id":"019421bc-aa7b-7000-8000-8b47045eb7b8","correlation-id":"019421bc-aa7b-7000-8000-8b47045eb7b8","name":"cancelled","note":"grüß \"dich\"","task-error":"cancelled by Zoë","task-key":"Köln"}',X'7B227265706F7274223A377D');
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
INSERT INTO "postroom_start" VALUES('tasks',X'170EE7DD3B61E5D1D3EF9E4763700057C8066267996896B3B56626CE63AFCC74','postroom-probe-ca5f4f2824b092b7fb5a',0,1,1735732800123456);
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
INSERT INTO "postroom_worker" VALUES('host-15362-635ce049',1735732800123456,3,'{"name":"host-15362-635ce049","consumer":"tasks","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":2.105,"seen_at":0.0,"valid_seconds":30.5,"handlers":[{"type":"postroom:tasks:export","handler":"export","since":2.105,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null},{"type":"postroom:tasks:export:failed","handler":"export:failed","since":2.105,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[{"fingerprint":"42f1ca097f02bcb1","type":"postroom:tasks:export","handler":"export","outcome":"cancelled","finished_at":0.09,"seconds":2.0019},{"fingerprint":"c3abf707f7c708e9","type":"postroom:tasks:export:failed","handler":"export:failed","outcome":"interrupted","finished_at":0.082,"seconds":0.0004}],"awaiting_turn":[],"cancellations":"5dc2b62dae7b98cd","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',2);
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',2);
COMMIT;
