-- KEYS: the dead letter stream, the stream. ARGV: dead letter id, group, id of the original entry.
-- Makes the original pending again, so that no other reader of the stream sees a copy. Returns 1,
-- 0 if another client has already removed the dead letter, or -1 if the original is gone.
if not entry(KEYS[1], ARGV[1]) then return 0 end
if not entry(KEYS[2], ARGV[3]) then return -1 end
redis.call('XCLAIM', KEYS[2], ARGV[2], REQUEUED, 0, ARGV[3], 'RETRYCOUNT', 1, 'FORCE', 'JUSTID')
redis.call('XDEL', KEYS[1], ARGV[1])
return 1
