-- KEYS: the group's active consumer. ARGV: consumer, milliseconds. Acquires or renews the lease for
-- that long; 0 milliseconds releases it. Returns 1 if the consumer holds the lease, else 0.
local holder = redis.call('GET', KEYS[1])
if holder and holder ~= ARGV[1] then return 0 end
if ARGV[2] == '0' then
  redis.call('DEL', KEYS[1])
  return 0
end
-- PEXPIRE needs no memory, so the holder keeps consuming while the server is out of memory.
if holder then
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
else
  redis.call('DEL', KEYS[1]) -- after a write, a script may also SET while memory is full
  redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
end
return 1
