-- Creates the functions that all scripts see. The node runs this once for each interpreter, and
-- passes some functions of its own.
--
-- The interpreter can only end a script between two instructions. So each function of the
-- libraries must be quick, or count its steps in advance with `search`.
local command, check, search, sha1hex = ...
local error, pcall, xpcall, setmetatable, tostring, type = error, pcall, xpcall, setmetatable, tostring, type
local REPEATED_MAX = 16 * 1024 * 1024

-- Strings refer to the library `string` themselves, as in ("x"):find("y"). So its functions are
-- replaced in the library, and not only in the environment of the scripts.
for _, name in ipairs({ "match", "gmatch", "gsub" }) do
  local original = string[name]
  string[name] = function(text, pattern, ...)
    search(text, pattern, false)
    return original(text, pattern, ...)
  end
end
local find, rep = string.find, string.rep
string.find = function(text, pattern, first, is_plain)
  search(text, pattern, is_plain)
  return find(text, pattern, first, is_plain)
end
string.rep = function(text, count)
  if #text == 0 then return "" end
  if #text * count > REPEATED_MAX then error("the repeated string is too long", 2) end
  return rep(text, count)
end
getmetatable("").__metatable = false

-- Of both libraries, only these functions remain.
local function keep(library, names)
  local kept = {}
  for name in names:gmatch("%a+") do kept[name] = library[name] end
  for name in pairs(library) do
    if not kept[name] then library[name] = nil end
  end
end
keep(string, "byte char find format gmatch gsub len lower match rep reverse sub upper")
keep(table, "concat getn insert maxn remove sort")

local insert, sort = table.insert, table.sort
table.insert = function(list, ...)
  local position = ...
  if select("#", ...) == 2 and not (position >= 1 and position <= #list + 1) then
    error("bad argument #2 to 'insert' (position out of bounds)", 2)
  end
  return insert(list, ...)
end
-- With a function to compare, the interpreter can end the script between two comparisons.
local function is_less(a, b) return a < b end
table.sort = function(list, compare) return sort(list, compare or is_less) end

-- Lua 5.1.5 converts the bounds of `unpack` to C integers and subtracts them without a check. An
-- overflow ends the process.
local INDEX_MAX = 2 ^ 30 - 1
local function is_in_range(index)
  index = tonumber(index)
  return index == nil or (index >= -INDEX_MAX and index <= INDEX_MAX)
end
local function checked_unpack(list, first, last)
  if last == nil and type(list) == "table" then last = #list end
  if not (is_in_range(first) and is_in_range(last)) then error("too many results to unpack", 2) end
  return unpack(list, first, last)
end

local function read_only(library)
  local refuse = function() error("the libraries of scripts are read-only", 2) end
  return setmetatable({}, { __index = library, __newindex = refuse, __metatable = false })
end

-- Returns the result of `pcall` as in Redis, where the error of a command is a text. `check` raises
-- an error if the script must end. Without it, the script could catch that error and continue.
local function caught(is_complete, value, ...)
  check()
  if is_complete then return true, value, ... end
  if type(value) == "table" and type(value.err) == "string" then value = value.err end
  if type(value) == "userdata" then value = tostring(value):match("^[^\n]*") end
  return false, value
end

local scripts = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
  pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = checked_unpack,
  pcall = function(...) return caught(pcall(...)) end,
  xpcall = function(...) return caught(xpcall(...)) end,
  math = read_only(math), string = read_only(string), table = read_only(table),
  redis = read_only({
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    pcall = command,
    call = function(...)
      local reply = command(...)
      if type(reply) == "table" and reply.err then error(reply, 0) end
      return reply
    end,
    error_reply = function(text) return { err = text } end,
    status_reply = function(text) return { ok = text } end,
    log = function() end,
    replicate_commands = function() return true end,
    sha1hex = sha1hex,
  }),
}
return { __index = scripts }, pcall
