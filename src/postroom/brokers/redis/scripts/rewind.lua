-- KEYS: the stream. ARGV: group. Makes the requeued entries at the end of the group's deliveries
-- unread again. Stops at an entry that is acknowledged or held, which would be repeated, and at one
-- with failed attempts, whose count would be lost.
local stream, group = KEYS[1], ARGV[1]
local LIMIT = 10000

local info
for _, candidate in ipairs(records('GROUPS', stream)) do
  if candidate.name == group then info = candidate end
end
if not info then return end

local function newest(up_to)
  local row = redis.call('XREVRANGE', stream, up_to, '-', 'COUNT', 1)[1]
  return row and row[1] or '0-0'
end

local ids, position = {}, newest(info['last-delivered-id'])
while #ids < LIMIT do
  local row = pending(stream, group, position)
  if not row or row[2] ~= REQUEUED or row[4] > 1 then break end
  ids[#ids + 1] = position
  position = newest('(' .. position)
end
if #ids == 0 then return end

-- The position moves first, so that a refused command loses nothing.
local read = info['entries-read']
if read and read >= #ids then -- Redis needs this count to report the lag
  redis.call('XGROUP', 'SETID', stream, group, position, 'ENTRIESREAD', read - #ids)
else
  redis.call('XGROUP', 'SETID', stream, group, position)
end
for _, id in ipairs(ids) do redis.call('XACK', stream, group, id) end
