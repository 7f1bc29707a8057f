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
INSERT INTO "postroom_outbox" VALUES(1,'01a2cbcd-ebcc-7e7e-bd27-8a0af2122a31','inbox:tasks',55,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'1','postroom:tasks:ship','postroom:tasks:ship','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{}',X'7B226F726465725F6964223A312C2263616C6C223A2264696573222C22686F6F6B223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(2,'01a2cbcd-ebd1-7ab8-a21a-1b5171d18fa6','inbox:tasks',13,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'2','postroom:tasks:ship','postroom:tasks:ship','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{}',X'7B226F726465725F6964223A322C2263616C6C223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(3,'01a2cbcd-ebd2-7e5b-ae65-1d9ccd6aa71a','inbox:tasks',62,'waiting',1,0,NULL,1735736400123456,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:tasks:pack','postroom:tasks:pack','application/json','the handler asked for a retry','{}',X'7B2273746570223A312C2263616C6C223A227761697473227D');
INSERT INTO "postroom_outbox" VALUES(4,'01a2cbcd-ebd2-7500-8184-5f3e62f6be26','inbox:tasks',37,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:reset_password','postroom:tasks:reset_password','application/json','RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 106, in reset_password
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{"postroom-sensitive":"true"}',X'7B22746F6B656E223A227333637265742D746F6B656E227D');
INSERT INTO "postroom_outbox" VALUES(5,'01a2cbcd-ebf5-7bd8-afd3-00404b22cb4d','inbox:tasks',20,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:reset_password:failed','postroom:tasks:reset_password:failed','application/json','RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 111, in revoke
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{"causation-id":"01a2cbcd-ebd2-7500-8184-5f3e62f6be26","correlation-id":"01a2cbcd-ebd2-7500-8184-5f3e62f6be26","task-error":"RuntimeError: (not shown, because the message is sensitive)","postroom-sensitive":"true"}',X'7B22746F6B656E223A227333637265742D746F6B656E227D');
INSERT INTO "postroom_outbox" VALUES(6,'01a2cbcd-ebff-72bf-a8f2-dda531c1c047','inbox:tasks',23,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:ship:failed','postroom:tasks:ship:failed','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 87, in cancel_order
    self._act(hook)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{"causation-id":"01a2cbcd-ebcc-7e7e-bd27-8a0af2122a31","correlation-id":"01a2cbcd-ebcc-7e7e-bd27-8a0af2122a31","task-error":"RuntimeError: ausverkauft"}',X'7B226F726465725F6964223A312C2263616C6C223A2264696573222C22686F6F6B223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(7,'01a2cbcd-ec06-78d5-92d9-2f6605c929de','inbox:tasks',7,'waiting',1,0,NULL,1735736400123456,NULL,NULL,1735732800123456,NULL,NULL,'postroom:tasks:ship:failed','postroom:tasks:ship:failed','application/json','the handler asked for a retry','{"causation-id":"01a2cbcd-ebd1-7ab8-a21a-1b5171d18fa6","correlation-id":"01a2cbcd-ebd1-7ab8-a21a-1b5171d18fa6","task-error":"RuntimeError: ausverkauft"}',X'7B226F726465725F6964223A322C2263616C6C223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(8,'01a2cbcd-ec28-7cd7-bb24-2bd16a1635ba','inbox:tasks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{}',X'7B2273746570223A327D');
INSERT INTO "postroom_outbox" VALUES(9,'01a2cbcd-ec28-70ed-8faf-635c29331da3','inbox:tasks',59,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Köln','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{}',X'7B2273746570223A332C2263697479223A224BC3B66C6E227D');
INSERT INTO "postroom_outbox" VALUES(10,'01a2cbcd-ec29-7cb6-8689-cccd3e98e201','inbox:tasks',63,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'own-key','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{}',X'7B2273746570223A347D');
INSERT INTO "postroom_outbox" VALUES(11,'01a2cbcd-ec29-7efc-b0d8-ab485b1019bf','inbox:tasks',27,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'3','postroom:tasks:ship','postroom:tasks:ship','application/json',NULL,'{}',X'7B226F726465725F6964223A337D');
INSERT INTO "postroom_outbox" VALUES(12,'01a2cbcd-ec29-72e2-b01b-9f23a5290078','inbox:tasks',7,'scheduled',0,0,NULL,1735740000123456,1735740000123456,NULL,1735732800123456,NULL,NULL,'postroom:tasks:remind','postroom:tasks:remind','application/json',NULL,'{"note":"grüß dich"}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(13,'01a2cbcd-ec2d-7fc6-b48d-5a902f03982b','inbox:mail',14,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'postroom:mail:send-invoice','postroom:mail:send-invoice','application/json',NULL,'{}',X'7B226E756D626572223A393030373139393235343734303939332C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C2263697479223A224BC3B66C6E205C22E6B3A8E696875C2220F09F93A6222C22746F74616C223A22392E3930222C2272617465223A302E31392C2269735F70616964223A66616C73652C2263757272656E6379223A22455552222C226973737565645F6174223A22323032352D30312D30315431343A30303A30302E3132333435362B30323A3030222C226475655F6F6E223A22323032352D30322D3031222C226F70656E735F6174223A2230393A33303A3030222C227465726D223A2250333044543153222C227369676E6174757265223A224150383D222C226C696E6573223A5B7B2261727469636C65223A22546565222C227072696365223A22342E3935227D5D2C227461786573223A7B223139223A22312E3538227D2C22706572696F64223A5B323032352C225131225D2C2274616773223A5B226578706F7274225D2C226D656469756D223A227061706572222C226E6F7465223A6E756C6C2C226578747261223A7B22616E79223A5B312C6E756C6C5D7D7D');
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
INSERT INTO "postroom_start" VALUES('tasks',X'2939DE39FB0BBD63EB385D9D37B063F05F0880CB6935C4DA6E8C770DB89A65DD','postroom-probe-56607aabb0ff473befd3',0,1,1735732800123456);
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
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',13);
COMMIT;
