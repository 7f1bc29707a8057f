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
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (1, 1735736400123456, 'Zoë', 'pause', '{"route": "inbox:billing", "reason": "a move has not finished; run `postroom move orders billing` again"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (2, 1735736400123456, 'Zoë', 'pause', '{"route": "inbox:orders", "reason": "a move has not finished; run `postroom move orders billing` again"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (3, 1735736400123456, 'Zoë', 'move', '{"from": "orders", "to": "billing", "types": ["paid"], "retires": false, "handlers": {"paid": "on_paid"}, "is_source": true, "is_target": true}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (4, 1735736400123456, 'Zoë', 'resume', '{"route": "inbox:orders", "reason": "moved"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (5, 1735736400123456, 'Zoë', 'resume', '{"route": "inbox:billing", "reason": "moved"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (6, 1735736400123456, 'Zoë', 'retire', '{"consumer": "mailer"}', 0);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (7, 1735736400123456, 'Zoë', 'pause', '{"route": "inbox:support", "reason": "a move has not finished; run `postroom move tickets support` again"}', 1);
INSERT INTO compat_schema.postroom_audit OVERRIDING SYSTEM VALUE VALUES (8, 1735736400123456, 'Zoë', 'pause', '{"route": "inbox:tickets", "reason": "a move has not finished; run `postroom move tickets support` again"}', 1);
INSERT INTO compat_schema.postroom_inbox VALUES (1735732800123456, 'orders', '\xd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', '019421bc-aa7b-7000-8000-4e724e52bbea');
INSERT INTO compat_schema.postroom_inbox VALUES (1735732800123456, 'billing', '\xd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', '019421bc-aa7b-7000-8000-4e724e52bbea');
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 0, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 1, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 2, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 3, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 4, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 5, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 6, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 7, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 8, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 9, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 10, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 11, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 12, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 13, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 14, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 15, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 16, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 17, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 18, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 19, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 20, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 21, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 22, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 23, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 24, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 25, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 26, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 27, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 28, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 29, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 30, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 31, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 32, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 33, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 34, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 35, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 36, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 37, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 38, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 39, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 40, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 41, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 42, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 43, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 44, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 45, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 46, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 47, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 48, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 49, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 50, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 51, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 52, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 53, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 54, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 55, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 56, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 57, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 58, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 59, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 60, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 61, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 62, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:orders', 63, NULL, 4, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 0, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 1, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 2, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 3, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 4, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 5, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 6, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 7, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 8, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 9, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 10, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 11, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 12, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 13, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 14, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 15, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 16, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 17, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 18, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 19, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 20, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 21, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 22, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 23, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 24, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 25, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 26, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 27, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 28, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 29, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 30, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 31, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 32, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 33, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 34, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 35, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 36, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 37, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 38, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 39, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 40, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 41, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 42, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 43, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 44, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 45, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 46, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 47, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 48, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 49, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 50, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 51, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 52, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 53, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 54, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 55, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 56, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 57, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 58, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 59, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 60, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 61, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 62, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:mailer', 63, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 0, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 1, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 2, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 3, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 4, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 5, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 6, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 7, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 8, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 9, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 10, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 11, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 12, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 13, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 14, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 15, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 16, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 17, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 18, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 19, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 20, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 21, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 22, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 23, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 24, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 25, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 26, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 27, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 28, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 29, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 30, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 31, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 32, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 33, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 34, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 35, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 36, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 37, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 38, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 39, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 40, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 41, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 42, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 43, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 44, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 45, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 46, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 47, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 48, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 49, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 50, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 51, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 52, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 53, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 54, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 55, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 56, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 57, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 58, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 59, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 60, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 61, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 62, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tickets', 63, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 0, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 1, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 2, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 3, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 4, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 5, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 6, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 7, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 8, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 9, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 10, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 11, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 12, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 13, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 14, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 15, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 16, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 17, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 18, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 19, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 20, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 21, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 22, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 23, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 24, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 25, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 26, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 27, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 28, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 29, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 30, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 31, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 32, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 33, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 34, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 35, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 36, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 37, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 38, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 39, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 40, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 41, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 42, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 43, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 44, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 45, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 46, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 47, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 48, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 49, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 50, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 51, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 52, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 53, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 54, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 55, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 56, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 57, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 58, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 59, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 60, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 61, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 62, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:stock', 63, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('postroom:pause:a99eab576adb941a4ce714965747e2d846ab45b99d175a4d92bb068b0a239504', 0, NULL, 1735736400123456, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('postroom:pause:3fa41c7009ea28659d5c77535203c9147c2e9abd02077b691b2fe9cedf20878e', 0, NULL, 1735736400123456, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('postroom:pause:394ad3642fed65a66d3d35f0acf2e32ce0b07ab377a6b0d1c9806d00b409777b', 0, 'Zoë
a move has not finished; run `postroom move tickets support` again
inbox:support', 1735736400123456, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('postroom:pause:1c2c3de8834417657a56764da1d83fc06cb4d7306d4ba3c2795f70e692ce0fcf', 0, 'Zoë
a move has not finished; run `postroom move tickets support` again
inbox:tickets', 1735736400123456, 0, 0, 0);
INSERT INTO compat_schema.postroom_outbox VALUES (3, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 31, false, 'ready', '019421bc-aa7b-7000-8000-f69fef509bc3', 'inbox:tickets', '注文', 'asked', 'orders', 'application/x-order', NULL, '{"name":"unmoved","note":"grüß \"dich\""}', '\x00ff80756e6d6f766564');
INSERT INTO compat_schema.postroom_outbox VALUES (2, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 59, false, 'ready', '019421bc-aa7b-7000-8000-5edd1832df25', 'inbox:billing', 'Köln', 'paid', 'orders', 'application/x-order', NULL, '{"postroom-moved-from":"orders","name":"moved","note":"grüß \"dich\""}', '\x00ff806d6f766564');
INSERT INTO compat_schema.postroom_schema VALUES (1, '0001_first_tables', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (2, '0002_orphaned_count', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-3, '0003_failures', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-4, '0004_sent_key_index', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-5, '0005_positions', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-6, '0006_servers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-7, '0007_unique_and_schedules', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-8, '0008_workers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-9, '0009_due_order_index', 1735732800123456);
INSERT INTO compat_schema.postroom_server VALUES ('orders', 'system 7728332600038529521 database 5 timeline 1', NULL, 1735732800123456);
INSERT INTO compat_schema.postroom_server VALUES ('tickets', 'system 7728332600038529521 database 5 timeline 1', NULL, 1735732800123456);
INSERT INTO compat_schema.postroom_server VALUES ('stock', 'system 7728332600038529521 database 5 timeline 1', NULL, 1735732800123456);
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'orders', '\x9789ce5df24dc6ebd7ce54b8eab11c111d7f4f89e7b5af39cd40fd95f88ce82c', 'postroom-probe-0c20a81769346e425b9d');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 1, 1, 'orders', '\xe6b521d02cf6fa8e89a6682adc8ec7330115e6c8f8720f28e3eb51d65d1a3848', 'postroom-probe-54fe283eb5275eb0ecc3');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'tickets', '\x6fe2843541232c36a8d17e3c0a5a9282fb065e2b367ca75313e303e340d375df', 'postroom-probe-733943bc8506e2517619');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'tickets', '\xc51c3c3c008237d57d6db857c8f7e67f219a2593f8224aa09e4d512e923173f6', 'postroom-probe-7b2c9e87accec265a233');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 2, 1, 'tickets', '\x94da7b680aa64f50a0af8b19de31bb01caf333ca9068d4c07d1ceb5201f096c6', 'postroom-probe-3e4bad0194c0fce8f6ad');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'stock', '\xee8fe50d02407816dc55b08e18c31d95fd0c07cf1d5648ab7ec708caedf8bd1b', 'postroom-probe-853e5b740bd87b600267');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'stock', '\x88706cccdad0c6c2390f4833de5622565f357bf91899822817224ba082e9d288', 'postroom-probe-dc4655caa543473103e2');
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 1, 1, 'stock', '\xa7e05b8744e6a3fcdcb11c5f647d476aa131c39c4f614d760575ef3f4c514f91', 'postroom-probe-36c23d548ff6c51ab850');
INSERT INTO compat_schema.postroom_start VALUES (1735740000123456, 0, 1, 'orders', '\xb8e425ac92fc1ea6f7956fed2ea1e6afb8d44e855c6a5a50dff6033ba6740a23', 'postroom-probe-060f3787d38477bb0fca');
INSERT INTO compat_schema.postroom_start VALUES (1735740000123456, 0, 1, 'orders', '\x1d1809966dadf4f2895bd9f2af4547a8070bc567c962b7e57fb028955caa35b3', 'postroom-probe-fe17758526411997feec');
INSERT INTO compat_schema.postroom_start VALUES (1735740000123456, 1, 1, 'orders', '\x96618520ee813e30221f76b6cee98222139b6f416b678d4587d6fb0a9d8af8ad', 'postroom-probe-4efb07d69da4848f5fce');
INSERT INTO compat_schema.postroom_version VALUES (2592000000000, 1735732800123456, true, '', '\x45a5c62241eec841f042aee5ae4626a40ea31e8393aa44d0f9ce801d0325ae5d', 'tickets');
INSERT INTO compat_schema.postroom_version VALUES (2592000000000, 1735732800123456, true, '', '\x08c4242b5f585628bb8cef8ede40e9895b8719eb8070aee2d96613583ee3904a', 'stock');
INSERT INTO compat_schema.postroom_version VALUES (2592000000000, 1735732800123456, true, '', '\x1c168adb00d208e42f93314529f1fa9c0427eb63233ceda95a5db52b7012a719', 'orders');
INSERT INTO compat_schema.postroom_worker VALUES ('host-15362-ab4ca4b3', 1735740000123456, 2, '{"name":"host-15362-ab4ca4b3","consumer":"orders","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.103,"seen_at":0.0,"valid_seconds":41.5,"handlers":[{"type":"placed","handler":"on_placed","since":0.104,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":1,"last_effect_at":7200.114,"history":[{"type":"placed","handler":"on_placed","first_at":7200.216,"last_at":7200.0,"ids_until_at":7199.0,"last_success_at":null,"is_given_up":false},{"type":"paid","handler":"on_paid","first_at":7200.216,"last_at":7200.0,"ids_until_at":7199.0,"last_success_at":7200.029,"is_given_up":false}],"pausing":[],"delays_starts":false}');
INSERT INTO compat_schema.postroom_worker VALUES ('host-15362-e6a65a16', 1735732800123456, 2, '{"name":"host-15362-e6a65a16","consumer":"tickets","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.148,"seen_at":0.0,"valid_seconds":45.0,"handlers":[{"type":"asked","handler":"on_asked","since":0.149,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO compat_schema.postroom_worker VALUES ('host-15362-ca51c15b', 1735732800123456, 2, '{"name":"host-15362-ca51c15b","consumer":"stock","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.123,"seen_at":0.0,"valid_seconds":41.0,"handlers":[{"type":"counted","handler":"on_counted","since":0.124,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
SELECT pg_catalog.setval('compat_schema.postroom_asleep', 0, true);
SELECT pg_catalog.setval('compat_schema.postroom_audit_number_seq', 8, true);
SELECT pg_catalog.setval('compat_schema.postroom_failure_number_seq', 1, false);
SELECT pg_catalog.setval('compat_schema.postroom_place', 3, true);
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
