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
INSERT INTO "postroom_audit" VALUES(1,1735732801123456,'Zoë','discard','{"ids": ["019421bc-aa7b-7000-8000-1fcc4b37141c"]}',2);
INSERT INTO "postroom_audit" VALUES(2,1735732801123456,'Zoë','replay','{"states": ["sent"], "ids": ["019421bc-aa7b-7000-8000-ae94da4c1a6f"], "route": "default", "positions_kept": true}',1);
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
INSERT INTO "postroom_failure" VALUES(1,1735732801123456,1,X'234154D65084A7131A96A58EB5C4BFD1AE362F1A2BCFCC37BFA31EC69B7B60F0','default','retry','später');
INSERT INTO "postroom_failure" VALUES(2,1735732801123456,NULL,X'234154D65084A7131A96A58EB5C4BFD1AE362F1A2BCFCC37BFA31EC69B7B60F0','inbox:billing','dead','ungültig');
CREATE TABLE postroom_inbox (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    handled_at integer not null,
    primary key (consumer, message_key)
) without rowid;
INSERT INTO "postroom_inbox" VALUES('billing',X'678E63E1A20FD2823E20C5D64E5D7EE9DC5387CC33EA2B1F5663901BD35DA158','fremd-ü',1735732801123456);
INSERT INTO "postroom_inbox" VALUES('billing',X'6F9673D120A25782D92221930109F1AB9770BE25AA5E754F2D18C51F71D717BD','019421bc-aa7b-7000-8000-1fcc4b37141c',1735732801123456);
INSERT INTO "postroom_inbox" VALUES('billing',X'8D6DA623402B7D4431DCB06F6E8CD15DCF740E0EE118C14C8F9FAF7123CDBAF3','019421bc-aa7b-7000-8000-7afbb3347fb7',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('ledger',X'74FCB1A8402741777018E57B01C7CF8B0910932D94F48E7E98D20AA829948276','019421bc-aa7b-7000-8000-12ddae32c9fd',1735732801123456);
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
INSERT INTO "postroom_lane" VALUES('default',0,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',1,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',2,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',3,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',4,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',5,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',6,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',7,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',8,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',9,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',10,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',11,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',12,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',13,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',14,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',15,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',16,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',17,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',18,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',19,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',20,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',21,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',22,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',23,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',24,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',25,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',26,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',27,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',28,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',29,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',30,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',31,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',32,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',33,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',34,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',35,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',36,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',37,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',38,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',39,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',40,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',41,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',42,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',43,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',44,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',45,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',46,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',47,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',48,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',49,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',50,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',51,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',52,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',53,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',54,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',55,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',56,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',57,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',58,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',59,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',60,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',61,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',62,'killed',1);
INSERT INTO "postroom_lane" VALUES('default',63,'killed',1);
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
INSERT INTO "postroom_outbox" VALUES(1,'019421bc-aa7b-7000-8000-7afbb3347fb7','default',59,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"sent","note":"grüß \"dich\""}',X'00FF8073656E74');
INSERT INTO "postroom_outbox" VALUES(2,'019421bc-aa7b-7000-8000-fd807f2c6e35','default',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-1","note":"grüß \"dich\""}',X'00FF8072656164792D31');
INSERT INTO "postroom_outbox" VALUES(3,'019421bc-aa7b-7000-8000-03e40e019821','default',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-2","note":"grüß \"dich\""}',X'00FF8072656164792D32');
INSERT INTO "postroom_outbox" VALUES(4,'019421bc-aa7b-7000-8000-0844b8e4d606','default',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-3","note":"grüß \"dich\""}',X'00FF8072656164792D33');
INSERT INTO "postroom_outbox" VALUES(5,'019421bc-aa7b-7000-8000-89bf6dea4a81','default',55,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"keyless","note":"grüß \"dich\""}',X'00FF806B65796C657373');
INSERT INTO "postroom_outbox" VALUES(6,'019421bc-aa7b-7000-8000-80cfa3e7f28d','default',58,'waiting',1,1,NULL,1735736401123456,NULL,NULL,1735732800123456,NULL,'it''s','shop.order-placed','orders','application/x-order','später','{"name":"waiting","note":"grüß \"dich\""}',X'00FF8077616974696E67');
INSERT INTO "postroom_outbox" VALUES(7,'019421bc-aa7b-7000-8000-95d26d3b1972','default',58,'held',1,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'it''s','shop.order-placed','orders','application/x-order',NULL,'{"name":"held-by-waiting","note":"grüß \"dich\""}',X'00FF8068656C642D62792D77616974696E67');
INSERT INTO "postroom_outbox" VALUES(8,'019421bc-aa7b-7000-8000-bbe7d3d2e328','default',26,'dead',1,1,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'ключ','shop.order-placed','orders','application/x-order','zu groß','{"name":"parked","note":"grüß \"dich\""}',X'00FF807061726B6564');
INSERT INTO "postroom_outbox" VALUES(9,'019421bc-aa7b-7000-8000-535e31d47436','default',26,'held',1,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'ключ','shop.order-placed','orders','application/x-order',NULL,'{"name":"held-by-parked","note":"grüß \"dich\""}',X'00FF8068656C642D62792D7061726B6564');
INSERT INTO "postroom_outbox" VALUES(10,'019421bc-aa7b-7000-8000-28a3a5e81d1e','default',59,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'Köln','shop.order-placed','orders','application/x-order','ungültig','{"name":"dead","note":"grüß \"dich\""}',X'00FF8064656164');
INSERT INTO "postroom_outbox" VALUES(13,'019421bc-aa7b-7000-8000-6aef76c6cb35','default',39,'scheduled',0,0,1099511627776,1735736400123456,1735736400123456,1739332800123456,1735732800123456,NULL,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"scheduled","note":"grüß \"dich\""}',X'00FF807363686564756C6564');
INSERT INTO "postroom_outbox" VALUES(14,'019421bc-aa7b-7000-8000-7afbb3347fb7','inbox:billing',59,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'Köln','shop.order-placed','orders','application/x-order',NULL,'{"name":"sent","note":"grüß \"dich\""}',X'00FF8073656E74');
INSERT INTO "postroom_outbox" VALUES(15,'019421bc-aa7b-7000-8000-fd807f2c6e35','inbox:billing',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-1","note":"grüß \"dich\""}',X'00FF8072656164792D31');
INSERT INTO "postroom_outbox" VALUES(16,'019421bc-aa7b-7000-8000-03e40e019821','inbox:billing',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-2","note":"grüß \"dich\""}',X'00FF8072656164792D32');
INSERT INTO "postroom_outbox" VALUES(17,'019421bc-aa7b-7000-8000-0844b8e4d606','inbox:billing',29,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文-📦','shop.order-placed','orders','application/x-order',NULL,'{"name":"ready-3","note":"grüß \"dich\""}',X'00FF8072656164792D33');
INSERT INTO "postroom_outbox" VALUES(18,'019421bc-aa7b-7000-8000-89bf6dea4a81','inbox:billing',55,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"keyless","note":"grüß \"dich\""}',X'00FF806B65796C657373');
INSERT INTO "postroom_outbox" VALUES(19,'019421bc-aa7b-7000-8000-80cfa3e7f28d','inbox:billing',58,'waiting',1,1,NULL,1735736401123456,NULL,NULL,1735732800123456,NULL,'it''s','shop.order-placed','orders','application/x-order','später','{"name":"waiting","note":"grüß \"dich\""}',X'00FF8077616974696E67');
INSERT INTO "postroom_outbox" VALUES(20,'019421bc-aa7b-7000-8000-95d26d3b1972','inbox:billing',58,'held',1,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'it''s','shop.order-placed','orders','application/x-order',NULL,'{"name":"held-by-waiting","note":"grüß \"dich\""}',X'00FF8068656C642D62792D77616974696E67');
INSERT INTO "postroom_outbox" VALUES(21,'019421bc-aa7b-7000-8000-bbe7d3d2e328','inbox:billing',26,'dead',1,1,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'ключ','shop.order-placed','orders','application/x-order','zu groß','{"name":"parked","note":"grüß \"dich\""}',X'00FF807061726B6564');
INSERT INTO "postroom_outbox" VALUES(22,'019421bc-aa7b-7000-8000-535e31d47436','inbox:billing',26,'held',1,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'ключ','shop.order-placed','orders','application/x-order',NULL,'{"name":"held-by-parked","note":"grüß \"dich\""}',X'00FF8068656C642D62792D7061726B6564');
INSERT INTO "postroom_outbox" VALUES(23,'019421bc-aa7b-7000-8000-28a3a5e81d1e','inbox:billing',59,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,'Köln','shop.order-placed','orders','application/x-order','ungültig','{"name":"dead","note":"grüß \"dich\""}',X'00FF8064656164');
INSERT INTO "postroom_outbox" VALUES(25,'019421bc-aa7b-7000-8000-ae94da4c1a6f','inbox:billing',3,'sent',0,0,NULL,NULL,NULL,NULL,1735732800123456,1735732801123456,NULL,'shop.order-placed','orders','application/x-order',NULL,'{"name":"replayed","note":"grüß \"dich\""}',X'00FF807265706C61796564');
INSERT INTO "postroom_outbox" VALUES(26,'019421bc-aa7b-7000-8000-ae94da4c1a6f','default',3,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,NULL,'shop.order-placed','orders','application/x-order','[postroom-replay]','{"name":"replayed","note":"grüß \"dich\""}',X'00FF807265706C61796564');
INSERT INTO "postroom_outbox" VALUES(27,'019421bc-aa7b-7000-8000-f16fb750ae98','inbox:ledger',62,'waiting',0,0,3,1735732801373456,NULL,NULL,1735732801123456,NULL,'Zürich','shop.order-placed','orders','application/x-order','waits for version 2 of Zürich','{"name":"version-3","note":"grüß \"dich\""}',X'00FF8076657273696F6E2D33');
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
INSERT INTO "postroom_relay" VALUES('killed',1735732801123456,60000000,NULL,'{"default": 1}');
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
INSERT INTO "postroom_start" VALUES('billing',X'3BD3CBEB3A70990DCBCA2213678EDF851CE3138D9FBC1A3CA06B2171A2A0B4FE','postroom-probe-2d97be8533482cb7654a',0,1,1735732801123456);
INSERT INTO "postroom_start" VALUES('billing',X'BCD06AC9CB55AE24FBFF04418DF9FB38BDD5BB6615390DD309AADD874CFF48B0','crashing',1,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('ledger',X'53D890F232DCF0629D4A3B893F4C0F33D92952B8CE2A4089A2A3BD93F862A26E','postroom-probe-cc49f0d28bc40774a398',0,1,1735732801123456);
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
INSERT INTO "postroom_version" VALUES('ledger',X'4251685E06CAB635578C72B1F5F221E9840A05AC4D8F2404BE4177AA87F9907D','Zürich',1,1,1735732801123456);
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',27);
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',2);
COMMIT;
