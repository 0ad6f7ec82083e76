"""Tests of access control."""

import base64
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial

from consul import ACLPermissionDenied, Consul, ConsulException

from report import Report, raises


def run(report: Report, connect: Callable[..., Consul]) -> None:
    """Runs all tests. The server is in the mode `all`, and has no token yet."""
    management = connect()

    def bootstrap() -> None:
        raises(ACLPermissionDenied, "anonymous token lacks permission 'key:read'", lambda: management.kv.get("x"))
        token = management.acl.bootstrap()
        assert token["Policies"][0]["Name"] == "global-management"
        management.token = token["SecretID"]
        assert management.acl.token.read_self()["AccessorID"] == token["AccessorID"]
        raises(ACLPermissionDenied, "ACL bootstrap no longer allowed", management.acl.bootstrap)

    report.check("acl/bootstrap", bootstrap)
    report.check("acl/policy", partial(acl_policy, management))
    report.check("acl/token", partial(acl_token, management, connect))
    report.check("acl/role", partial(acl_role, management, connect))
    report.check("acl/login", partial(acl_login, management, connect))
    report.check("acl/templates", partial(acl_templates, management))


def acl_policy(c: Consul) -> None:
    rules = {"key_prefix": {"app/": {"policy": "write"}}, "acl": "read"}
    policy = c.acl.policy.create("app", rules=rules, description="keys of the app")
    assert json.loads(c.acl.policy.read(policy["ID"])["Rules"]) == rules
    assert {row["Name"] for row in c.acl.policy.list()} == {"app", "global-management", "builtin/global-read-only"}
    changed = c.acl.policy.update(policy["ID"], "app", rules={"key_prefix": {"app/": {"policy": "write"}}})
    assert changed["ModifyIndex"] > policy["ModifyIndex"]
    raises(ConsulException, "already exists", lambda: c.acl.policy.create("app"))
    wrong = {"key": {"a": {"policy": "all"}}}
    raises(ConsulException, "Failed to parse ACL rules", lambda: c.acl.policy.create("wrong", rules=wrong))
    assert c.acl.policy.delete(c.acl.policy.create("short-lived")["ID"])


def acl_token(c: Consul, connect: Callable[[str], Consul]) -> None:
    token = c.acl.token.create(policies_name=["app"], description="the app", expiration_ttl="1h")
    app = connect(token["SecretID"])
    assert app.kv.put("app/a", "x")
    raises(ACLPermissionDenied, "lacks permission 'key:write' on \"other\"", lambda: app.kv.put("other", "x"))
    accessor = token["AccessorID"]
    assert c.acl.token.read(accessor)["SecretID"] == "<hidden>"
    c.acl.token.update(accessor, description="nothing any more")
    raises(ACLPermissionDenied, "lacks permission", lambda: app.kv.put("app/a", "x"))
    copy = c.acl.token.clone(accessor, description="a copy")
    assert copy["Description"] == "a copy"
    assert len(c.acl.token.list()) == 4
    assert c.acl.token.delete(accessor)
    raises(ACLPermissionDenied, "ACL not found", lambda: app.kv.get("app/a"))


def acl_role(c: Consul, connect: Callable[[str], Consul]) -> None:
    role = c.acl.role.create("apps", policies_name=["app"])
    assert c.acl.role.read_by_name("apps") == role
    token = c.acl.token.create(roles_name=["apps"])
    assert connect(token["SecretID"]).kv.put("app/a", "x")
    assert [row["ID"] for row in c.acl.role.list()] == [role["ID"]]
    c.acl.role.update(role["ID"], "apps")
    raises(ACLPermissionDenied, "lacks permission", lambda: connect(token["SecretID"]).kv.put("app/a", "x"))
    assert c.acl.role.delete(role["ID"])
    assert c.acl.role.read(role["ID"]) is None


def acl_login(c: Consul, connect: Callable[[str], Consul]) -> None:
    now = int(time.time())
    jwt, public_key = _signed({"iss": "ci", "sub": "job", "team": "photo", "iat": now, "exp": now + 600})
    config = {"JWTValidationPubKeys": [public_key], "BoundIssuer": "ci", "ClaimMappings": {"team": "team"}}
    methods, rules, job = c.acl.auth_method, c.acl.binding_rule, connect("")
    assert methods.create("ci", "jwt", config=config) == methods.read("ci")
    methods.update("ci", "jwt", description="jobs", config=config, max_token_ttl="1h")
    assert [method["Description"] for method in methods.list()] == ["jobs"]
    rule = rules.create("ci", "service", "${value.team}", selector="value.team == video")
    raises(ACLPermissionDenied, "Permission denied", lambda: job.acl.login("ci", jwt))
    rule = rules.update(rule["ID"], "ci", "service", "${value.team}", selector="value.team == photo")
    assert rules.list(auth_method="ci") == [rules.read(rule["ID"])] == [rule]

    token = job.acl.login("ci", jwt, meta={"pod": "a"})
    assert [row["AccessorID"] for row in c.acl.token.list(authmethod="ci")] == [token["AccessorID"]]
    job.token = token["SecretID"]
    assert job.agent.service.register("photo")
    raises(ACLPermissionDenied, "lacks permission 'service:write'", lambda: job.agent.service.register("video"))
    assert job.acl.logout(token=job.token)
    raises(ACLPermissionDenied, "ACL not found", lambda: job.agent.service.register("photo"))

    assert rules.delete(rule["ID"]) and rules.list() == []
    assert methods.delete("ci") and methods.list() == []


def acl_templates(c: Consul) -> None:
    templates = c.acl.templated_policy
    assert templates.list()["builtin/dns"] == templates.read("builtin/dns")
    assert 'service "a"' in templates.preview("builtin/service", {"Name": "a"})["Rules"]
    token = c.acl.token.create(templated_policies=[{"builtin/service": {"Name": "a"}}])
    assert token["TemplatedPolicies"] == [{"TemplateName": "builtin/service", "TemplateVariables": {"name": "a"}}]
    assert c.acl.token.delete(token["AccessorID"])
    raises(ACLPermissionDenied, "ACL not found", lambda: c.acl.token.read(token["AccessorID"]))
    raises(ConsulException, "must be a UUID", lambda: c.acl.token.read("unknown"))


def host_tokens(connect: Callable[..., Consul], secret: str) -> None:
    """Replaces the tokens of an agent. The default one counts for clients that send none."""
    tokens, nobody = connect(secret).agent.token, connect()
    assert tokens.set_agent(secret)
    assert tokens.set_config_file_service_registration(secret)
    raises(ACLPermissionDenied, "anonymous token", lambda: nobody.kv.put("a", "x"))
    assert tokens.set_default(secret)
    assert nobody.kv.put("a", "x")
    raises(ConsulException, "501 not supported", lambda: tokens.set_agent_recovery(secret))
    raises(ConsulException, "501 not supported", lambda: tokens.set_replication(secret))


def _signed(claims: dict[str, object]) -> tuple[str, str]:
    """Signs a JWT with a new key. Returns the JWT and the public key."""

    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    def openssl(*arguments: str, text: str = "") -> bytes:
        return subprocess.run(["openssl", *arguments], input=text.encode(), capture_output=True, check=True).stdout

    message = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
    with tempfile.NamedTemporaryFile() as key:
        openssl("genrsa", "-out", key.name, "2048")
        signature = openssl("dgst", "-sha256", "-sign", key.name, text=message)
        return f"{message}.{encode(signature)}", openssl("rsa", "-in", key.name, "-pubout").decode()
