PRAGMA journal_mode = wal;
PRAGMA application_id = 1349481332;
PRAGMA user_version = 1;
BEGIN TRANSACTION;
CREATE TABLE consumer (
    name    TEXT    NOT NULL PRIMARY KEY,
    grp     TEXT    NOT NULL,
    seen_at INTEGER NOT NULL,
    lease   INTEGER NOT NULL
) WITHOUT ROWID;
INSERT INTO "consumer" VALUES('2a8bc1a9aee84d2088dca7fcf57bbb34','billing',1735732800123456,15000000);
CREATE TABLE dead_letter (
    grp          TEXT    NOT NULL,
    position     INTEGER NOT NULL,
    topic        TEXT    NOT NULL,
    key          TEXT,
    id           TEXT    NOT NULL,
    type         TEXT    NOT NULL,
    version      INTEGER,
    content_type TEXT    NOT NULL,
    payload      BLOB    NOT NULL,
    headers      TEXT    NOT NULL,
    deliver_at   INTEGER,
    expires_at   INTEGER,
    reason       TEXT    NOT NULL,
    attempts     INTEGER NOT NULL,
    died_at      INTEGER NOT NULL,
    PRIMARY KEY (grp, position)
);
INSERT INTO "dead_letter" VALUES('billing',2,'orders','Köln','019421bc-aa7b-7000-8000-28a3a5e81d1e','shop.order-placed',1099511627776,'application/x-order',X'00FF8064656164','{"name": "dead", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,'ungültig',1,1735732800123456);
CREATE TABLE delivery (
    grp        TEXT    NOT NULL,
    position   INTEGER NOT NULL,
    topic      TEXT    NOT NULL,
    key        TEXT,
    state      TEXT    NOT NULL CHECK (state IN ('behind', 'ready', 'out', 'delayed')),
    owner      TEXT,
    free_at    INTEGER NOT NULL DEFAULT 0,
    attempts   INTEGER NOT NULL DEFAULT 0,
    handed_out INTEGER NOT NULL DEFAULT 0,
    last_error TEXT,
    PRIMARY KEY (grp, position),
    CHECK ((state = 'out') = (owner IS NOT NULL))
) WITHOUT ROWID;
INSERT INTO "delivery" VALUES('billing',3,'orders','it''s','delayed',NULL,1735736400123456,1,1,'später');
INSERT INTO "delivery" VALUES('billing',4,'orders','it''s','behind',NULL,0,0,0,NULL);
INSERT INTO "delivery" VALUES('billing',5,'orders','注文-📦','out','2a8bc1a9aee84d2088dca7fcf57bbb34',0,0,1,NULL);
INSERT INTO "delivery" VALUES('billing',6,'orders','注文-📦','behind',NULL,0,0,0,NULL);
INSERT INTO "delivery" VALUES('billing',7,'orders',NULL,'ready',NULL,0,0,0,NULL);
CREATE TABLE group_topic (
    grp        TEXT    NOT NULL,
    topic      TEXT    NOT NULL,
    created_at INTEGER NOT NULL,
    PRIMARY KEY (grp, topic)
) WITHOUT ROWID;
INSERT INTO "group_topic" VALUES('billing','orders',1735732800123456);
CREATE TABLE message (
    position     INTEGER PRIMARY KEY AUTOINCREMENT,
    topic        TEXT    NOT NULL,
    key          TEXT,
    id           TEXT    NOT NULL,
    type         TEXT    NOT NULL,
    version      INTEGER,
    content_type TEXT    NOT NULL,
    payload      BLOB    NOT NULL,
    headers      TEXT    NOT NULL,      -- JSON object, text to text
    deliver_at   INTEGER,
    expires_at   INTEGER,
    sent_at      INTEGER NOT NULL,
    only_grp     TEXT                   -- a replayed dead letter: for this group alone
);
INSERT INTO "message" VALUES(1,'orders','Köln','019421bc-aa7b-7000-8000-7afbb3347fb7','shop.order-placed',1099511627776,'application/x-order',X'00FF8073656E74','{"name": "sent", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(2,'orders','Köln','019421bc-aa7b-7000-8000-28a3a5e81d1e','shop.order-placed',1099511627776,'application/x-order',X'00FF8064656164','{"name": "dead", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(3,'orders','it''s','019421bc-aa7b-7000-8000-80cfa3e7f28d','shop.order-placed',1099511627776,'application/x-order',X'00FF8077616974696E67','{"name": "waiting", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(4,'orders','it''s','019421bc-aa7b-7000-8000-95d26d3b1972','shop.order-placed',1099511627776,'application/x-order',X'00FF8068656C642D62792D77616974696E67','{"name": "held-by-waiting", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(5,'orders','注文-📦','019421bc-aa7b-7000-8000-fd807f2c6e35','shop.order-placed',1099511627776,'application/x-order',X'00FF8072656164792D31','{"name": "ready-1", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(6,'orders','注文-📦','019421bc-aa7b-7000-8000-03e40e019821','shop.order-placed',1099511627776,'application/x-order',X'00FF8072656164792D32','{"name": "ready-2", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(7,'orders',NULL,'019421bc-aa7b-7000-8000-89bf6dea4a81','shop.order-placed',1099511627776,'application/x-order',X'00FF806B65796C657373','{"name": "keyless", "note": "gr\u00fc\u00df \"dich\""}',1735732800123456,7258118400000000,1735732800123456,NULL);
INSERT INTO "message" VALUES(8,'unclaimed',NULL,'019421bc-aa7b-7000-8000-555e89803b3a','shop.order-placed',NULL,'application/x-order',X'00FF80756E636C61696D6564','{"name": "unclaimed", "note": "gr\u00fc\u00df \"dich\""}',NULL,NULL,1735732800123456,NULL);
CREATE INDEX group_topic_by_topic ON group_topic (topic, grp);
CREATE INDEX delivery_by_key ON delivery (grp, key, position) WHERE key IS NOT NULL;
CREATE INDEX delivery_ready ON delivery (grp, topic, position) WHERE state = 'ready';
CREATE INDEX delivery_delayed ON delivery (grp, free_at) WHERE state = 'delayed';
CREATE INDEX delivery_out ON delivery (owner) WHERE state = 'out';
CREATE INDEX dead_letter_by_topic ON dead_letter (grp, topic);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('message',8);
COMMIT;
