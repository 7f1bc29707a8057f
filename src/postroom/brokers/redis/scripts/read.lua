-- KEYS: the partition's active consumer, its streams. ARGV: group, consumer, limit per stream.
-- Returns nothing if another consumer is active. Otherwise returns new entries as XREADGROUP does,
-- and if there are none, the id in each stream after which to wait.
if redis.call('GET', KEYS[1]) ~= ARGV[2] then return false end
local found, last = {}, {}
for at = 2, #KEYS do
  local read = redis.call('XREADGROUP', 'GROUP', ARGV[1], ARGV[2], 'COUNT', ARGV[3],
    'STREAMS', KEYS[at], '>')
  if read then found[#found + 1] = read[1] end
end
if #found > 0 then return {found, last} end
for at = 2, #KEYS do
  for _, group in ipairs(records('GROUPS', KEYS[at])) do
    if group.name == ARGV[1] then last[#last + 1] = group['last-delivered-id'] end
  end
end
return {found, last}
