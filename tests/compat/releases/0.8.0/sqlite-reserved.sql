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
INSERT INTO "postroom_audit" VALUES(1,1735747200123456,'Zoë','prune','sent before 2025-01-01T12:30:00.123456+00:00, inbox before 2025-01-01T13:30:00.123456+00:00 {"sent_before":"2025-01-01T12:30:00.123456+00:00","inbox_before":{"":"2025-01-01T13:30:00.123456+00:00"},"archived":false}',3);
INSERT INTO "postroom_audit" VALUES(2,1735747200123456,'Zoë','prune','inbox of billing before 2025-01-01T14:30:00.123456+00:00 {"sent_before":null,"inbox_before":{"billing":"2025-01-01T14:30:00.123456+00:00"},"archived":false}',1);
INSERT INTO "postroom_audit" VALUES(3,1735747200123456,'Zoë','pause','{"route": "default", "reason": "größere Wartung"}',1);
INSERT INTO "postroom_audit" VALUES(4,1735747200123456,'Zoë','pause','{"route": "inbox:billing"}',1);
INSERT INTO "postroom_audit" VALUES(5,1735747200123456,'Zoë','pause','{"route": "inbox:ledger", "reason": "kurz"}',1);
INSERT INTO "postroom_audit" VALUES(6,1735747200123456,'Zoë','resume','{"route": "inbox:ledger", "reason": "fertig"}',1);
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
INSERT INTO "postroom_failure" VALUES(1,1735747200123456,NULL,X'E2E786D179C22293ACD375D8FF800C5B9B2468E5A41F442A9AEB3E3B1AA38C06','inbox:billing','note','HTTP 200 from Zürich');
CREATE TABLE postroom_inbox (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    handled_at integer not null,
    primary key (consumer, message_key)
) without rowid;
INSERT INTO "postroom_inbox" VALUES('billing',X'D91FBB24809D1367E339B08C4FB888D2918D0755DD8DFF039C48581FCF3D97E3','019421bc-aa7b-7000-8000-4e724e52bbea',1735743600123456);
INSERT INTO "postroom_inbox" VALUES('ledger',X'C3D28474B7AF16865C6AE3769CB2A98B46D9FB72D80840DCC63AD0242DAF21DE','019421bc-aa7b-7000-8000-16ff27a54c98',1735740000123456);
INSERT INTO "postroom_inbox" VALUES('ledger',X'D91FBB24809D1367E339B08C4FB888D2918D0755DD8DFF039C48581FCF3D97E3','019421bc-aa7b-7000-8000-4e724e52bbea',1735743600123456);
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
INSERT INTO "postroom_lane" VALUES('default',0,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',1,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',2,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',3,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',4,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',5,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',6,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',7,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',8,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',9,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',10,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',11,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',12,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',13,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',14,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',15,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',16,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',17,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',18,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',19,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',20,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',21,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',22,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',23,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',24,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',25,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',26,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',27,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',28,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',29,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',30,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',31,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',32,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',33,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',34,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',35,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',36,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',37,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',38,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',39,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',40,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',41,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',42,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',43,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',44,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',45,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',46,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',47,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',48,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',49,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',50,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',51,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',52,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',53,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',54,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',55,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',56,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',57,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',58,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',59,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',60,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',61,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',62,NULL,10);
INSERT INTO "postroom_lane" VALUES('default',63,NULL,10);
INSERT INTO "postroom_lane" VALUES('mail',0,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',1,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',2,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',3,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',4,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',5,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',6,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',7,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',8,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',9,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',10,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',11,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',12,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',13,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',14,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',15,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',16,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',17,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',18,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',19,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',20,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',21,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',22,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',23,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',24,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',25,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',26,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',27,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',28,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',29,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',30,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',31,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',32,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',33,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',34,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',35,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',36,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',37,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',38,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',39,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',40,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',41,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',42,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',43,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',44,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',45,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',46,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',47,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',48,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',49,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',50,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',51,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',52,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',53,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',54,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',55,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',56,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',57,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',58,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',59,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',60,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',61,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',62,'mailer',1);
INSERT INTO "postroom_lane" VALUES('mail',63,'mailer',1);
INSERT INTO "postroom_lane" VALUES('postroom:pause:37a8eec1ce19687d132fe29051dca629d164e2c4958ba141d5f4133a33f0688f',0,'Zoë
größere Wartung
default',1735747200123456);
INSERT INTO "postroom_lane" VALUES('postroom:pause:3fa41c7009ea28659d5c77535203c9147c2e9abd02077b691b2fe9cedf20878e',0,'Zoë

inbox:billing',1735747200123456);
INSERT INTO "postroom_lane" VALUES('postroom:pause:c87384e46ec5424ea236c04f7cf4e4c83b00d8059ee005bb4ea044560db7171d',0,NULL,1735747200123456);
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
INSERT INTO "postroom_outbox" VALUES(2,'019421bc-aa7b-7000-8000-3c1a248706d9','default',28,'sent',0,0,NULL,NULL,NULL,NULL,1735736400123456,1735736400123456,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"forgotten-by-all","note":"grüß \"dich\""}',X'00FF80666F72676F7474656E2D62792D616C6C');
INSERT INTO "postroom_outbox" VALUES(3,'019421bc-aa7b-7000-8000-16ff27a54c98','default',28,'sent',0,0,NULL,NULL,NULL,NULL,1735740000123456,1735740000123456,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"forgotten-by-billing","note":"grüß \"dich\""}',X'00FF80666F72676F7474656E2D62792D62696C6C696E67');
INSERT INTO "postroom_outbox" VALUES(4,'019421bc-aa7b-7000-8000-4e724e52bbea','default',12,'sent',0,0,NULL,NULL,NULL,NULL,1735743600123456,1735743600123456,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"handled","note":"grüß \"dich\""}',X'00FF8068616E646C6564');
INSERT INTO "postroom_outbox" VALUES(5,'019421bc-aa7b-7000-8000-76f75e6129fe','default',41,'sent',0,0,NULL,NULL,NULL,NULL,1735747200123456,1735747200123456,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"lost","note":"grüß \"dich\""}',X'00FF806C6F7374');
INSERT INTO "postroom_outbox" VALUES(6,'019421bc-aa7b-7000-8000-2cc23bca0ef8','default',4,'ready',0,0,NULL,NULL,NULL,NULL,1735747200123456,NULL,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"behind-the-route","note":"grüß \"dich\""}',X'00FF80626568696E642D7468652D726F757465');
INSERT INTO "postroom_outbox" VALUES(7,'019421bc-aa7b-7000-8000-89cfa92cd574','inbox:billing',0,'ready',0,0,NULL,NULL,NULL,NULL,1735747200123456,NULL,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"behind-the-consumer","note":"grüß \"dich\""}',X'00FF80626568696E642D7468652D636F6E73756D6572');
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
INSERT INTO "postroom_relay" VALUES('mailer',1735747200123456,3600000000,NULL,'{"mail": 1}');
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
INSERT INTO "postroom_version" VALUES('',X'0C95C7ECE1CE1A9750275EF1C6D7AD6B278F70D66592207783FFE7D58474CC01','billing',7776000000000,1,1735747200123456);
INSERT INTO "postroom_version" VALUES('',X'1FDE35425780FE0605DF9089A9671774743CC76DCADCC8D38247029EE63AFA0E','\x00rate:billing',1735747200123456,1,1735747200123456);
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
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',6);
COMMIT;
