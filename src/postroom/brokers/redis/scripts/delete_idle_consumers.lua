-- KEYS: the stream. ARGV: group, milliseconds, a prefix of names. Deletes those consumers that have
-- no pending entries and were idle for that long. Returns their number.
local count = 0
for _, one in ipairs(consumers(KEYS[1], ARGV[1])) do
  if one.pending == 0 and one.idle > tonumber(ARGV[2]) and one.name:sub(1, #ARGV[3]) == ARGV[3]
      and one.name ~= REQUEUED and one.name ~= DELAYED then
    redis.call('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], one.name)
    count = count + 1
  end
end
return count
