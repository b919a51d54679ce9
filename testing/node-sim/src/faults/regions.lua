-- With a seed in ARGV[1], changes keys of every type, and stores a digest of them all.
-- Returns the number of such changes, the stored digest, and the digest of the keys as they are.
local call = redis.call
local count, stored, text, hash, set, zset, list, stream, copy = unpack(KEYS)

local function digest()
  local function sorted(items) table.sort(items) return items end
  local function pending() return call('EXISTS', stream) == 1 and call('XPENDING', stream, 'g') end
  return redis.sha1hex(cjson.encode({
    call('GET', count), call('BITCOUNT', text), call('PEXPIRETIME', text), sorted(call('HGETALL', hash)),
    call('HPEXPIRETIME', hash, 'FIELDS', 3, 1, 2, 3), sorted(call('SMEMBERS', set)), call('ZRANGE', zset, 0, -1, 'WITHSCORES'),
    call('ZRANK', zset, 7), call('LRANGE', list, 0, -1), call('LRANGE', copy, 0, -1), call('XRANGE', stream, '-', '+'), pending(),
  }))
end

if ARGV[1] then
  math.randomseed(tonumber(ARGV[1]))
  local any, far = math.random, 4000000000000
  local function many(make) for _ = 1, any(8) == 1 and 150 or 2 do make(any(200)) end end
  local changes = {
    function() call('SETBIT', text, any(900000), 1) call('PEXPIREAT', text, far + any(9)) end,
    function() many(function(n) call('HSET', hash, n, any(9)) end) call('HDEL', hash, any(200)) end,
    function() call('HSETEX', hash, 'PXAT', far + any(9), 'FIELDS', 1, any(3), 0) end,
    function() many(function(n) call('SADD', set, n) end) call('SREM', set, any(200)) end,
    function() many(function(n) call('ZINCRBY', zset, 1, n) end) call('ZPOPMIN', zset) end,
    function() many(function(n) call('RPUSH', list, n) end) call('LTRIM', list, -170, -1) call('LREM', list, 1, any(200)) end,
    function() call('COPY', list, copy, 'REPLACE') end,
    function()
      redis.pcall('XGROUP', 'CREATE', stream, 'g', 0, 'MKSTREAM')
      many(function(n) call('XADD', stream, 'MAXLEN', 20, '*', 'n', n) end)
      local entries = call('XREADGROUP', 'GROUP', 'g', any(2), 'COUNT', 2, 'STREAMS', stream, '>')[1][2]
      call('XACK', stream, 'g', entries[1][1])
    end,
  }
  for _ = 1, any(4) do changes[any(#changes)]() end
  if any(15) == 1 then call('DEL', KEYS[any(3, #KEYS)]) end
  call('INCR', count)
  call('SET', stored, digest())
end
return {tonumber(call('GET', count) or 0), call('GET', stored), ARGV[1] and call('GET', stored) or digest()}
