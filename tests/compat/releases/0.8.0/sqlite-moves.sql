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
INSERT INTO "postroom_audit" VALUES(1,1735736400123456,'Zoë','pause','{"route": "inbox:billing", "reason": "a move has not finished; run `postroom move orders billing` again"}',1);
INSERT INTO "postroom_audit" VALUES(2,1735736400123456,'Zoë','pause','{"route": "inbox:orders", "reason": "a move has not finished; run `postroom move orders billing` again"}',1);
INSERT INTO "postroom_audit" VALUES(3,1735736400123456,'Zoë','move','{"from": "orders", "to": "billing", "types": ["paid"], "retires": false, "handlers": {"paid": "on_paid"}, "is_source": true, "is_target": true}',1);
INSERT INTO "postroom_audit" VALUES(4,1735736400123456,'Zoë','resume','{"route": "inbox:orders", "reason": "moved"}',1);
INSERT INTO "postroom_audit" VALUES(5,1735736400123456,'Zoë','resume','{"route": "inbox:billing", "reason": "moved"}',1);
INSERT INTO "postroom_audit" VALUES(6,1735736400123456,'Zoë','retire','{"consumer": "mailer"}',0);
INSERT INTO "postroom_audit" VALUES(7,1735736400123456,'Zoë','pause','{"route": "inbox:support", "reason": "a move has not finished; run `postroom move tickets support` again"}',1);
INSERT INTO "postroom_audit" VALUES(8,1735736400123456,'Zoë','pause','{"route": "inbox:tickets", "reason": "a move has not finished; run `postroom move tickets support` again"}',1);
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
INSERT INTO "postroom_inbox" VALUES('billing',X'D91FBB24809D1367E339B08C4FB888D2918D0755DD8DFF039C48581FCF3D97E3','019421bc-aa7b-7000-8000-4e724e52bbea',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('orders',X'D91FBB24809D1367E339B08C4FB888D2918D0755DD8DFF039C48581FCF3D97E3','019421bc-aa7b-7000-8000-4e724e52bbea',1735732800123456);
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
INSERT INTO "postroom_lane" VALUES('inbox:mailer',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:mailer',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:orders',0,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',1,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',2,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',3,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',4,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',5,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',6,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',7,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',8,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',9,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',10,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',11,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',12,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',13,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',14,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',15,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',16,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',17,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',18,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',19,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',20,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',21,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',22,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',23,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',24,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',25,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',26,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',27,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',28,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',29,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',30,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',31,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',32,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',33,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',34,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',35,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',36,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',37,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',38,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',39,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',40,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',41,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',42,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',43,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',44,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',45,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',46,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',47,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',48,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',49,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',50,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',51,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',52,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',53,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',54,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',55,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',56,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',57,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',58,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',59,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',60,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',61,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',62,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:orders',63,NULL,4);
INSERT INTO "postroom_lane" VALUES('inbox:stock',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:stock',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tickets',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('postroom:pause:1c2c3de8834417657a56764da1d83fc06cb4d7306d4ba3c2795f70e692ce0fcf',0,'Zoë
a move has not finished; run `postroom move tickets support` again
inbox:tickets',1735736400123456);
INSERT INTO "postroom_lane" VALUES('postroom:pause:394ad3642fed65a66d3d35f0acf2e32ce0b07ab377a6b0d1c9806d00b409777b',0,'Zoë
a move has not finished; run `postroom move tickets support` again
inbox:support',1735736400123456);
INSERT INTO "postroom_lane" VALUES('postroom:pause:3fa41c7009ea28659d5c77535203c9147c2e9abd02077b691b2fe9cedf20878e',0,NULL,1735736400123456);
INSERT INTO "postroom_lane" VALUES('postroom:pause:a99eab576adb941a4ce714965747e2d846ab45b99d175a4d92bb068b0a239504',0,NULL,1735736400123456);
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
INSERT INTO "postroom_outbox" VALUES(2,'019421bc-aa7b-7000-8000-5edd1832df25','inbox:billing',59,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'Köln','paid','orders','application/x-order',NULL,'{"postroom-moved-from":"orders","name":"moved","note":"grüß \"dich\""}',X'00FF806D6F766564');
INSERT INTO "postroom_outbox" VALUES(3,'019421bc-aa7b-7000-8000-f69fef509bc3','inbox:tickets',31,'ready',0,0,NULL,NULL,NULL,NULL,1735732800123456,NULL,'注文','asked','orders','application/x-order',NULL,'{"name":"unmoved","note":"grüß \"dich\""}',X'00FF80756E6D6F766564');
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
INSERT INTO "postroom_start" VALUES('orders',X'1108A8C81B7FDDDA696E5BA493BC0B3C7D299A1D2858B2128192CD14D6DA335C','postroom-probe-f3f15688ea4420ec7bd2',0,1,1735740000123456);
INSERT INTO "postroom_start" VALUES('orders',X'A93D74608339858FA33469C93A600CF4DD5267C626EE92710D984D908D5F9D85','postroom-probe-51f06102318f8d2fa0f3',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('stock',X'A1931107FE4BB8B588E619EC470C95889248E94E7854022CA71C2F072E52AADF','postroom-probe-29092b61b223800023e8',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('tickets',X'4D08D1D60BF4DEDE813A4AF6D941733E5D42D2754CEDB84C4E77685335E0BB8B','postroom-probe-91db2d290176c154db9c',0,1,1735732800123456);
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
INSERT INTO "postroom_version" VALUES('',X'08C4242B5F585628BB8CEF8EDE40E9895B8719EB8070AEE2D96613583EE3904A','stock',2592000000000,1,1735732800123456);
INSERT INTO "postroom_version" VALUES('',X'1C168ADB00D208E42F93314529F1FA9C0427EB63233CEDA95A5DB52B7012A719','orders',2592000000000,1,1735732800123456);
INSERT INTO "postroom_version" VALUES('',X'45A5C62241EEC841F042AEE5AE4626A40EA31E8393AA44D0F9CE801D0325AE5D','tickets',2592000000000,1,1735732800123456);
CREATE TABLE postroom_worker (
    name text not null,
    seen_at integer not null,
    heartbeats integer not null,
    report text not null,
    primary key (name)
);
INSERT INTO "postroom_worker" VALUES('host-15362-498a3c1d',1735732800123456,2,'{"name":"host-15362-498a3c1d","consumer":"tickets","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.02,"seen_at":0.0,"valid_seconds":37.5,"handlers":[{"type":"asked","handler":"on_asked","since":0.021,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15362-5fff9b13',1735732800123456,2,'{"name":"host-15362-5fff9b13","consumer":"stock","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.022,"seen_at":0.0,"valid_seconds":39.0,"handlers":[{"type":"counted","handler":"on_counted","since":0.022,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15362-69c999f9',1735740000123456,2,'{"name":"host-15362-69c999f9","consumer":"orders","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.024,"seen_at":0.0,"valid_seconds":43.0,"handlers":[{"type":"placed","handler":"on_placed","since":0.024,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":1,"last_effect_at":7200.025,"history":[{"type":"placed","handler":"on_placed","first_at":7200.024,"last_at":7200.0,"ids_until_at":7199.0,"last_success_at":null,"is_given_up":false},{"type":"paid","handler":"on_paid","first_at":7200.024,"last_at":7200.0,"ids_until_at":7199.0,"last_success_at":7200.009,"is_given_up":false}],"pausing":[],"delays_starts":false}');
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
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',3);
INSERT INTO "sqlite_sequence" VALUES('postroom_audit',8);
COMMIT;
