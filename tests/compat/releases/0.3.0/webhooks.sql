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
INSERT INTO "postroom_outbox" VALUES(7,'01a2bf52-ebee-7e41-a06e-a7bc2a9d8427','inbox:webhooks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:webhooks:webhook','postroom:webhooks:webhook','application/json',NULL,'{"event":"shop.order-placed"}',X'7B2274797065223A202273686F702E6F726465722D706C61636564222C202274696D657374616D70223A2022323032362D31322D32395430313A30333A33322E3333343633352B30303A3030222C202264617461223A207B2263697479223A224BC3B66C6E222C2276657273696F6E223A372C22637573746F6D6572223A2230303030303030302D303030302D303030302D303030302D303030303030303030303031222C22746F74616C223A22392E3930222C22706C616365645F6174223A22323032352D30312D30315431323A30303A30302E3132333435365A222C227369676E6174757265223A224150383D227D7D');
INSERT INTO "postroom_outbox" VALUES(8,'01a2bf52-ebef-7660-8fb9-447ec35289ce','inbox:webhooks',62,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Zürich','postroom:webhooks:webhook','postroom:webhooks:webhook','application/json',NULL,'{"event":"shop.shipped"}',X'7B2274797065223A202273686F702E73686970706564222C202274696D657374616D70223A2022323032362D31322D32395430313A30333A33322E3333353733312B30303A3030222C202264617461223A207B2263697479223A224BC3B66C6E227D7D');
CREATE TABLE postroom_relay (
    name text primary key,
    seen_at integer not null,
    lease integer not null,
    suspected_at integer,
    routes text not null
) without rowid;
CREATE TABLE postroom_schema (
    version integer primary key,
    name text not null,
    applied_at integer not null
);
INSERT INTO "postroom_schema" VALUES(-3,'0003_sent_key_index',1735732800123456);
INSERT INTO "postroom_schema" VALUES(-2,'0002_failures',1735732800123456);
INSERT INTO "postroom_schema" VALUES(1,'0001_first_tables',1735732800123456);
CREATE TABLE postroom_start (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    attempt integer not null,
    count integer not null,
    started_at integer not null,
    primary key (consumer, message_key)
) without rowid;
INSERT INTO "postroom_start" VALUES('github',X'501BF429B305E1B70EBDB93D2F05E109C6A8E9FF8F661A716573E516BB090939','postroom-probe-e51da599e54edea07fb3',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('standard',X'D40B4F554311D5B03B27B905CA1FB17EFD26824C2B1B6915E5C38D91DCAE8F23','postroom-probe-dbe0fb6cf42c3905b32a',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('stripe',X'40D8140E336B855F0BA9F7320DC97027D07D6B350E71B2483B9E450C3831F4AC','postroom-probe-e370e6211880f694ff6e',0,1,1735732800123456);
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
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',8);
COMMIT;
