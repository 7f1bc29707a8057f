SELECT pg_catalog.set_config('search_path', '', false);
CREATE SCHEMA compat_schema;
CREATE DOMAIN compat_schema.postroom_delayed_state AS text COLLATE pg_catalog."C"
	CONSTRAINT postroom_delayed_state_check CHECK ((VALUE = ANY (ARRAY['scheduled'::text, 'waiting'::text])));
CREATE DOMAIN compat_schema.postroom_id AS text COLLATE pg_catalog."C"
	CONSTRAINT postroom_id_check CHECK (((octet_length(VALUE) >= 1) AND (octet_length(VALUE) <= 255)));
CREATE DOMAIN compat_schema.postroom_key AS text COLLATE pg_catalog."C"
	CONSTRAINT postroom_key_check CHECK ((octet_length(VALUE) <= 1024));
CREATE DOMAIN compat_schema.postroom_lane_number AS smallint
	CONSTRAINT postroom_lane_number_check CHECK (((VALUE >= 0) AND (VALUE <= 63)));
CREATE DOMAIN compat_schema.postroom_route AS text COLLATE pg_catalog."C"
	CONSTRAINT postroom_route_check CHECK ((octet_length(VALUE) <= 255));
CREATE DOMAIN compat_schema.postroom_state AS text COLLATE pg_catalog."C"
	CONSTRAINT postroom_state_check CHECK ((VALUE = ANY (ARRAY['scheduled'::text, 'ready'::text, 'waiting'::text, 'held'::text, 'sent'::text, 'dead'::text])));
CREATE FUNCTION compat_schema.postroom_behind(stored_route text, stored_key text) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    AS $$
begin
    perform from "compat_schema".postroom_outbox as stored
    where starts_with(stored.route, 'inbox:')
        and (stored.blocks or stored.state not in ('sent', 'dead'))
        and hashtextextended(stored.key, hashtextextended(stored.route, 0))
            = hashtextextended(stored_key, hashtextextended(stored_route, 0))
        and (stored.blocks or stored.state = 'ready')
        and stored.route || '' = stored_route and stored.key = stored_key
    order by stored.seq + 0 limit 1;
    return found;
end
$$;
CREATE FUNCTION compat_schema.postroom_seen(by_consumer text, key_of_message bytea, waits boolean) RETURNS boolean
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    AS $$
begin
    -- Not by the index of times, which begins with the consumer: in a small table it looks as good.
    perform from "compat_schema".postroom_inbox
    where message_key = key_of_message and consumer || '' = by_consumer;
    if found or not waits then
        return found;
    end if;
    begin
        insert into "compat_schema".postroom_inbox (handled_at, consumer, message_key, message_id)
        values (0, by_consumer, key_of_message, '')
        on conflict (consumer, message_key) do nothing;
        if found then
            raise sqlstate 'PRNEW';
        end if;
        return true;
    exception
        when sqlstate 'PRNEW' then return false;
    end;
end
$$;
CREATE FUNCTION compat_schema.postroom_wake(asleep regclass, outbox regclass) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
begin
    -- A transaction that has notified cannot be prepared for a two-phase commit.
    if current_setting('postroom.quiet', true) = 'on' then
        return 0;
    end if;
    perform setval(asleep, 0);
    perform pg_notify('postroom-' || cast(cast(outbox as oid) as text), '');
    return 0;
end
$$;
CREATE SEQUENCE compat_schema.postroom_asleep
    START WITH 0
    INCREMENT BY 1
    MINVALUE 0
    NO MAXVALUE
    CACHE 1;
