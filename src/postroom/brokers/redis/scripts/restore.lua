-- KEYS: the stream. ARGV: groups. Creates the stream and all missing groups atomically, because a
-- group that is briefly the only one could delete entries that the others have not read.
for _, group in ipairs(ARGV) do
  local made = redis.pcall('XGROUP', 'CREATE', KEYS[1], group, '0', 'MKSTREAM')
  if made.err and not string.find(made.err, 'BUSYGROUP', 1, true) then return made end
end
return 1
