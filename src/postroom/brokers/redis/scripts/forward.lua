-- KEYS: the active consumer of partition 0, its stream, another partition's stream. ARGV: group,
-- consumer, whether to delete, entry id, fields. Moves the entry to the other partition for this
-- group, unless another consumer has taken over.
local stream, group, me, id = KEYS[2], ARGV[1], ARGV[2], ARGV[4]
if redis.call('GET', KEYS[1]) ~= me or not owns(stream, group, me, id) then return 0 end
redis.call('XPENDING', KEYS[3], group) -- fails if the group is missing there
transfer(stream, group, id, me) -- at maxmemory, XADD is allowed only after another write
redis.call('XADD', KEYS[3], '*', unpack(ARGV, 5))
done(stream, group, id, ARGV[3])
return 1
