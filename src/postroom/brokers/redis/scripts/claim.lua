-- KEYS: the stream, the sorted set of retries, the dead letter stream. ARGV: group, consumer, idle
-- milliseconds after which a consumer counts as dead, limit, topic, whether to check for dead
-- consumers. Claims due retries, requeued entries and the entries of dead consumers.
-- Returns the entries, each with its attempt count and fields, and the milliseconds until the next
-- retry is due, or -1. An only reader adds the key of the active consumer, which alone may claim.
-- Returns nothing if it must be called again, because there are too many abandoned entries.
if KEYS[4] and redis.call('GET', KEYS[4]) ~= ARGV[2] then return {{}, -1} end
local stream, waiting, dead_stream = KEYS[1], KEYS[2], KEYS[3]
local group, me, lease, limit = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local now, found = milliseconds(), {}
local PAGE = 10000

local function dead_letter(row)
  redis.call('XACK', stream, group, row[1])
  redis.call('ZREM', waiting, row[1])
  redis.call('XADD', dead_stream, '*', 'postroom-topic', ARGV[5], 'postroom-entry', row[1],
    'postroom-attempts', row[4] - 1, 'postroom-died-at', string.format('%.0f', now * 1000),
    'postroom-reason', 'trimmed or deleted from its stream before it was done')
end

local function take(row)
  local fields = entry(stream, row[1])
  if not fields then return dead_letter(row) end
  transfer(stream, group, row[1], me)
  redis.call('ZREM', waiting, row[1])
  found[#found + 1] = {row[1], row[4], fields}
end

local function requeue(row)
  if entry(stream, row[1]) then transfer(stream, group, row[1], REQUEUED) else dead_letter(row) end
end

-- First move all abandoned entries to REQUEUED, so that the oldest is claimed first.
if ARGV[6] == '1' then
  for _, one in ipairs(consumers(stream, group)) do
    if one.name == DELAYED then
      -- Entries without a due time (the sorted set was deleted) are due now.
      if one.pending > redis.call('ZCARD', waiting) then
        for _, row in ipairs(redis.call('XPENDING', stream, group, '-', '+',
            one.pending, DELAYED)) do
          if not redis.call('ZSCORE', waiting, row[1]) then requeue(row) end
        end
      end
    elseif one.name ~= me and one.name ~= REQUEUED and one.pending > 0 then
      local rows = redis.call('XPENDING', stream, group, 'IDLE', lease, '-', '+', PAGE, one.name)
      for _, row in ipairs(rows) do requeue(row) end
      if #rows == PAGE then return false end
    end
  end
end
for _, id in ipairs(redis.call('ZRANGEBYSCORE', waiting, '-inf', now, 'LIMIT', 0, limit)) do
  local row = pending(stream, group, id)
  if row and row[2] == DELAYED then take(row) else redis.call('ZREM', waiting, id) end
end
if limit > #found then
  for _, row in ipairs(redis.call('XPENDING', stream, group, '-', '+', limit - #found, REQUEUED)) do
    take(row)
  end
end
local first = redis.call('ZRANGE', waiting, 0, 0, 'WITHSCORES')
return {found, first[2] and math.max(0, tonumber(first[2]) - now) or -1}
