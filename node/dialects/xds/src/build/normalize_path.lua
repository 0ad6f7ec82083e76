-- Normalizes the path of a request as a gateway does, before the permissions of intentions see it.

local function decode(hex)
  local character = string.char(tonumber(hex, 16))
  return character:match("[A-Za-z0-9._~-]")
end

local function encode(character)
  return string.format("%%%02X", character:byte())
end

local function without_dots(path)
  local segments, last = {}, ""
  for segment in path:gmatch("/([^/]*)") do
    -- Some servers drop parameters, and take "..;x" for "..".
    last = segment:match("^[^;]*")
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

function envoy_on_request(request)
  local path, query = (request:headers():get(":path") or "/"):match("^([^?]*)(.*)$")
  -- Escaped slashes, NUL, and a percent sign from which decoding could make a new escape.
  if path:find("%%2[Ff]") or path:find("%%5[Cc]") or path:find("%%00") or path:find("%%%x?%%") then
    request:respond({ [":status"] = "400" }, "")
  end
  local normal = path:gsub("\\", "/"):gsub("%%(%x%x)", decode):gsub('[ "<>^`{|}\127-\255]', encode)
  normal = without_dots(normal):gsub("//+", "/")
  if normal ~= path then
    request:headers():replace(":path", normal .. query)
  end
end
