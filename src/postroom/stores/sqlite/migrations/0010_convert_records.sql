-- Older releases kept some records in other tables and in texts, which SQL cannot convert.
-- So this counts as applied only if no relay or consumer has used the database. Otherwise run
-- `postroom init` afterwards: it changes only rows, and relays and workers do not start before.
insert into postroom_schema (version, name, applied_at)
select 10, '0010_convert_records', latest.applied_at
from (select max(version) as version, max(applied_at) as applied_at from postroom_schema) as latest
where latest.version = 9
    and not exists (select 1 from postroom_lane) and not exists (select 1 from postroom_audit)
    and not exists (select 1 from postroom_inbox) and not exists (select 1 from postroom_version)
    and not exists (select 1 from postroom_worker) and not exists (select 1 from postroom_failure);
