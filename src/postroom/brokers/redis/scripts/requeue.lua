-- KEYS: the stream. ARGV: group, consumer. Requeues the consumer's pending entries, and deletes the
-- consumer if none remain. Returns the number of requeued entries.
local count, after = 0, '-'
while true do
  local rows = redis.call('XPENDING', KEYS[1], ARGV[1], after, '+', 100, ARGV[2])
  if #rows == 0 then break end
  for _, row in ipairs(rows) do
    after = '(' .. row[1]
    if entry(KEYS[1], row[1]) then
      transfer(KEYS[1], ARGV[1], row[1], REQUEUED)
      count = count + 1
    end
  end
end
if #redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1, ARGV[2]) == 0 then
  redis.call('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], ARGV[2])
end
return count
