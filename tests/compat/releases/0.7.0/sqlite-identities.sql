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
INSERT INTO "postroom_inbox" VALUES('class',X'5B3975651C3CAB92D044C096DC30A1C2D9525497457472DE48C51ECB363D1F4A','own',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('fraction',X'1B5C15D377F5E8D01D00A7C34E882C5395DB95FD3BA73C7725131C86FDB7AE0A','9.9',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('function',X'3DEFC6E632408E5AEDDE2B902592F83619B5BCC005ECC325BA3CD0EEF4FD1A25','f-1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('header',X'54F50AFF0C05F509A804604B776C85A23969272C57B2F3054B6E05C7FC6E543F','h-1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('integer',X'8C6C42F379F08F03B79653A3230ABD5E8079999435030FD8CA703AE35FE9B37A','1041',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('joined',X'F45FA96AB05B711382350642966632A0CB8E2B9A5FF65D9E98813691B79FEBF6','shop.order.paid:paid:1041',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('long',X'A8ED6BCBD241DC25AD6BDAD0EE34655DF2CA7885A8790C6E9630ACE7F2BB68C1','üüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü~9e688befcfefb604c973c562161b1766040d2b576e5c52fe660be91c72776c5f',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('masstransit',X'A461B472CB41A9EC3DEE5C90CF8E4A78252C9D82319ADF75830031B8C309BFC6','m-1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('native',X'94DE8FFFA71592197BC989AD2E8DD36C53A67CCCE37227899741321EFCD24796','orders/0/17@1735732800123',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('nservicebus',X'51AEEA8FFA05D2620D35C87463465885E77DF13171D5708746DF1A9F36D47F35','n-1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('nul',X'05F7C5D799B637D0DFE0996DAAA0F12DF1E1E06D4A5ED3F7F8A39F41BE81C222','a\x00b~59b271ae1bbcb1d31d41929817f4b16fb439eb4f31520b5ad1d5ce98920a7138',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('path',X'430B4FC55E4EF14911B1E8A24F18FB804F0B6DFC6C0BA3E27D1F14D5F9276AA6','Köln',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('position',X'94DE8FFFA71592197BC989AD2E8DD36C53A67CCCE37227899741321EFCD24796','orders/0/17@1735732800123',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('protobuf',X'1E114E18046B4A7BB861D89A7E41AB538B01A00A66635FC2C2E5C4EB5DBFCB56','Köln:2',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('text',X'B94F523196AAACD8BDB9EF0D8CF2E1D8F9B766AB5097F086FF541B7112699B7B','e-1',1735732800123456);
INSERT INTO "postroom_inbox" VALUES('type',X'5B3975651C3CAB92D044C096DC30A1C2D9525497457472DE48C51ECB363D1F4A','own',1735732800123456);
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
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
INSERT INTO "postroom_outbox" VALUES(1,'orders/0/17@1735732800123','inbox:billing',49,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'shop.order-placed','shop.order.paid','application/json','it has no id by ids.body(''eventID''), so duplicates cannot be detected; unless the message is malformed, set `ids` on the consumer to take the id from elsewhere','{"Event-Id":"h-1","postroom-unidentified":"{\"id\": \"\", \"type\": \"shop.order-placed\", \"key\": null, \"version\": null, \"native_id\": \"orders/0/17@1735732800123\", \"has_placeholder_id\": true}"}',X'7B226576656E744964223A2022652D31222C20226E756D626572223A20313034312C2022616D6F756E74223A20392E392C20226E756C223A2022615C753030303062222C20226F72646572223A207B226C696E6573223A205B7B22736B75223A20224B5C75303066366C6E227D5D2C202273746570223A202233227D7D');
INSERT INTO "postroom_outbox" VALUES(2,'01a2e1fa-a4c0-7e3b-bb3a-6335eaeedf96','inbox:billing',54,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'shop.order-placed','shop.order.paid','application/json','it has no id by ids.body(''eventID''), so duplicates cannot be detected; unless the message is malformed, set `ids` on the consumer to take the id from elsewhere','{"Event-Id":"h-1","postroom-unidentified":"{\"id\": \"\", \"type\": \"shop.order-placed\", \"key\": null, \"version\": null, \"native_id\": null, \"has_placeholder_id\": true}"}',X'7B226576656E744964223A2022652D31222C20226E756D626572223A20313034312C2022616D6F756E74223A20392E392C20226E756C223A2022615C753030303062222C20226F72646572223A207B226C696E6573223A205B7B22736B75223A20224B5C75303066366C6E227D5D2C202273746570223A202233227D7D');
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
INSERT INTO "postroom_start" VALUES('billing',X'F5DA57DAA2BD918039DC5EAC29E7825D552FF40A7038D0DBC8D01BC987589AD4','postroom-probe-0796112204e0988b10c0',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('class',X'83F13C69550DC82DE9B81D642E643F456B8EB68C6F29DB606D8CA80B78184243','postroom-probe-9e79d7c0e48c8f9c2d5c',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('fraction',X'C3EB8D1EE3D91BAC6F59C86807DB34CF904B7C9626316F52823E15B3B43461EB','postroom-probe-ed8b750cc11c4d583bc3',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('function',X'4573EB5532FD4876114359E7D30F4B819B9AD8D859766FEE7DF1AAA73C86E0D8','postroom-probe-7c1b41a471d7bab6ba4b',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('header',X'C8B890F860546526EA0517936004CF5BC179BD209BB7D8E7139712FDB146614C','postroom-probe-e41e738d37c885db5d84',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('integer',X'1461CF541A22C116933D3D879ED9C3649BD63BF1D6EC5FC692BAFA065C634E60','postroom-probe-7608a4abc9fceb6d1686',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('joined',X'2837314064CE5B7AE56FF17D0E6E17CBD6D8326CDD9A2173EE23F74B996D2054','postroom-probe-9cf23abef2260a72ebf2',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('long',X'5444CB79C6A1C51EDDD81841EBFBCE39C0DE4513DEBD3214F3C6AB0A16DF6AE9','postroom-probe-68a4dbb41edfe4da16c6',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('masstransit',X'708DA968DD62811AF33304A1F66EAABD88E8C6433324D4D59C35BBCD46170FCA','postroom-probe-f56a42a26091c0f66ce6',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('native',X'58642ACABCDE30237DB8435D1266750BE72E0F65C164C6D9CD4CFD363D054778','postroom-probe-61046199b96e1ed60b8f',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('nservicebus',X'5E89CA3F5E275A499C6E19D5B00BC1C199F381FE1E790062E8CD2B4DD0727E8A','postroom-probe-d8c59cbb5c22dab4b178',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('nul',X'5DA91E06AEA70E15B422D508C2F25EEA5DE54D804DEB737EAE0D73B651C78D05','postroom-probe-5d3d7d5831e2a61a89f7',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('path',X'6D350E868FD0A1A9623EC63ACA40DCF2F367F7AF80818DB791B785D098150FAC','postroom-probe-958c90527c96084206e2',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('position',X'C30914A039DA778EBD969D68E8EE49696406CC7D06EA54DCDDFA60EAAD4B1AC4','postroom-probe-25cb46bb2e227941a9c1',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('protobuf',X'12887EFD5A86AA34584A39812BDF4471813B3F072C8404B43848A10C90F9B352','postroom-probe-0edb5c5aae2bfde14c4c',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('text',X'375EBB885ACB825D57B3CAE0A927F3388C68E0F5F62D2444EC3E38AE8A0CDB20','postroom-probe-0bc8be74aa959206a98d',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('type',X'9E07ADA75ECF0E055DA05BBA47CBA77641C489443B51CC7431DA478CA03BBE35','postroom-probe-8a7657e13e5986e9b5ea',0,1,1735732800123456);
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
COMMIT;
