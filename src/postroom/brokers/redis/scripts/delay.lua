-- KEYS: the stream, the sorted set of retries. ARGV: group, consumer, entry id, number of the next
-- attempt, delay in milliseconds. Returns 1 if the retry is scheduled, 0 if the consumer does not
-- own the entry, -1 if the entry is no longer in the stream.
if not owns(KEYS[1], ARGV[1], ARGV[2], ARGV[3]) then return 0 end
if not entry(KEYS[1], ARGV[3]) then return -1 end
redis.call('ZREM', KEYS[2], ARGV[3]) -- after a write, a script may also ZADD while memory is full
redis.call('ZADD', KEYS[2], milliseconds() + ARGV[5], ARGV[3])
redis.call('XCLAIM', KEYS[1], ARGV[1], DELAYED, 0, ARGV[3], 'RETRYCOUNT', ARGV[4], 'JUSTID')
return 1
