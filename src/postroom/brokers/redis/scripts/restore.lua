-- KEYS: the stream. ARGV: groups. Makes those that are missing, and the stream, in one step: a group
-- that is alone for a moment could delete what the others have not read.
for _, group in ipairs(ARGV) do
  local made = redis.pcall('XGROUP', 'CREATE', KEYS[1], group, '0', 'MKSTREAM')
  if made.err and not string.find(made.err, 'BUSYGROUP', 1, true) then return made end
end
return 1
