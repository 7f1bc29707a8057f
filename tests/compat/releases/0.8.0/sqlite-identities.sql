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
INSERT INTO "postroom_outbox" VALUES(2,'01a2f42f-1df7-7981-b281-e253862feb80','inbox:billing',58,'dead',0,1,NULL,NULL,NULL,NULL,1735732800123456,1735732800123456,NULL,'shop.order-placed','shop.order.paid','application/json','it has no id by ids.body(''eventID''), so duplicates cannot be detected; unless the message is malformed, set `ids` on the consumer to take the id from elsewhere','{"Event-Id":"h-1","postroom-unidentified":"{\"id\": \"\", \"type\": \"shop.order-placed\", \"key\": null, \"version\": null, \"native_id\": null, \"has_placeholder_id\": true}"}',X'7B226576656E744964223A2022652D31222C20226E756D626572223A20313034312C2022616D6F756E74223A20392E392C20226E756C223A2022615C753030303062222C20226F72646572223A207B226C696E6573223A205B7B22736B75223A20224B5C75303066366C6E227D5D2C202273746570223A202233227D7D');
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
INSERT INTO "postroom_start" VALUES('billing',X'9A5458EA76E7B980650739B75C24752B13C1F7C32A958410BBA4674BB216E09E','postroom-probe-c45969a48a0787f1e2b9',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('class',X'DEF8B0EA6B506B0337221CFCBC2F11C270AD17564667B80CA4DE2D75A45D4625','postroom-probe-a61294b8f73777dd1e99',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('fraction',X'73AD90DA20D637EB51987817B7C352BA04D7836778D57AA8AD4209422F8DE9FC','postroom-probe-adf9ec24e7b9674d6261',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('function',X'9F03EC594C47B716E1AA320E0A0C8A1F070F1DBB78534D89C6226C6060815317','postroom-probe-771087c51dcf00e08c44',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('header',X'1F5FC858949F8672FF627834785D3D0B921DAF0B54C0E5D4D67913E62C062A73','postroom-probe-3d79a2d801c222a25670',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('integer',X'114281BF0288AEF464F111CA8D704405347C02DD38FE0724C513923819C613B3','postroom-probe-8c49575937cffeff61e2',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('joined',X'E4226665A810193E9BB515091895C48AC4CE20B3552394F9789B0626AAC4CDD9','postroom-probe-9eb3f8560dc2461c5068',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('long',X'AD67910B27B4FDD085DEF652A93269823D49B5682FE527511AEDE878393468DA','postroom-probe-7fd15b14c33e0ee8cd05',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('masstransit',X'F8DAF876667349B46BF9384DF439D1DFA51ECD6227EA94151A99E03C156E2358','postroom-probe-906804c79339e968a2b0',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('native',X'8E4609574819BCB75DB7F2A149721F18B5ED82C7E8E82E076B4DA638AD4944DB','postroom-probe-2182c56025fdfa65fb94',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('nservicebus',X'68CC75D2DEC448DED2BC82A50E48D6AE6EDB454A3A5399B1187D55E3DAAA2E4A','postroom-probe-fae4a14d23c103a0647b',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('nul',X'3D95ECFC76F1676CD5BF9E5237A0D5776D735241A21AF0D8369A0EE2B249A894','postroom-probe-b94166f0608b4c3c8062',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('path',X'C6422E94F62B84706811B834BBC820CB3173180DDF614DF1C40B1F2B3ADFEFBE','postroom-probe-14774474274d23394acc',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('position',X'61B31A6D78CE63E20B49CFF818077B486D4408D9428A407A4A0B60B7885C7C4F','postroom-probe-819b2046e830c110dd20',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('protobuf',X'8D21B2477731DCE75FF2C5E58C4ACEC269C2062BD4A1ADD40105914D207E9FD7','postroom-probe-f1797da7906f2ac5efd6',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('text',X'7A404A05EC178DEDB02E101E43D7B0AAC77CFBA554CB86A7582650DEA8898199','postroom-probe-c39047ab93fb901aee03',0,1,1735732800123456);
INSERT INTO "postroom_start" VALUES('type',X'1AF19445C3E6B290265C3AA4EA015BB1D288B24AB803C7A344D68760304A3A11','postroom-probe-8591d6e63b755df8025a',0,1,1735732800123456);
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
