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
INSERT INTO "postroom_audit" VALUES(1,1735732800123456,'Zoë','cancel','{"consumer": "billing", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"]}',1);
INSERT INTO "postroom_audit" VALUES(2,1735732800123456,'Zoë','cancel_result','{"consumer": "billing", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "outcome": "cancelled"}',1);
INSERT INTO "postroom_audit" VALUES(3,1735732800123456,'Zoë','cancel','{"consumer": "shipping", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"]}',1);
INSERT INTO "postroom_audit" VALUES(4,1735732800123456,'Zoë','cancel_result','{"consumer": "shipping", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "outcome": "cancelled"}',1);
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
INSERT INTO "postroom_lane" VALUES('inbox:billing',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:billing',63,NULL,2);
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
INSERT INTO "postroom_outbox" VALUES(1,'019421bc-aa7b-7000-8000-8b47045eb7b8','inbox:billing',59,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'Köln','shop.order-placed','orders','application/x-order','cancelled by Zoë','{"name":"cancelled","note":"grüß \"dich\""}',X'00FF8063616E63656C6C6564');
INSERT INTO "postroom_outbox" VALUES(2,'019421bc-aa7b-7000-8000-8b47045eb7b8','inbox:shipping',59,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"cancelled","note":"grüß \"dich\""}',X'00FF8063616E63656C6C6564');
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
INSERT INTO "postroom_start" VALUES('billing',X'6A29C8BE1411AA5FEB5EC5951430B6FBCA5FD451BC503711D77268A595CDDC9E','postroom-probe-634b802276ab85b8ee32',0,1,1735732800123456);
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
INSERT INTO "postroom_worker" VALUES('host-15362-0e3ab9db',1735732800123456,2,'{"name":"host-15362-0e3ab9db","consumer":"billing","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.029,"seen_at":0.0,"valid_seconds":45.0,"handlers":[{"type":"shop.order-placed","handler":"<lambda>","since":0.029,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"5dc2b62dae7b98cd","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('web-1-412-0123abcd',1735732800123456,1,'{"name":"web-1-412-0123abcd","consumer":"audit","host":"web-1","pid":412,"version":"0.6.0","concurrency":8,"state":"stopping","started_at":3600.0,"seen_at":0.0,"valid_seconds":3600.0,"handlers":[{"type":"shop.order-placed","handler":"export","since":3600.0,"succeeded":3,"failed":2,"total_seconds":7.5,"max_seconds":4.25,"last_success_at":90.5,"last_failure_at":1800.0,"last_error":"KeyError","last_failed_id":"019421bc-aa7b-7000-8000-5d28a90f4498","module":"shop.tasks"}],"running":[],"finished":[{"fingerprint":"1fbe9c7bdd456313","type":"shop.order-placed","handler":"export","outcome":"succeeded","finished_at":90.5,"seconds":1.5},{"fingerprint":"00741dffa0b015dd","type":"shop.order-placed","handler":"export","outcome":"failed","finished_at":90.5,"seconds":1.5},{"fingerprint":"42f1ca097f02bcb1","type":"shop.order-placed","handler":"export","outcome":"cancelled","finished_at":90.5,"seconds":1.5},{"fingerprint":"474527011a225047","type":"shop.order-placed","handler":"export","outcome":"interrupted","finished_at":90.5,"seconds":1.5}],"awaiting_turn":["bcd06ac9cb55ae24"],"cancellations":"0123456789abcdef","cancelling":["1bd5798d967d8bbc"],"rate":12.5,"bottleneck":"write_lock","is_standing_by":true,"skipped":[],"rules":[],"effects":null,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":true}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',4);
COMMIT;
