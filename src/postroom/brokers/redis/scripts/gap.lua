-- KEYS: the stream, the note of its gap, a key that exists briefly after a consumer has left.
-- ARGV: group, and 'read', 'note', 'start', 'keep', 'forget' or 'leave'.
-- A note is "ID START COUNT": after the entry ID, which was number START, COUNT entries were lost.
-- It ends with ' ?' if the group may have read them.
-- 'forget' deletes the note in ARGV[3]; 'start' only gives a new group its number of read entries.
-- 'keep' only writes that number again, because Redis 7.0 leaves reads out of it after a restart.
-- Returns the note or '', that number or -1 if it cannot be trusted, the time, and 1 if a loss
-- cannot be counted. After a trusted result, 'note' takes its number and time, a consumer, and how
-- many entries that has read since.
local stream, name, action = KEYS[1], ARGV[1], ARGV[2]
local LONGEST_READ = 2000 -- milliseconds
if action == 'leave' then return redis.call('SET', KEYS[3], '', 'PX', LONGEST_READ) end
local note = redis.call('GET', KEYS[2]) or ''
if action == 'forget' then return note == ARGV[3] and redis.call('DEL', KEYS[2]) or 0 end
local earlier, checked_at = tonumber(ARGV[3]), tonumber(ARGV[4])
local me, received = ARGV[5], tonumber(ARGV[6])
local now = milliseconds()

local function is_before(first, second)
  local first_time, first_number = string.match(first, '(%d+)-(%d+)')
  local second_time, second_number = string.match(second, '(%d+)-(%d+)')
  if first_time ~= second_time then first_number, second_number = first_time, second_time end
  -- As text, because the parts of an id can exceed a Lua number.
  if #first_number ~= #second_number then return #first_number < #second_number end
  return first_number < second_number
end

-- A peer that has been waiting for entries may have read some, or have noted the same gap.
local function has_read_alone()
  local may_have_left = redis.call('GET', KEYS[3]) or now - checked_at > LONGEST_READ
  if received == 0 or may_have_left then return false end
  for _, consumer in ipairs(consumers(stream, name)) do
    local is_peer = consumer.name ~= me and consumer.name ~= REQUEUED and consumer.name ~= DELAYED
    local counts_waiting = consumer.inactive ~= nil -- in `idle`, since Redis 7.2
    if not counts_waiting or (is_peer and consumer.idle <= now - checked_at + LONGEST_READ) then
      return false
    end
  end
  return true
end

local info, group = {}, nil
local flat = redis.call('XINFO', 'STREAM', stream)
for at = 1, #flat, 2 do info[flat[at]] = flat[at + 1] end
for _, candidate in ipairs(records('GROUPS', stream)) do
  if candidate.name == name then group = candidate end
end
local added = info['entries-added'] -- since Redis 7
if not group then return {note, -1, now, 0} end
if not added then return {note, -1, now, 1} end

-- `read` is unknown for a new group and after XGROUP SETID, and too low on a promoted replica.
local read, last = group['entries-read'], group['last-delivered-id']
local function set_read(count)
  redis.call('XGROUP', 'SETID', stream, name, last, 'ENTRIESREAD', string.format('%.0f', count))
end
if action == 'keep' then return read and set_read(read) end
local removed, deleted_id = added - info.length, info['max-deleted-entry-id']
local passed, is_loss, is_certain = earlier and read, false, true
if not is_before(last, info['last-generated-id']) then
  passed, is_loss = added, earlier ~= nil
elseif info.length == 0 or is_before(last, info['first-entry'][1]) then
  -- A group that deletes what it has handled is always before the first entry, so that a `read`
  -- which is too low looks like a trim.
  local deletes_handled = last ~= '0-0' and last == deleted_id
  local is_too_low = last ~= '0-0' and read == 0
  passed, is_loss, is_certain = removed, true, earlier ~= nil or not (deletes_handled or is_too_low)
end
local lost = is_loss and read and math.max(passed - read, 0) or 0

-- Newer servers count the entries that a read has skipped as read.
if earlier and read and deleted_id == '0-0' then
  local skipped = math.min(read - earlier - received, removed - earlier)
  if skipped > 0 and has_read_alone() then lost = lost + skipped end
end

if lost > 0 then
  local id, start, count = string.match(note, '(%S+) (%d+) (%d+)')
  local was_certain = id and note:sub(-1) ~= '?'
  local mark = (is_certain or was_certain) and '' or ' ?'
  note = string.format('%s %.0f %.0f%s', id or last, start or read, (count or 0) + lost, mark)
  if action == 'note' then redis.call('SET', KEYS[2], note) end
end
local may_count = action == 'note' or (action == 'start' and not read)
if may_count and passed and (read ~= passed or (earlier and earlier ~= passed)) then
  set_read(passed)
end
return {note, passed or -1, now, is_loss and not read and removed > 0 and 1 or 0}
