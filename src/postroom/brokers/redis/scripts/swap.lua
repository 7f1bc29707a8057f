-- KEYS: a string. ARGV: its new value, and optionally the value that it must have now. An empty
-- value stands for a missing key. Returns 1 if it was replaced, else 0.
if ARGV[2] and (redis.call('GET', KEYS[1]) or '') ~= ARGV[2] then return 0 end
-- A script that has written may go on while the server is out of memory, so consuming continues.
redis.call('DEL', KEYS[1])
if ARGV[1] ~= '' then redis.call('SET', KEYS[1], ARGV[1]) end
return 1
