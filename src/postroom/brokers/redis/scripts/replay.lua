-- KEYS: the dead letter stream, the stream. ARGV: dead letter id, fields. Moves the dead letter to
-- the stream. Returns 1, or 0 if another client has already removed it.
if not entry(KEYS[1], ARGV[1]) then return 0 end
redis.call('XADD', KEYS[2], '*', unpack(ARGV, 2))
redis.call('XDEL', KEYS[1], ARGV[1])
return 1
