-- The globals of scripts. Lua 5.1 has no read-only tables, so scripts get empty proxies that forward reads and refuse writes.
--
-- `lua` holds Lua's own functions, `rust` ours; `behind` is the real table of globals, `libraries` names the tables in it. `registering` is the
-- table `redis` that a function library sees while it loads.
local lua, rust, behind, libraries, registering = ...

local type, select, error, tonumber = lua.type, lua.select, lua.error, lua.tonumber
local next, setmetatable = lua.next, lua.setmetatable
local create, resume = lua.coroutine.create, lua.coroutine.resume

local READ_ONLY = "Attempt to modify a readonly table"
local UNPACKED_MAX = 7990

-- Maps each proxy to its real table.
local hidden = {}
local views = {}

local function refuse()
  error(READ_ONLY, 2)
end

local function view(of, metatable)
  local shown = setmetatable({}, { __index = of, __newindex = refuse, __metatable = metatable or false })
  hidden[shown] = of
  views[#views + 1] = shown
  return shown
end

local function missing(_, name)
  if type(name) ~= "string" and type(name) ~= "number" then
    error("Second argument to luaProtectedTableError must be a string or number", 2)
  end
  error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
end

-- Raises the error that C functions raise for an argument that is not a table, at the position of the script's call.
local function need_table(value, name)
  if type(value) ~= "table" then
    error("bad argument #1 to '" .. name .. "' (table expected, got " .. type(value) .. ")", 3)
  end
end

function behind.pairs(t)
  local of = hidden[t]
  if of then
    return function(_, key)
      return next(of, key)
    end, t, nil
  end
  need_table(t, "pairs")
  return next, t, nil
end

function behind.rawget(t, key)
  need_table(t, "rawget")
  return lua.rawget(hidden[t] or t, key)
end

function behind.rawset(t, key, value)
  need_table(t, "rawset")
  if hidden[t] then
    error(READ_ONLY, 0)
  end
  if key == nil then
    error("table index is nil", 0)
  end
  return lua.rawset(t, key, value)
end

function behind.setmetatable(t, metatable)
  need_table(t, "setmetatable")
  if hidden[t] then
    error(READ_ONLY, 0)
  end
  if metatable ~= nil and type(metatable) ~= "table" then
    error("bad argument #2 to 'setmetatable' (nil or table expected)", 2)
  end
  local present = lua.getmetatable(t)
  if present ~= nil and (type(present) ~= "table" or lua.rawget(present, "__metatable") ~= nil) then
    error("cannot change a protected metatable", 2)
  end
  return setmetatable(t, metatable)
end

function behind.unpack(t, from, to)
  if from == nil and to == nil and type(t) == "table" and #t < UNPACKED_MAX then
    return lua.unpack(t)
  end
  need_table(t, "unpack")
  from, to = tonumber(from or 1), tonumber(to or #t)
  if not from or not to then
    error("bad argument #" .. (from and 3 or 2) .. " to 'unpack' (number expected)", 2)
  end
  if to < from then
    return
  end
  -- The condition is negated so that NaN is refused too.
  if not (to - from < UNPACKED_MAX and from > -2147483648 and to < 2147483647) then
    error("too many results to unpack", 2)
  end
  return lua.unpack(t, from, to)
end

local function outcome(fine, ...)
  if fine then
    return true, ...
  end
  if (...) == "not enough memory" or lua.collectgarbage("count") > rust.nearly_full_kib then
    -- Collecting garbage may free enough memory to continue. Even looking at an error from Rust needs a little.
    lua.collectgarbage()
  end
  return false, rust.caught((...))
end

function behind.pcall(...)
  if select("#", ...) == 0 then
    error("bad argument #1 to 'pcall' (value expected)", 2)
  end
  return outcome(lua.pcall(...))
end

local function handled(fine, ...)
  if not fine then
    rust.check()
    -- Lua calls no handler for this error.
    if (...) == "not enough memory" then
      rust.thrown((...))
    end
  end
  return fine, ...
end

-- Lua 5.1 calls a handler again for each error in the handler, until the stack overflows. This wrapper calls it only once.
local function once(handler)
  local called = false
  return function(raised)
    if called then
      return "error in error handling"
    end
    called = true
    return handler(raised)
  end
end

function behind.xpcall(called, handler)
  return handled(lua.xpcall(called, once(function(raised)
    return handler(rust.thrown(raised))
  end)))
end

-- Like `once(rust.failed)`, but shared by all runs, so that a run creates no garbage.
local has_failed = false
local function failed(raised)
  if has_failed then
    return "error in error handling"
  end
  has_failed = true
  return rust.failed(raised)
end

local function run(script, keys, arguments)
  has_failed = false
  if keys then
    local called = script
    script = function()
      return called(keys, arguments)
    end
  end
  return lua.xpcall(script, failed)
end

local function resumed(fine, ...)
  if fine then
    return true, ...
  end
  return false, rust.thrown((...))
end

local coroutine = behind.coroutine

function coroutine.resume(thread, ...)
  if type(thread) ~= "thread" then
    error("bad argument #1 to 'resume' (coroutine expected)", 2)
  end
  rust.room()
  return resumed(resume(thread, ...))
end

local function unwrapped(fine, ...)
  if fine then
    return ...
  end
  local raised = (...)
  if type(raised) == "string" then
    raised = rust.position() .. raised
  end
  error(raised, 0)
end

function coroutine.wrap(body)
  if type(body) ~= "function" then
    error("bad argument #1 to 'wrap' (Lua function expected)", 2)
  end
  local thread = create(body)
  return function(...)
    rust.room()
    return unwrapped(resume(thread, ...))
  end
end

for _, name in lua.ipairs(libraries) do
  behind[name] = view(behind[name])
end
setmetatable(behind, { __index = missing })
local globals = view(behind, view({ __index = missing }))
behind._G = globals

-- The globals of a function library. While it loads, it sees only what it needs to register functions.
local loading = setmetatable({ redis = view(setmetatable(registering, { __index = missing })) }, { __index = missing })
local function library_globals()
  local metatable = { __index = loading, __newindex = refuse, __metatable = false }
  return setmetatable({}, metatable), function()
    metatable.__index = behind
  end
end

local strings = { __index = hidden[behind.string], __metatable = view({ __index = behind.string }) }
return globals, views, strings, run, library_globals
