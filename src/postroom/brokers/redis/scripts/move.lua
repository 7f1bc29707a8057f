-- Changes the partitions of topics, all or none. ARGV: the plan as JSON, which refers to KEYS by
-- index. Returns the first obstacle as its kind, the topic's index, a group and a count; or nothing.
local plan = cjson.decode(ARGV[1])

local function groups_of(stream)
  if redis.call('XLEN', stream) > 0 then return records('GROUPS', stream) end
  local ok, found = pcall(records, 'GROUPS', stream)
  return ok and found or {}
end

local function unfinished(stream, group)
  local unread = redis.call('XRANGE', stream, '(' .. group['last-delivered-id'], '+', 'COUNT', 1)
  if #unread == 0 then return group.pending end
  return group.pending + math.max(group.lag or redis.call('XLEN', stream), 1)
end

-- As `lane_of` in Python: the CRC-32 of the key modulo 64.
local function lane_of(key)
  local crc = -1
  for at = 1, #key do
    crc = bit.bxor(crc, string.byte(key, at))
    for _ = 1, 8 do
      crc = bit.bxor(bit.rshift(crc, 1), bit.band(0xEDB88320, -bit.band(crc, 1)))
    end
  end
  return bit.band(bit.bnot(crc), 63)
end

-- Moves the keyed entries that Postroom wrote to their partitions, where later ones will follow.
-- Other programs always write to partition 0, so their entries stay.
local function distribute(streams)
  local plain, after = KEYS[streams[1]], '-'
  repeat
    local page = redis.call('XRANGE', plain, after, '+', 'COUNT', 100)
    for _, item in ipairs(page) do
      local id, fields = item[1], item[2]
      local ours = fields[1] == 'id' and fields[3] == 'type' and fields[5] == 'content_type'
      local partition = ours and fields[7] == 'key' and lane_of(fields[8]) % #streams or 0
      if partition > 0 then
        redis.call('XADD', KEYS[streams[partition + 1]], '*', unpack(fields))
        redis.call('XDEL', plain, id)
      end
      after = '(' .. id
    end
  until #page == 0
end

local left, first = {}, nil
for index, topic in ipairs(plan.topics) do
  if (redis.call('GET', KEYS[topic.layout]) or '') ~= topic.was then
    return {'changed', index, '', 0}
  end
  local unread = 0
  topic.since = '0'
  for place, at in ipairs(topic.old) do
    local groups = groups_of(KEYS[at])
    if #groups == 0 then unread = unread + redis.call('XLEN', KEYS[at]) end
    for _, group in ipairs(groups) do
      if not plan.movable[group.name] then return {'group', index, group.name, 0} end
      topic.groups[group.name] = true
      if place == 1 then topic.since = group['last-delivered-id'] end
      left[group.name] = (left[group.name] or 0) + unfinished(KEYS[at], group)
      if not first and left[group.name] > 0 then first = {'unfinished', index, group.name} end
    end
  end
  if unread > (topic.was == '' and plan.max_unread or 0) then return {'unread', index, '', unread} end
  topic.unread = unread
end
if first then return {first[1], first[2], first[3], left[first[3]]} end

-- The first stream, partition 0, is the topic's plain stream in every layout.
for _, topic in ipairs(plan.topics) do
  if topic.unread > 0 then distribute(topic.new) end
  for place, at in ipairs(topic.new) do
    for group in pairs(topic.groups) do
      local made = redis.pcall('XGROUP', 'CREATE', KEYS[at], group,
        place == 1 and topic.since or '0', 'MKSTREAM')
      if made.err and not string.find(made.err, 'BUSYGROUP', 1, true) then return made end
    end
  end
end
for _, topic in ipairs(plan.topics) do
  if plan.partitions > 0 then
    redis.call('SET', KEYS[topic.layout], plan.partitions .. ' ' .. topic.since)
  else
    redis.call('DEL', KEYS[topic.layout])
  end
  for place = 2, #topic.old do redis.call('DEL', KEYS[topic.old[place]]) end
end
return false
