-- Marks a response once the instance has failed three requests in a row. The caller's proxy then prefers other instances.
local errors = 0
-- Codes of gRPC that stand for a 5xx.
local of_server = {["2"] = true, ["4"] = true, ["12"] = true, ["13"] = true, ["14"] = true, ["15"] = true}

function envoy_on_response(handle)
  local headers = handle:headers()
  local has_failed = headers:get(":status") >= "500" or of_server[headers:get("grpc-status") or ""]
  errors = has_failed and errors + 1 or 0
  if errors >= 3 then
    headers:replace("x-envoy-degraded", "true")
  end
end
