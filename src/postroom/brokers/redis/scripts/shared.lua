-- Prepended to every script. Only the owner of a pending entry may acknowledge or move it.

local REQUEUED, DELAYED = 'postroom:given-back', 'postroom:later'

local function pending(stream, group, id)
  return redis.call('XPENDING', stream, group, id, id, 1)[1]
end

local function owns(stream, group, me, id)
  local row = pending(stream, group, id)
  return row ~= nil and row[2] == me
end

local function entry(stream, id)
  local found = redis.call('XRANGE', stream, id, id)[1]
  return found and found[2]
end

-- XCLAIM drops a trimmed entry from the pending list, so check first that the entry exists.
local function transfer(stream, group, id, to)
  redis.call('XCLAIM', stream, group, to, 0, id, 'JUSTID')
end

local function done(stream, group, id, delete)
  redis.call('XACK', stream, group, id)
  if delete == '1' and #redis.call('XINFO', 'GROUPS', stream) == 1 then
    redis.call('XDEL', stream, id)
  end
end

local function records(...)
  local found = {}
  for _, flat in ipairs(redis.call('XINFO', ...)) do
    local one = {}
    for at = 1, #flat, 2 do one[flat[at]] = flat[at + 1] end
    found[#found + 1] = one
  end
  return found
end

local function consumers(stream, group)
  return records('CONSUMERS', stream, group)
end

local function milliseconds()
  local now = redis.call('TIME')
  return now[1] * 1000 + math.floor(now[2] / 1000)
end
