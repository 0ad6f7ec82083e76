-- Normalizes the path of a request as a gateway does, before the permissions of intentions see it. Other
-- readings of the path go into headers, where the permissions see them too: `readings.rs` describes them.

-- Characters that a normalized path has only as escapes.
local ESCAPED = '[%c "<>^`{|}\127-\255]'

local function decode_unreserved(hex)
  return string.char(tonumber(hex, 16)):match("[A-Za-z0-9._~-]")
end

local function encode(character)
  return string.format("%%%02X", character:byte())
end

local function decode_printable(hex)
  local character = string.char(tonumber(hex, 16))
  return (character == "%" or character:find(ESCAPED)) and encode(character) or character
end

-- The one spelling of all paths that are equal once they are decoded.
local function decoded(path)
  return (path:gsub("%%(%x%x)", decode_printable))
end

local function without_parameters(path)
  return (path:gsub(";[^/]*", ""):gsub("//+", "/"))
end

local function without_dots(path)
  local segments, last = {}, ""
  for segment in path:gmatch("/([^/]*)") do
    last = segment
    if last == ".." then
      table.remove(segments)
    elseif last ~= "." then
      table.insert(segments, segment)
    end
  end
  if last == "." or last == ".." then
    table.insert(segments, "")
  end
  return "/" .. table.concat(segments, "/")
end

local function refuse(request)
  request:respond({ [":status"] = "400" }, "")
end

function envoy_on_request(request)
  local headers = request:headers()
  local sent, query = (headers:get(":path") or "/"):match("^([^?]*)(.*)$")
  -- Escaped slashes, NUL, and a percent sign from which decoding could make a new escape.
  if sent:find("%%2[Ff]") or sent:find("%%5[Cc]") or sent:find("%%00") or sent:find("%%%x?%%") then
    return refuse(request)
  end
  local path = sent:gsub("\\", "/"):gsub("%%(%x%x)", decode_unreserved):gsub(ESCAPED, encode)
  path = without_dots(path):gsub("//+", "/")
  if path ~= sent then
    headers:replace(":path", path .. query)
  end
  if not path:find("[%%;]") then
    return
  end

  local once = decoded(path)
  local twice = decoded(path:gsub("%%25(%x%x)", "%%%1")):gsub("\\", "/")
  -- Some servers take "..;x" or "%252e%252e" for "..", and others for a name.
  if (twice .. "/"):find("/%.%.?[/;]") then
    return refuse(request)
  end
  if once ~= path then
    headers:replace("x-spine-path-decoded", once)
  end
  if twice ~= path then
    headers:replace("x-spine-path-decoded-twice", without_parameters(twice))
  end
  if path:find(";") then
    headers:replace("x-spine-path-without-parameters", decoded(without_parameters(path)))
    headers:replace("x-spine-path-before-parameters", decoded(path:match("^[^;]*")))
  end
end