CREATE TABLE compat_schema.postroom_audit (
    number bigint NOT NULL,
    at bigint NOT NULL,
    actor text NOT NULL,
    action text NOT NULL,
    detail text NOT NULL,
    count bigint NOT NULL
);
ALTER TABLE compat_schema.postroom_audit ALTER COLUMN number ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME compat_schema.postroom_audit_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE compat_schema.postroom_cancel (
    worker text NOT NULL COLLATE pg_catalog."C",
    fingerprint text NOT NULL COLLATE pg_catalog."C",
    actor text NOT NULL
);
CREATE TABLE compat_schema.postroom_debounce (
    digest bytea NOT NULL,
    message_id text NOT NULL COLLATE pg_catalog."C",
    expires_at bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_failure (
    number bigint NOT NULL,
    failed_at bigint NOT NULL,
    attempt integer,
    message_key bytea NOT NULL,
    route text NOT NULL COLLATE pg_catalog."C",
    outcome text NOT NULL COLLATE pg_catalog."C",
    error text NOT NULL COLLATE pg_catalog."C"
);
ALTER TABLE compat_schema.postroom_failure ALTER COLUMN number ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME compat_schema.postroom_failure_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE compat_schema.postroom_inbox (
    handled_at bigint NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_key bytea NOT NULL,
    message_id text NOT NULL COLLATE pg_catalog."C"
)
WITH (autovacuum_vacuum_scale_factor='0.05', autovacuum_vacuum_insert_scale_factor='0.1');
CREATE TABLE compat_schema.postroom_lane (
    route text NOT NULL COLLATE pg_catalog."C",
    number compat_schema.postroom_lane_number NOT NULL,
    owner text COLLATE pg_catalog."C",
    epoch bigint DEFAULT 0 NOT NULL,
    mark bigint DEFAULT 0 NOT NULL,
    nudges bigint DEFAULT 0 NOT NULL,
    orphaned bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='25', autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='200', autovacuum_vacuum_cost_delay='0');
CREATE TABLE compat_schema.postroom_outbox (
    seq bigint NOT NULL,
    version bigint,
    due_at bigint,
    deliver_at bigint,
    expires_at bigint,
    created_at bigint DEFAULT (((date_part('epoch'::text, clock_timestamp()) * (1000000)::double precision))::bigint +
CASE
    WHEN (pg_sequence_last_value('compat_schema.postroom_asleep'::regclass) > 0) THEN compat_schema.postroom_wake('compat_schema.postroom_asleep'::regclass, 'compat_schema.postroom_outbox'::regclass)
    ELSE (0)::bigint
END) NOT NULL,
    settled_at bigint,
    attempts integer DEFAULT 0 NOT NULL,
    lane compat_schema.postroom_lane_number NOT NULL,
    blocks boolean DEFAULT false NOT NULL,
    state compat_schema.postroom_state DEFAULT 'ready'::text NOT NULL,
    id compat_schema.postroom_id NOT NULL,
    route compat_schema.postroom_route DEFAULT 'default'::text NOT NULL,
    key compat_schema.postroom_key,
    type text NOT NULL COLLATE pg_catalog."C",
    topic text NOT NULL COLLATE pg_catalog."C",
    content_type text DEFAULT 'application/json'::text NOT NULL COLLATE pg_catalog."C",
    error text COLLATE pg_catalog."C",
    headers text DEFAULT '{}'::text NOT NULL COLLATE pg_catalog."C",
    payload bytea NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='5000', autovacuum_vacuum_insert_scale_factor='0.05', autovacuum_analyze_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');
CREATE SEQUENCE compat_schema.postroom_place
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE compat_schema.postroom_place OWNED BY compat_schema.postroom_outbox.seq;
CREATE TABLE compat_schema.postroom_position (
    seq bigint NOT NULL,
    first_seq bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_relay (
    name text NOT NULL COLLATE pg_catalog."C",
    seen_at bigint NOT NULL,
    lease bigint NOT NULL,
    suspected_at bigint,
    routes text NOT NULL
)
WITH (fillfactor='25', autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='100', autovacuum_vacuum_cost_delay='0');
CREATE TABLE compat_schema.postroom_schedule (
    name text NOT NULL COLLATE pg_catalog."C",
    consumer text NOT NULL COLLATE pg_catalog."C",
    expression text NOT NULL COLLATE pg_catalog."C",
    timezone text NOT NULL COLLATE pg_catalog."C",
    last_tick bigint,
    next_tick bigint,
    created_at bigint NOT NULL,
    covered_until bigint NOT NULL,
    revision bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_schema (
    version integer NOT NULL,
    name text NOT NULL,
    applied_at bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_server (
    consumer text NOT NULL COLLATE pg_catalog."C",
    server text NOT NULL,
    previous text,
    since bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_start (
    started_at bigint NOT NULL,
    attempt integer NOT NULL,
    count integer NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    message_key bytea NOT NULL,
    message_id text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE compat_schema.postroom_unique (
    digest bytea NOT NULL,
    expires_at bigint NOT NULL
);
CREATE TABLE compat_schema.postroom_version (
    version bigint NOT NULL,
    changed_at bigint NOT NULL,
    gapless boolean NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    key_hash bytea NOT NULL,
    key text NOT NULL COLLATE pg_catalog."C"
)
WITH (fillfactor='80');
CREATE TABLE compat_schema.postroom_worker (
    name text NOT NULL COLLATE pg_catalog."C",
    seen_at bigint NOT NULL,
    heartbeats bigint NOT NULL,
    report text NOT NULL
);
ALTER TABLE ONLY compat_schema.postroom_outbox ALTER COLUMN seq SET DEFAULT 
CASE
    WHEN (pg_current_xact_id() IS NOT NULL) THEN nextval('compat_schema.postroom_place'::regclass)
    ELSE NULL::bigint
END;
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (1, 1735732800123456, 'Zoë', 'cancel', '{"consumer": "billing", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"]}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (2, 1735732800123456, 'Zoë', 'cancel_result', '{"consumer": "billing", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "outcome": "cancelled"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (3, 1735732800123456, 'Zoë', 'cancel', '{"consumer": "shipping", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"]}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (4, 1735732800123456, 'Zoë', 'cancel_result', '{"consumer": "shipping", "ids": ["019421bc-aa7b-7000-8000-8b47045eb7b8"], "outcome": "cancelled"}', 1);
INSERT INTO compat_schema.postroom_cancel VALUES ('postroom:consumer:0c95c7ece1ce1a97', '42f1ca097f02bcb1', 'Zoë');
INSERT INTO compat_schema.postroom_cancel VALUES ('postroom:consumer:740062676a3134f3', '42f1ca097f02bcb1', 'Zoë');
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 0, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 1, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 2, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 3, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 4, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 5, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 6, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 7, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 8, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 9, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 10, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 11, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 12, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 13, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 14, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 15, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 16, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 17, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 18, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 19, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 20, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 21, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 22, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 23, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 24, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 25, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 26, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 27, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 28, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 29, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 30, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 31, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 32, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 33, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 34, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 35, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 36, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 37, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 38, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 39, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 40, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 41, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 42, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 43, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 44, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 45, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 46, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 47, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 48, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 49, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 50, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 51, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 52, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 53, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 54, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 55, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 56, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 57, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 58, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 59, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 60, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 61, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 62, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:billing', 63, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_outbox VALUES (2, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 59, false, 'ready', '019421bc-aa7b-7000-8000-8b47045eb7b8', 'inbox:shipping', 'Köln', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{"name":"cancelled","note":"grüß \"dich\""}', '\x00ff8063616e63656c6c6564');
INSERT INTO compat_schema.postroom_outbox VALUES (1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 59, false, 'dead', '019421bc-aa7b-7000-8000-8b47045eb7b8', 'inbox:billing', 'Köln', 'shop.order-placed', 'orders', 'application/x-order', 'cancelled by Zoë', '{"name":"cancelled","note":"grüß \"dich\""}', '\x00ff8063616e63656c6c6564');
INSERT INTO compat_schema.postroom_schema VALUES (1, '0001_first_tables', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (2, '0002_orphaned_count', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-3, '0003_failures', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-4, '0004_sent_key_index', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-5, '0005_positions', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-6, '0006_servers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-7, '0007_unique_and_schedules', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-8, '0008_workers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-9, '0009_due_order_index', 1735732800123456);
INSERT INTO compat_schema.postroom_server VALUES ('billing', 'system 7728332600038529521 database 5 timeline 1', NULL, 1735732800123456);
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'billing', '\x2cb8dfa48164e3200dc8732a83e4f9edd0d7de387b9b006b414fc2dddec2db2d', 'postroom-probe-f8fa60d90aa627fbffdf');
INSERT INTO compat_schema.postroom_worker VALUES ('host-15362-dde0408c', 1735732800123456, 2, '{"name":"host-15362-dde0408c","consumer":"billing","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.134,"seen_at":0.0,"valid_seconds":42.0,"handlers":[{"type":"shop.order-placed","handler":"<lambda>","since":0.137,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"5dc2b62dae7b98cd","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO compat_schema.postroom_worker VALUES ('web-1-412-0123abcd', 1735732800123456, 1, '{"name":"web-1-412-0123abcd","consumer":"audit","host":"web-1","pid":412,"version":"0.6.0","concurrency":8,"state":"stopping","started_at":3600.0,"seen_at":0.0,"valid_seconds":3600.0,"handlers":[{"type":"shop.order-placed","handler":"export","since":3600.0,"succeeded":3,"failed":2,"total_seconds":7.5,"max_seconds":4.25,"last_success_at":90.5,"last_failure_at":1800.0,"last_error":"KeyError","last_failed_id":"019421bc-aa7b-7000-8000-5d28a90f4498","module":"shop.tasks"}],"running":[],"finished":[{"fingerprint":"1fbe9c7bdd456313","type":"shop.order-placed","handler":"export","outcome":"succeeded","finished_at":90.5,"seconds":1.5},{"fingerprint":"00741dffa0b015dd","type":"shop.order-placed","handler":"export","outcome":"failed","finished_at":90.5,"seconds":1.5},{"fingerprint":"42f1ca097f02bcb1","type":"shop.order-placed","handler":"export","outcome":"cancelled","finished_at":90.5,"seconds":1.5},{"fingerprint":"474527011a225047","type":"shop.order-placed","handler":"export","outcome":"interrupted","finished_at":90.5,"seconds":1.5}],"awaiting_turn":["bcd06ac9cb55ae24"],"cancellations":"0123456789abcdef","cancelling":["1bd5798d967d8bbc"],"rate":12.5,"bottleneck":"write_lock","is_standing_by":true,"skipped":[],"rules":[],"effects":null,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":true}');
SELECT pg_catalog.setval('compat_schema.postroom_asleep', 1799393056867033, true);
SELECT pg_catalog.setval('compat_schema.postroom_audit_number_seq', 4, true);
SELECT pg_catalog.setval('compat_schema.postroom_failure_number_seq', 1, false);
SELECT pg_catalog.setval('compat_schema.postroom_place', 2, true);
ALTER TABLE ONLY compat_schema.postroom_audit
    ADD CONSTRAINT postroom_audit_pkey PRIMARY KEY (number);
ALTER TABLE ONLY compat_schema.postroom_cancel
    ADD CONSTRAINT postroom_cancel_pkey PRIMARY KEY (worker, fingerprint);
ALTER TABLE ONLY compat_schema.postroom_debounce
    ADD CONSTRAINT postroom_debounce_pkey PRIMARY KEY (digest);
ALTER TABLE ONLY compat_schema.postroom_failure
    ADD CONSTRAINT postroom_failure_pkey PRIMARY KEY (number);
ALTER TABLE ONLY compat_schema.postroom_inbox
    ADD CONSTRAINT postroom_inbox_pkey PRIMARY KEY (message_key, consumer);
ALTER TABLE ONLY compat_schema.postroom_lane
    ADD CONSTRAINT postroom_lane_pkey PRIMARY KEY (route, number);
ALTER TABLE ONLY compat_schema.postroom_outbox
    ADD CONSTRAINT postroom_outbox_id_route_key UNIQUE (id, route) WITH (fillfactor='45');
ALTER TABLE ONLY compat_schema.postroom_outbox
    ADD CONSTRAINT postroom_outbox_pkey PRIMARY KEY (seq) WITH (fillfactor='45');
ALTER TABLE ONLY compat_schema.postroom_position
    ADD CONSTRAINT postroom_position_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY compat_schema.postroom_relay
    ADD CONSTRAINT postroom_relay_pkey PRIMARY KEY (name);
ALTER TABLE ONLY compat_schema.postroom_schedule
    ADD CONSTRAINT postroom_schedule_pkey PRIMARY KEY (consumer, name);
ALTER TABLE ONLY compat_schema.postroom_schema
    ADD CONSTRAINT postroom_schema_pkey PRIMARY KEY (version);
ALTER TABLE ONLY compat_schema.postroom_server
    ADD CONSTRAINT postroom_server_pkey PRIMARY KEY (consumer);
ALTER TABLE ONLY compat_schema.postroom_start
    ADD CONSTRAINT postroom_start_pkey PRIMARY KEY (consumer, message_key);
ALTER TABLE ONLY compat_schema.postroom_unique
    ADD CONSTRAINT postroom_unique_pkey PRIMARY KEY (digest);
ALTER TABLE ONLY compat_schema.postroom_version
    ADD CONSTRAINT postroom_version_pkey PRIMARY KEY (consumer, key_hash);
ALTER TABLE ONLY compat_schema.postroom_worker
    ADD CONSTRAINT postroom_worker_pkey PRIMARY KEY (name);
CREATE INDEX postroom_debounce_expiry ON compat_schema.postroom_debounce USING btree (expires_at);
CREATE INDEX postroom_failure_failed ON compat_schema.postroom_failure USING btree (failed_at);
CREATE INDEX postroom_failure_message ON compat_schema.postroom_failure USING btree (message_key);
CREATE INDEX postroom_inbox_handled ON compat_schema.postroom_inbox USING btree (consumer, handled_at);
CREATE INDEX postroom_outbox_blockers ON compat_schema.postroom_outbox USING btree (hashtextextended((key)::text, (0)::bigint), ((seq + 0))) WHERE (blocks AND (key IS NOT NULL));
CREATE INDEX postroom_outbox_dead ON compat_schema.postroom_outbox USING btree (seq) WHERE ((state)::text = 'dead'::text);
CREATE INDEX postroom_outbox_due ON compat_schema.postroom_outbox USING btree (route, lane, due_at, ((state)::compat_schema.postroom_delayed_state)) WHERE (due_at IS NOT NULL);
CREATE INDEX postroom_outbox_due_order ON compat_schema.postroom_outbox USING btree (state, route, lane, due_at, seq) WHERE ((due_at IS NOT NULL) AND ((state)::text = ANY (ARRAY['scheduled'::text, 'waiting'::text])));
CREATE INDEX postroom_outbox_parked ON compat_schema.postroom_outbox USING btree (route, lane, expires_at) WHERE ((settled_at IS NOT NULL) AND blocks AND (expires_at IS NOT NULL));
CREATE INDEX postroom_outbox_ready ON compat_schema.postroom_outbox USING btree (route, lane, ((seq + 0))) WHERE ((state)::text = 'ready'::text);
CREATE INDEX postroom_outbox_sent ON compat_schema.postroom_outbox USING btree (settled_at) WHERE ((state)::text = 'sent'::text);
CREATE INDEX postroom_outbox_sent_key ON compat_schema.postroom_outbox USING btree (((seq / 4096)), hashtextextended((key)::text, (0)::bigint)) WHERE (((state)::text = 'sent'::text) AND (key IS NOT NULL));
CREATE INDEX postroom_outbox_stored ON compat_schema.postroom_outbox USING btree (hashtextextended((key)::text, hashtextextended((route)::text, (0)::bigint)), ((blocks OR ((state)::text = 'ready'::text))), ((seq + 0))) WHERE (starts_with((route)::text, 'inbox:'::text) AND (key IS NOT NULL) AND (blocks OR ((state)::text <> ALL (ARRAY['sent'::text, 'dead'::text]))));
CREATE INDEX postroom_start_started ON compat_schema.postroom_start USING btree (started_at);
CREATE INDEX postroom_unique_expiry ON compat_schema.postroom_unique USING btree (expires_at);
CREATE INDEX postroom_version_changed ON compat_schema.postroom_version USING btree (changed_at) WHERE (NOT gapless);
