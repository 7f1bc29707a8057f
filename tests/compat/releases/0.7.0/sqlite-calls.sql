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
INSERT INTO "postroom_outbox" VALUES(1,'01a2e1fa-6aa3-7697-aa20-99ff239bb73f','inbox:tasks',55,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'1','postroom:tasks:ship','postroom:tasks:ship','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as 6ed78eee-b0a7-5005-8312-432467ecb042','{"task-module":"tests.compat.task_calls"}',X'7B226F726465725F6964223A312C2263616C6C223A2264696573222C22686F6F6B223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(2,'01a2e1fa-6aa4-7ee8-9d10-0c7b0af4151b','inbox:tasks',13,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,'2','postroom:tasks:ship','postroom:tasks:ship','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as 0d30eb19-05e6-5968-8cfe-d06789e6e3d9','{"task-module":"tests.compat.task_calls"}',X'7B226F726465725F6964223A322C2263616C6C223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(3,'01a2e1fa-6aa4-7d41-bb45-31c2d623c508','inbox:tasks',62,'waiting',1,0,NULL,1735736400123456,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:tasks:pack','postroom:tasks:pack','application/json','the handler asked for a retry','{"task-module":"tests.compat.task_calls"}',X'7B2273746570223A312C2263616C6C223A227761697473227D');
INSERT INTO "postroom_outbox" VALUES(4,'01a2e1fa-6aa5-7874-b6a0-419d5ab4be35','inbox:tasks',24,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:reset_password','postroom:tasks:reset_password','application/json','RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 106, in reset_password
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as e8ca2206-5652-53fc-b50a-1b523cd9b61e','{"task-module":"tests.compat.task_calls","postroom-sensitive":"true"}',X'7B22746F6B656E223A227333637265742D746F6B656E227D');
INSERT INTO "postroom_outbox" VALUES(5,'e8ca2206-5652-53fc-b50a-1b523cd9b61e','inbox:tasks',50,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:reset_password:failed','postroom:tasks:reset_password:failed','application/json','RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 111, in revoke
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{"causation-id":"01a2e1fa-6aa5-7874-b6a0-419d5ab4be35","correlation-id":"01a2e1fa-6aa5-7874-b6a0-419d5ab4be35","task-module":"tests.compat.task_calls","postroom-sensitive":"true","task-error":"RuntimeError: (not shown, because the message is sensitive)"}',X'7B22746F6B656E223A227333637265742D746F6B656E227D');
INSERT INTO "postroom_outbox" VALUES(6,'6ed78eee-b0a7-5005-8312-432467ecb042','inbox:tasks',39,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'postroom:tasks:ship:failed','postroom:tasks:ship:failed','application/json','RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 87, in cancel_order
    self._act(hook)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")','{"causation-id":"01a2e1fa-6aa3-7697-aa20-99ff239bb73f","correlation-id":"01a2e1fa-6aa3-7697-aa20-99ff239bb73f","task-module":"tests.compat.task_calls","task-error":"RuntimeError: ausverkauft","task-key":"1"}',X'7B226F726465725F6964223A312C2263616C6C223A2264696573222C22686F6F6B223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(7,'0d30eb19-05e6-5968-8cfe-d06789e6e3d9','inbox:tasks',29,'waiting',1,0,NULL,1735736400123456,NULL,NULL,1735732800123456,NULL,NULL,'postroom:tasks:ship:failed','postroom:tasks:ship:failed','application/json','the handler asked for a retry','{"causation-id":"01a2e1fa-6aa4-7ee8-9d10-0c7b0af4151b","correlation-id":"01a2e1fa-6aa4-7ee8-9d10-0c7b0af4151b","task-module":"tests.compat.task_calls","task-error":"RuntimeError: ausverkauft","task-key":"2"}',X'7B226F726465725F6964223A322C2263616C6C223A2264696573227D');
INSERT INTO "postroom_outbox" VALUES(8,'01a2e1fa-6ad8-7b49-bfc4-88744b98cfb0','inbox:tasks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{"task-module":"tests.compat.task_calls"}',X'7B2273746570223A327D');
INSERT INTO "postroom_outbox" VALUES(9,'01a2e1fa-6ad8-7fea-a8da-9a8be7be6db7','inbox:tasks',59,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Köln','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{"task-module":"tests.compat.task_calls"}',X'7B2273746570223A332C2263697479223A224BC3B66C6E227D');
INSERT INTO "postroom_outbox" VALUES(10,'01a2e1fa-6ad8-7f15-b455-d72f365831e9','inbox:tasks',63,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'own-key','postroom:tasks:pack','postroom:tasks:pack','application/json',NULL,'{"task-module":"tests.compat.task_calls"}',X'7B2273746570223A347D');
INSERT INTO "postroom_outbox" VALUES(11,'01a2e1fa-6ad8-725f-822b-08ccf231791c','inbox:tasks',27,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'3','postroom:tasks:ship','postroom:tasks:ship','application/json',NULL,'{"task-module":"tests.compat.task_calls"}',X'7B226F726465725F6964223A337D');
INSERT INTO "postroom_outbox" VALUES(12,'01a2e1fa-6ad9-7ae7-8cdd-51d5be9f0b91','inbox:tasks',14,'scheduled',0,0,NULL,1735740000123456,1735740000123456,NULL,1735732800123456,NULL,NULL,'postroom:tasks:remind','postroom:tasks:remind','application/json',NULL,'{"note":"grüß dich","task-module":"tests.compat.task_calls"}',X'7B7D');
INSERT INTO "postroom_outbox" VALUES(13,'01a2e1fa-6ad9-7a12-946b-65b87c8021b2','inbox:mail',42,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'postroom:mail:send-invoice','postroom:mail:send-invoice','application/json',NULL,'{}',X'7B226E756D626572223A393030373139393235343734303939332C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C2263697479223A224BC3B66C6E205C22E6B3A8E696875C2220F09F93A6222C22746F74616C223A22392E3930222C2272617465223A302E31392C2269735F70616964223A66616C73652C2263757272656E6379223A22455552222C226973737565645F6174223A22323032352D30312D30315431343A30303A30302E3132333435362B30323A3030222C226475655F6F6E223A22323032352D30322D3031222C226F70656E735F6174223A2230393A33303A3030222C227465726D223A2250333044543153222C227369676E6174757265223A224150383D222C226C696E6573223A5B7B2261727469636C65223A22546565222C227072696365223A22342E3935227D5D2C227461786573223A7B223139223A22312E3538227D2C22706572696F64223A5B323032352C225131225D2C2274616773223A5B226578706F7274225D2C226D656469756D223A227061706572222C226E6F7465223A6E756C6C2C226578747261223A7B22616E79223A5B312C6E756C6C5D7D7D');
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
INSERT INTO "postroom_start" VALUES('tasks',X'070D2058F9F9B6DA5BD5F25B16824F5DAE90DEE3404CAF90601A49720C529CBF','postroom-probe-4997087d9d932859e426',0,1,1735732800123456);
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
INSERT INTO "postroom_worker" VALUES('host-11803-f1dbcaa2',1735732800123456,2,'{"name":"host-11803-f1dbcaa2","consumer":"tasks","host":"host","pid":11803,"version":"0.7.0.dev0","concurrency":8,"state":"stopped","started_at":0.047,"seen_at":0.0,"valid_seconds":20.0,"handlers":[{"type":"postroom:tasks:ship","handler":"ship","since":0.048,"succeeded":0,"failed":2,"total_seconds":0.011,"max_seconds":0.0058,"last_success_at":null,"last_failure_at":0.029,"last_error":"RuntimeError","last_failed_id":"01a2e1fa-6aa4-7ee8-9d10-0c7b0af4151b","module":"tests.compat.task_calls"},{"type":"postroom:tasks:ship:failed","handler":"ship:failed","since":0.048,"succeeded":0,"failed":1,"total_seconds":0.002,"max_seconds":0.002,"last_success_at":null,"last_failure_at":0.017,"last_error":"RuntimeError","last_failed_id":"6ed78eee-b0a7-5005-8312-432467ecb042","module":"tests.compat.task_calls"},{"type":"postroom:tasks:pack","handler":"pack","since":0.048,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.task_calls"},{"type":"postroom:tasks:remind","handler":"remind","since":0.048,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.task_calls"},{"type":"postroom:tasks:reset_password","handler":"reset_password","since":0.048,"succeeded":0,"failed":1,"total_seconds":0.0016,"max_seconds":0.0016,"last_success_at":null,"last_failure_at":0.032,"last_error":"RuntimeError","last_failed_id":"01a2e1fa-6aa5-7874-b6a0-419d5ab4be35","module":"tests.compat.task_calls"},{"type":"postroom:tasks:reset_password:failed","handler":"reset_password:failed","since":0.048,"succeeded":0,"failed":1,"total_seconds":0.0009,"max_seconds":0.0009,"last_success_at":null,"last_failure_at":0.023,"last_error":"RuntimeError","last_failed_id":"e8ca2206-5652-53fc-b50a-1b523cd9b61e","module":"tests.compat.task_calls"}],"running":[],"finished":[{"fingerprint":"4f8f9c79140356ae","type":"postroom:tasks:reset_password","handler":"reset_password","outcome":"failed","finished_at":0.032,"seconds":0.0016},{"fingerprint":"d0ceafcd0af203a9","type":"postroom:tasks:ship","handler":"ship","outcome":"failed","finished_at":0.03,"seconds":0.0058},{"fingerprint":"b9119aca4ee0d9f6","type":"postroom:tasks:ship","handler":"ship","outcome":"failed","finished_at":0.029,"seconds":0.0052},{"fingerprint":"55bfdd3c688ab21b","type":"postroom:tasks:pack","handler":"pack","outcome":"interrupted","finished_at":0.027,"seconds":0.0055},{"fingerprint":"27590ae234e13c15","type":"postroom:tasks:reset_password:failed","handler":"reset_password:failed","outcome":"failed","finished_at":0.023,"seconds":0.0009},{"fingerprint":"a5567acc1ed3338b","type":"postroom:tasks:ship:failed","handler":"ship:failed","outcome":"failed","finished_at":0.017,"seconds":0.002},{"fingerprint":"48986b6ed85b0fdd","type":"postroom:tasks:ship:failed","handler":"ship:failed","outcome":"interrupted","finished_at":0.016,"seconds":0.0021}],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',13);
COMMIT;
