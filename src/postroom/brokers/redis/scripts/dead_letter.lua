-- KEYS: the stream, the dead letter stream. ARGV: group, consumer, whether to delete, entry id,
-- fields of the dead letter. Returns 1 if the consumer owned the entry and it was moved, else 0.
if not owns(KEYS[1], ARGV[1], ARGV[2], ARGV[4]) then return 0 end
redis.call('XADD', KEYS[2], '*', unpack(ARGV, 5))
done(KEYS[1], ARGV[1], ARGV[4], ARGV[3])
return 1
