-- Undoes changes of the elements of KEYS[1], each only if it still has its value from the end of the period.
-- ARGV is the type, whether to write and whether to overwrite, and then for each element: its name, its past value, its
-- value at the end of the period, and its expiry time. A value is "" for a missing element, and otherwise begins with "=".
-- Returns the number of elements that were undone, and of those that were changed after the period.
local key, kind, writes, overwrites = KEYS[1], ARGV[1], ARGV[2] == '1', ARGV[3] == '1'
if redis.call('TYPE', key).ok ~= kind then return {0, 1} end

local function read(name)
  if kind == 'set' then return redis.call('SISMEMBER', key, name) == 1 and '=' or '' end
  local value = redis.call(kind == 'hash' and 'HGET' or 'ZSCORE', key, name)
  return value and '=' .. value or ''
end

local function write(name, value, time)
  if value == '' then redis.call(({hash = 'HDEL', set = 'SREM', zset = 'ZREM'})[kind], key, name)
  elseif kind == 'set' then redis.call('SADD', key, name)
  elseif kind == 'zset' then redis.call('ZADD', key, value:sub(2), name)
  else
    redis.call('HSET', key, name, value:sub(2))
    if time ~= '' then redis.call('HPEXPIREAT', key, time, 'FIELDS', 1, name) end
  end
end

local undone, later = 0, 0
for at = 4, #ARGV, 4 do
  local present = read(ARGV[at])
  if present ~= ARGV[at + 1] then
    local is_later = present ~= ARGV[at + 2]
    if is_later then later = later + 1 end
    if overwrites or not is_later then
      undone = undone + 1
      if writes then write(ARGV[at], ARGV[at + 1], ARGV[at + 3]) end
    end
  end
end
return {undone, later}
