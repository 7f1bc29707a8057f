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
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 0, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 1, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 2, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 3, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 4, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 5, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 6, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 7, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 8, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 9, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 10, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 11, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 12, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 13, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 14, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 15, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 16, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 17, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 18, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 19, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 20, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 21, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 22, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 23, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 24, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 25, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 26, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 27, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 28, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 29, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 30, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 31, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 32, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 33, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 34, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 35, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 36, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 37, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 38, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 39, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 40, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 41, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 42, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 43, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 44, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 45, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 46, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 47, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 48, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 49, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 50, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 51, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 52, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 53, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 54, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 55, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 56, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 57, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 58, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 59, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 60, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 61, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 62, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_lane VALUES ('inbox:tasks', 63, NULL, 2, 0, 0, 0);
INSERT INTO compat_schema.postroom_outbox VALUES (3, NULL, 1735736400123456, NULL, NULL, 1735732800123456, NULL, 0, 62, true, 'waiting', '01a2f42e-e770-7ac6-84e9-353ef0b9d403', 'inbox:tasks', 'Zürich', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', 'the handler asked for a retry', '{"task-module":"tests.compat.task_calls"}', '\x7b2273746570223a312c2263616c6c223a227761697473227d');
INSERT INTO compat_schema.postroom_outbox VALUES (1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 55, false, 'dead', '01a2f42e-e769-7188-93b1-6e5fffebd09b', 'inbox:tasks', '1', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as a8692cfc-bf8f-59bd-a3ba-cf12b66ed2cc', '{"task-module":"tests.compat.task_calls"}', '\x7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
INSERT INTO compat_schema.postroom_outbox VALUES (4, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 44, false, 'dead', '01a2f42e-e771-7ae9-8d7a-aef4e506379f', 'inbox:tasks', NULL, 'postroom:tasks:reset_password', 'postroom:tasks:reset_password', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 106, in reset_password
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as b0afddfd-ca1a-56d5-8fea-e17b656d58e6', '{"task-module":"tests.compat.task_calls","postroom-sensitive":"true"}', '\x7b22746f6b656e223a227333637265742d746f6b656e227d');
INSERT INTO compat_schema.postroom_outbox VALUES (2, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 13, false, 'dead', '01a2f42e-e76e-7392-a82a-688715d4aea1', 'inbox:tasks', '2', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 82, in ship
    self._act(call)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")
on_failure was queued as 387c72b3-c1ca-5dad-a077-4e60bfd0ccbb', '{"task-module":"tests.compat.task_calls"}', '\x7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
INSERT INTO compat_schema.postroom_outbox VALUES (7, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 55, false, 'dead', 'b0afddfd-ca1a-56d5-8fea-e17b656d58e6', 'inbox:tasks', NULL, 'postroom:tasks:reset_password:failed', 'postroom:tasks:reset_password:failed', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)
  File "/app/tests/compat/task_calls.py", line 111, in revoke
    self._act("dies")
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")', '{"causation-id":"01a2f42e-e771-7ae9-8d7a-aef4e506379f","correlation-id":"01a2f42e-e771-7ae9-8d7a-aef4e506379f","task-module":"tests.compat.task_calls","postroom-sensitive":"true","task-error":"RuntimeError: (not shown, because the message is sensitive)"}', '\x7b22746f6b656e223a227333637265742d746f6b656e227d');
INSERT INTO compat_schema.postroom_outbox VALUES (8, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, 1, 62, false, 'dead', 'a8692cfc-bf8f-59bd-a3ba-cf12b66ed2cc', 'inbox:tasks', NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'RuntimeError: ausverkauft
second line
  File "/app/tests/compat/task_calls.py", line 87, in cancel_order
    self._act(hook)
  File "/app/tests/compat/task_calls.py", line 77, in _act
    raise RuntimeError("ausverkauft\nsecond line")', '{"causation-id":"01a2f42e-e769-7188-93b1-6e5fffebd09b","correlation-id":"01a2f42e-e769-7188-93b1-6e5fffebd09b","task-module":"tests.compat.task_calls","task-error":"RuntimeError: ausverkauft","task-key":"1"}', '\x7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
INSERT INTO compat_schema.postroom_outbox VALUES (9, NULL, 1735736400123456, NULL, NULL, 1735732800123456, NULL, 0, 3, true, 'waiting', '387c72b3-c1ca-5dad-a077-4e60bfd0ccbb', 'inbox:tasks', NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'the handler asked for a retry', '{"causation-id":"01a2f42e-e76e-7392-a82a-688715d4aea1","correlation-id":"01a2f42e-e76e-7392-a82a-688715d4aea1","task-module":"tests.compat.task_calls","task-error":"RuntimeError: ausverkauft","task-key":"2"}', '\x7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
INSERT INTO compat_schema.postroom_outbox VALUES (10, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 62, false, 'ready', '01a2f42e-e854-7cf7-9b53-afbe14bff607', 'inbox:tasks', 'Zürich', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{"task-module":"tests.compat.task_calls"}', '\x7b2273746570223a327d');
INSERT INTO compat_schema.postroom_outbox VALUES (11, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 59, false, 'ready', '01a2f42e-e858-712e-93f5-1d6021a63482', 'inbox:tasks', 'Köln', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{"task-module":"tests.compat.task_calls"}', '\x7b2273746570223a332c2263697479223a224bc3b66c6e227d');
INSERT INTO compat_schema.postroom_outbox VALUES (12, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 63, false, 'ready', '01a2f42e-e859-7078-a2ce-d3ae1b9cbf51', 'inbox:tasks', 'own-key', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{"task-module":"tests.compat.task_calls"}', '\x7b2273746570223a347d');
INSERT INTO compat_schema.postroom_outbox VALUES (13, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 27, false, 'ready', '01a2f42e-e85a-7150-9bd5-564d0fd60372', 'inbox:tasks', '3', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', NULL, '{"task-module":"tests.compat.task_calls"}', '\x7b226f726465725f6964223a337d');
INSERT INTO compat_schema.postroom_outbox VALUES (14, NULL, 1735740000123456, 1735740000123456, NULL, 1735732800123456, NULL, 0, 2, false, 'scheduled', '01a2f42e-e85b-73c3-a6b2-dcb3791b9790', 'inbox:tasks', NULL, 'postroom:tasks:remind', 'postroom:tasks:remind', 'application/json', NULL, '{"note":"grüß dich","task-module":"tests.compat.task_calls"}', '\x7b7d');
INSERT INTO compat_schema.postroom_outbox VALUES (15, NULL, NULL, NULL, NULL, 1735732800123456, NULL, 0, 6, false, 'ready', '01a2f42e-e85c-7faf-b242-de48c60ba0ce', 'inbox:mail', NULL, 'postroom:mail:send-invoice', 'postroom:mail:send-invoice', 'application/json', NULL, '{}', '\x7b226e756d626572223a393030373139393235343734303939332c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c2263697479223a224bc3b66c6e205c22e6b3a8e696875c2220f09f93a6222c22746f74616c223a22392e3930222c2272617465223a302e31392c2269735f70616964223a66616c73652c2263757272656e6379223a22455552222c226973737565645f6174223a22323032352d30312d30315431343a30303a30302e3132333435362b30323a3030222c226475655f6f6e223a22323032352d30322d3031222c226f70656e735f6174223a2230393a33303a3030222c227465726d223a2250333044543153222c227369676e6174757265223a224150383d222c226c696e6573223a5b7b2261727469636c65223a22546565222c227072696365223a22342e3935227d5d2c227461786573223a7b223139223a22312e3538227d2c22706572696f64223a5b323032352c225131225d2c2274616773223a5b226578706f7274225d2c226d656469756d223a227061706572222c226e6f7465223a6e756c6c2c226578747261223a7b22616e79223a5b312c6e756c6c5d7d7d');
INSERT INTO compat_schema.postroom_schema VALUES (1, '0001_first_tables', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (2, '0002_orphaned_count', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-3, '0003_failures', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-4, '0004_sent_key_index', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-5, '0005_positions', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-6, '0006_servers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-7, '0007_unique_and_schedules', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-8, '0008_workers', 1735732800123456);
INSERT INTO compat_schema.postroom_schema VALUES (-9, '0009_due_order_index', 1735732800123456);
INSERT INTO compat_schema.postroom_server VALUES ('tasks', 'system 7728332600038529521 database 5 timeline 1', NULL, 1735732800123456);
INSERT INTO compat_schema.postroom_start VALUES (1735732800123456, 0, 1, 'tasks', '\xb957f851df3691dcf1fb91e34ffa6b2a1b4a166b3c8131697aeb70b4a537b746', 'postroom-probe-a4b88894ada9e048168f');
INSERT INTO compat_schema.postroom_worker VALUES ('host-15362-825f5fc8', 1735732800123456, 2, '{"name":"host-15362-825f5fc8","consumer":"tasks","host":"host","pid":15362,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.218,"seen_at":0.0,"valid_seconds":20.0,"handlers":[{"type":"postroom:tasks:ship","handler":"ship","since":0.219,"succeeded":0,"failed":2,"total_seconds":0.0082,"max_seconds":0.0043,"last_success_at":null,"last_failure_at":0.069,"last_error":"RuntimeError","last_failed_id":"01a2f42e-e76e-7392-a82a-688715d4aea1","module":"tests.compat.task_calls"},{"type":"postroom:tasks:ship:failed","handler":"ship:failed","since":0.219,"succeeded":0,"failed":1,"total_seconds":0.0012,"max_seconds":0.0012,"last_success_at":null,"last_failure_at":0.032,"last_error":"RuntimeError","last_failed_id":"a8692cfc-bf8f-59bd-a3ba-cf12b66ed2cc","module":"tests.compat.task_calls"},{"type":"postroom:tasks:pack","handler":"pack","since":0.219,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.task_calls"},{"type":"postroom:tasks:remind","handler":"remind","since":0.219,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.task_calls"},{"type":"postroom:tasks:reset_password","handler":"reset_password","since":0.219,"succeeded":0,"failed":1,"total_seconds":0.0009,"max_seconds":0.0009,"last_success_at":null,"last_failure_at":0.091,"last_error":"RuntimeError","last_failed_id":"01a2f42e-e771-7ae9-8d7a-aef4e506379f","module":"tests.compat.task_calls"},{"type":"postroom:tasks:reset_password:failed","handler":"reset_password:failed","since":0.219,"succeeded":0,"failed":1,"total_seconds":0.0016,"max_seconds":0.0016,"last_success_at":null,"last_failure_at":0.04,"last_error":"RuntimeError","last_failed_id":"b0afddfd-ca1a-56d5-8fea-e17b656d58e6","module":"tests.compat.task_calls"}],"running":[],"finished":[{"fingerprint":"c7bfe1d096ef386f","type":"postroom:tasks:reset_password","handler":"reset_password","outcome":"failed","finished_at":0.091,"seconds":0.0009},{"fingerprint":"a6205dbc0acfd705","type":"postroom:tasks:ship","handler":"ship","outcome":"failed","finished_at":0.081,"seconds":0.0039},{"fingerprint":"222782c12a6789bd","type":"postroom:tasks:pack","handler":"pack","outcome":"interrupted","finished_at":0.076,"seconds":0.0042},{"fingerprint":"784beb73ffc57efa","type":"postroom:tasks:ship","handler":"ship","outcome":"failed","finished_at":0.069,"seconds":0.0043},{"fingerprint":"090a57155600450e","type":"postroom:tasks:reset_password:failed","handler":"reset_password:failed","outcome":"failed","finished_at":0.04,"seconds":0.0016},{"fingerprint":"8872d229f88aeb4b","type":"postroom:tasks:ship:failed","handler":"ship:failed","outcome":"failed","finished_at":0.032,"seconds":0.0012},{"fingerprint":"3e33a097f47831ae","type":"postroom:tasks:ship:failed","handler":"ship:failed","outcome":"interrupted","finished_at":0.023,"seconds":0.0013}],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
SELECT pg_catalog.setval('compat_schema.postroom_asleep', 0, true);
SELECT pg_catalog.setval('compat_schema.postroom_audit_number_seq', 1, false);
SELECT pg_catalog.setval('compat_schema.postroom_failure_number_seq', 1, false);
SELECT pg_catalog.setval('compat_schema.postroom_place', 15, true);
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
