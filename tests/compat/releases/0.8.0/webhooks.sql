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
INSERT INTO "postroom_inbox" VALUES('github',X'23F2B88D3025CCAB3DF1EF925A994FBDB802CCD8FA763FD1238EF29D2D1A55F7','postroom:webhook-id:62a2fed3d6e08c44835fce71f02210b1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('github',X'4374CF90BAAE682CECFE8A313229A857B77927B97CBB6F3D3BFD766F50141E38','postroom:webhook-body:32c5bba64a47c85b314bda6e2598569d',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('github',X'6CC855A2534563F1725AEC80F35E2DEA1C485A17A7DDE32BA65F31B2154E50C7','postroom:webhook-id:cba06b5736faf67e54b07b561eae9439',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('github',X'954488A12EF5F0789EBB4896F09CC606F2DEEEB60C3391FB27D9AC5C259571B3','postroom:webhook-body:17d51a89cdb623c5d5d61edf14e2899d',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('github',X'CBA06B5736FAF67E54B07B561EAE94395E774C517A7D910A54369E1263CCFBD4','old',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('standard',X'CBA06B5736FAF67E54B07B561EAE94395E774C517A7D910A54369E1263CCFBD4','old',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('stripe',X'CBA06B5736FAF67E54B07B561EAE94395E774C517A7D910A54369E1263CCFBD4','old',1735732800123456);
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
INSERT INTO "postroom_lane" VALUES('inbox:github',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:github',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:standard',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stripe',63,NULL,2);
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
INSERT INTO "postroom_outbox" VALUES(2,'pending','inbox:standard',57,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'invoice.paid','invoice.paid','application/json',NULL,'{}',X'7B226964223A202270656E64696E67222C202274797065223A2022696E766F6963652E70616964222C202263697479223A20224BC3B66C6E227D');
INSERT INTO "postroom_outbox" VALUES(4,'pending','inbox:stripe',57,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'invoice.paid','invoice.paid','application/json',NULL,'{}',X'7B226964223A202270656E64696E67222C202274797065223A2022696E766F6963652E70616964222C202263697479223A20224BC3B66C6E227D');
INSERT INTO "postroom_outbox" VALUES(6,'pending','inbox:github',57,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'invoice.paid','invoice.paid','application/json',NULL,'{}',X'7B226964223A202270656E64696E67222C202274797065223A2022696E766F6963652E70616964222C202263697479223A20224BC3B66C6E227D');
INSERT INTO "postroom_outbox" VALUES(7,'01a2f42f-45d1-7de1-96c0-6504065dc13b','inbox:webhooks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:webhooks:webhook','postroom:webhooks:webhook','application/json',NULL,'{"event":"shop.order-placed"}',X'7B2274797065223A202273686F702E6F726465722D706C61636564222C202274696D657374616D70223A2022323032372D30312D30385430373A32343A32382E3439373339372B30303A3030222C202264617461223A207B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D7D');
INSERT INTO "postroom_outbox" VALUES(8,'01a2f42f-45d3-77b9-8dcd-57f1c253c289','inbox:webhooks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:webhooks:webhook','postroom:webhooks:webhook','application/json',NULL,'{"event":"shop.shipped"}',X'7B2274797065223A202273686F702E73686970706564222C202274696D657374616D70223A2022323032372D30312D30385430373A32343A32382E3439393734332B30303A3030222C202264617461223A207B2263697479223A224BC3B66C6E227D7D');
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
INSERT INTO "postroom_start" VALUES('github',X'D83D8C912F37A9DB6AC923C06AB853337689465F1CEACAFE7C28ABB783C1C3C2','postroom-probe-2bfe733a26c2e46bce18',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('standard',X'CE2A33CC727CF409E508BCD3383B34961BE97CF88A78E3346D4E390E0E4DEC8F','postroom-probe-3d66bda267b771c34ffb',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('stripe',X'A348D8D87A8039005E0DF0FBAF054BA70B2EEC14C5FC647E51F5EA1C83D7FF65','postroom-probe-f7351082b797212d4e5c',0,1,1735732800123456);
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
INSERT INTO "postroom_worker" VALUES('host-15362-cac7cbd6',1735732800123456,2,'{"name":"host-15362-cac7cbd6","consumer":"standard","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.054,"seen_at":0.0,"valid_seconds":20.0,"handlers":[{"type":"invoice.paid","handler":"<lambda>","since":0.055,"succeeded":1,"failed":0,"total_seconds":0.0037,"max_seconds":0.0037,"last_success_at":0.024,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[{"fingerprint":"cba06b5736faf67e","type":"invoice.paid","handler":"<lambda>","outcome":"succeeded","finished_at":0.024,"seconds":0.0037}],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":1,"last_effect_at":0.024,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15362-37362b9b',1735732800123456,2,'{"name":"host-15362-37362b9b","consumer":"stripe","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.053,"seen_at":0.0,"valid_seconds":20.0,"handlers":[{"type":"invoice.paid","handler":"<lambda>","since":0.053,"succeeded":1,"failed":0,"total_seconds":0.0015,"max_seconds":0.0015,"last_success_at":0.022,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[{"fingerprint":"cba06b5736faf67e","type":"invoice.paid","handler":"<lambda>","outcome":"succeeded","finished_at":0.022,"seconds":0.0015}],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":1,"last_effect_at":0.022,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15362-e963f54c',1735732800123456,2,'{"name":"host-15362-e963f54c","consumer":"github","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.049,"seen_at":0.0,"valid_seconds":20.0,"handlers":[{"type":"invoice.paid","handler":"<lambda>","since":0.049,"succeeded":1,"failed":0,"total_seconds":0.0017,"max_seconds":0.0017,"last_success_at":0.02,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[{"fingerprint":"cba06b5736faf67e","type":"invoice.paid","handler":"<lambda>","outcome":"succeeded","finished_at":0.02,"seconds":0.0017}],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":1,"last_effect_at":0.02,"history":[],"pausing":[],"delays_starts":false}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',8);
COMMIT;
