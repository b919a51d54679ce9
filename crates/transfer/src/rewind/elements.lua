-- Undoes changes of the elements of KEYS[1], each only if it still has its state from the end of the period.
-- ARGV is the type, whether to write and whether to overwrite, the key's expiry time in the past and at the end of the
-- period, and then for each element: its name, its past state, and its state at the end of the period. A state is "" for a
-- missing element, and otherwise "TIME=VALUE". A time of -1 stands for none. In a past state, the time "keep" stands for
-- the present one, and leaves a missing element missing.
-- Returns the number of changes that were undone, and of those that others have followed.
local key, kind, writes, overwrites = KEYS[1], ARGV[1], ARGV[2] == '1', ARGV[3] == '1'
if redis.call('TYPE', key).ok ~= kind then return {0, 1} end

local function read(name)
  if kind == 'set' then return redis.call('SISMEMBER', key, name) == 1 and '-1=' or '' end
  local value = redis.call(kind == 'hash' and 'HGET' or 'ZSCORE', key, name)
  local time = kind == 'hash' and redis.call('HPEXPIRETIME', key, 'FIELDS', 1, name)[1] or -1
  return value and string.format('%.0f=', time) .. value or ''
end

local function write(name, state)
  local time = state:match('^-?%d+')
  if not time then redis.call(({hash = 'HDEL', set = 'SREM', zset = 'ZREM'})[kind], key, name)
  elseif kind == 'set' then redis.call('SADD', key, name)
  elseif kind == 'zset' then redis.call('ZADD', key, state:sub(#time + 2), name)
  else
    redis.call('HSET', key, name, state:sub(#time + 2))
    if time ~= '-1' then redis.call('HPEXPIREAT', key, time, 'FIELDS', 1, name) end
  end
end

local undone, later = 0, 0
local function must_write(present, past, at_end)
  if present == past then return false end
  if present ~= at_end then
    later = later + 1
    if not overwrites then return false end
  end
  undone = undone + 1
  return writes
end

if ARGV[4] ~= ARGV[5] and must_write(redis.call('PEXPIRETIME', key), tonumber(ARGV[4]), tonumber(ARGV[5])) then
  if ARGV[4] == '-1' then redis.call('PERSIST', key) else redis.call('PEXPIREAT', key, ARGV[4]) end
end
for at = 6, #ARGV, 3 do
  local name, past, at_end = ARGV[at], ARGV[at + 1], ARGV[at + 2]
  local present = read(name)
  if past:sub(1, 4) == 'keep' then
    past = present == '' and '' or present:match('^-?%d+') .. past:sub(5)
  end
  if must_write(present, past, at_end) then write(name, past) end
end
return {undone, later}
