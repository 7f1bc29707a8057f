-- KEYS: the stream. ARGV: group, consumer, entry ids. A heartbeat: resets the entries' idle time.
-- Returns the ids that the consumer no longer owns.
local lost = {}
for at = 3, #ARGV do
  if not owns(KEYS[1], ARGV[1], ARGV[2], ARGV[at]) then
    lost[#lost + 1] = ARGV[at]
  elseif entry(KEYS[1], ARGV[at]) then
    transfer(KEYS[1], ARGV[1], ARGV[at], ARGV[2])
  end
end
return lost
