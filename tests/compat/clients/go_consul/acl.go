package main

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// management is the secret of the token that may do everything. The client of all checks sends it once it is there.
var management string

func aclBootstrap(c *api.Client) {
	_, _, err := c.KV().Get("x", nil)
	refused(err, "Permission denied: anonymous token lacks permission 'key:read'")
	token, _, err := c.ACL().Bootstrap()
	must(err)
	equal(token.Policies[0].Name, "global-management")
	management = token.SecretID
	c.AddHeader("X-Consul-Token", management)
	self, _, err := c.ACL().TokenReadSelf(nil)
	must(err)
	equal(self, token)
	_, _, err = c.ACL().Bootstrap()
	refused(err, "Unexpected response code: 403 (Permission denied: ACL bootstrap no longer allowed (reset index: ")
	status, _, err := c.ACL().Replication(nil)
	must(err)
	that("nothing is replicated", !status.Enabled)
}

func aclPolicy(c *api.Client) {
	created, _, err := c.ACL().PolicyCreate(&api.ACLPolicy{
		Name:        "app",
		Description: "keys of the app",
		Rules:       `key_prefix "app/" { policy = "write" } key "app/fixed" { policy = "read" }`,
	}, nil)
	must(err)
	read, _, err := c.ACL().PolicyRead(created.ID, nil)
	must(err)
	equal(read, created)
	named, _, err := c.ACL().PolicyReadByName("app", nil)
	must(err)
	equal(named, created)

	created.Description = "changed"
	changed, _, err := c.ACL().PolicyUpdate(created, nil)
	must(err)
	that("the change has a later index", changed.ModifyIndex > created.ModifyIndex)
	equal(changed.CreateIndex, created.CreateIndex)
	policies, _, err := c.ACL().PolicyList(nil)
	must(err)
	equal(len(policies), 3)

	short, _, err := c.ACL().PolicyCreate(&api.ACLPolicy{Name: "short-lived"}, nil)
	must(err)
	_, err = c.ACL().PolicyDelete(short.ID, nil)
	must(err)
	gone, _, err := c.ACL().PolicyReadByName("short-lived", nil)
	must(err)
	that("a deleted policy is gone", gone == nil)
}

// as is a client that sends the secret of a token.
func as(token *api.ACLToken) *api.Client {
	return connect(&api.Config{Address: address, Token: token.SecretID})
}

func mayWrite(c *api.Client, key string) bool {
	_, err := c.KV().Put(&api.KVPair{Key: key, Value: []byte("x")}, nil)
	if err != nil {
		refused(err, "Unexpected response code: 403 (Permission denied: token with AccessorID '")
		refused(err, "lacks permission 'key:write' on \""+key+"\"")
	}
	return err == nil
}

func aclToken(c *api.Client) {
	token, _, err := c.ACL().TokenCreate(&api.ACLToken{
		Description: "the app",
		Policies:    []*api.ACLTokenPolicyLink{{Name: "app"}},
	}, nil)
	must(err)
	app := as(token)
	that("it may write its keys", mayWrite(app, "app/a"))
	that("it may not write others", !mayWrite(app, "other/a"))
	that("the longer rule counts", !mayWrite(app, "app/fixed"))
	must(put(c, "other/b"))
	keys, _, err := app.KV().Keys("", "", nil)
	must(err)
	equal(keys, []string{"app/a"})
	_, _, err = app.ACL().TokenList(nil)
	refused(err, "lacks permission 'acl:read'")

	self, _, err := app.ACL().TokenReadSelf(nil)
	must(err)
	equal(self, token)
	read, _, err := c.ACL().TokenRead(token.AccessorID, nil)
	must(err)
	equal(read.SecretID, "<hidden>")
	expanded, _, err := c.ACL().TokenReadExpanded(token.AccessorID, nil)
	must(err)
	equal(len(expanded.ExpandedPolicies), 1)
	that("the rules are there", strings.Contains(expanded.ExpandedPolicies[0].Rules, "app/fixed"))

	_, err = c.ACL().TokenDelete(token.AccessorID, nil)
	must(err)
	_, _, err = app.KV().Get("app/a", nil)
	refused(err, "Unexpected response code: 403 (ACL not found)")
}

func put(c *api.Client, key string) error {
	_, err := c.KV().Put(&api.KVPair{Key: key, Value: []byte("x")}, nil)
	return err
}

func aclTokenChanges(c *api.Client) {
	token, _, err := c.ACL().TokenCreate(&api.ACLToken{Description: "empty"}, nil)
	must(err)
	that("it may do nothing yet", !mayWrite(as(token), "app/a"))
	read, _, err := c.ACL().TokenRead(token.AccessorID, nil)
	must(err)
	read.Policies = []*api.ACLTokenPolicyLink{{Name: "app"}}
	_, _, err = c.ACL().TokenUpdate(read, nil)
	must(err)
	that("its secret stays, and it has the policy", mayWrite(as(token), "app/a"))

	clone, _, err := c.ACL().TokenClone(token.AccessorID, "a copy", nil)
	must(err)
	that("the copy has a secret of its own", clone.SecretID != token.SecretID && mayWrite(as(clone), "app/a"))
	policy, _, err := c.ACL().PolicyReadByName("app", nil)
	must(err)
	linked, _, err := c.ACL().TokenListFiltered(api.ACLTokenFilterOptions{Policy: policy.ID}, nil)
	must(err)
	equal(len(linked), 2)
	all, _, err := c.ACL().TokenList(nil)
	must(err)
	that("the list has the anonymous token, too", len(all) == 4)
}

func aclRole(c *api.Client) {
	role, _, err := c.ACL().RoleCreate(&api.ACLRole{
		Name:     "apps",
		Policies: []*api.ACLRolePolicyLink{{Name: "app"}},
	}, nil)
	must(err)
	named, _, err := c.ACL().RoleReadByName("apps", nil)
	must(err)
	equal(named, role)
	equal(result(c.ACL().RoleRead(role.ID, nil)), role)
	token, _, err := c.ACL().TokenCreate(&api.ACLToken{Roles: []*api.ACLTokenRoleLink{{ID: role.ID}}}, nil)
	must(err)
	equal(token.Roles[0].Name, "apps")
	that("it has the role's policy", mayWrite(as(token), "app/a"))
	role.Policies = nil
	_, _, err = c.ACL().RoleUpdate(role, nil)
	must(err)
	that("it has lost the policy with the role", !mayWrite(as(token), "app/a"))
	_, err = c.ACL().RoleDelete(role.ID, nil)
	must(err)
	roles, _, err := c.ACL().RoleList(nil)
	must(err)
	equal(len(roles), 0)
}

func aclIdentity(c *api.Client) {
	token, _, err := c.ACL().TokenCreate(&api.ACLToken{
		ServiceIdentities: []*api.ACLServiceIdentity{{ServiceName: "photo"}},
	}, nil)
	must(err)
	photo := as(token)
	must(photo.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "photo", Port: 80}))
	err = photo.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "video", Port: 80})
	refused(err, "lacks permission 'service:write' on \"video\"")
	entries, _, err := photo.Health().Service("photo", "", false, nil)
	must(err)
	equal(len(entries), 1)
}

func aclErrors(c *api.Client) {
	_, _, err := c.ACL().PolicyCreate(&api.ACLPolicy{Name: "app"}, nil)
	refused(err, "Unexpected response code: 500 (Invalid Policy: A Policy with Name \"app\" already exists")
	_, _, err = c.ACL().PolicyCreate(&api.ACLPolicy{Name: "wrong", Rules: "acl = \"read\"\nkey \"a\" {}"}, nil)
	refused(err, "Failed to parse ACL rules: line 2: ")
	_, _, err = c.ACL().TokenCreate(&api.ACLToken{Policies: []*api.ACLTokenPolicyLink{{Name: "none"}}}, nil)
	refused(err, "No such ACL policy with name \"none\"")
	_, err = c.ACL().TokenDelete("00000000-0000-0000-0000-000000000002", nil)
	refused(err, "Delete operation not permitted on the anonymous token")
	refused(errorOf(c.ACL().TokenRead("11111111-2222-4333-8444-555555555555", nil)), "403 (token does not exist: ACL not found")
}

func aclTemplates(c *api.Client) {
	acl := c.ACL()
	all := result(acl.TemplatedPolicyList(nil))
	equal(len(all), 6)
	equal(*result(acl.TemplatedPolicyReadByName(api.ACLTemplatedPolicyDNSName, nil)), all[api.ACLTemplatedPolicyDNSName])
	dns := &api.ACLTemplatedPolicy{TemplateName: api.ACLTemplatedPolicyDNSName}
	equal(result(acl.TemplatedPolicyPreview(dns, nil)).Rules, all[api.ACLTemplatedPolicyDNSName].Template)
	policies := []*api.ACLTemplatedPolicy{dns, {
		TemplateName:      api.ACLTemplatedPolicyServiceName,
		TemplateVariables: &api.ACLTemplatedPolicyVariables{Name: "photo"},
	}}
	token := result(acl.TokenCreate(&api.ACLToken{TemplatedPolicies: policies}, nil))
	equal(token.TemplatedPolicies, policies)
	must(as(token).Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "photo", Port: 80}))
	refused(as(token).Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "video"}), "lacks permission 'service:write'")
}

// aclServerTokens gives a server a default token, and takes it away.
func aclServerTokens(c *api.Client) {
	nobody := connect(&api.Config{Address: address})
	secret := appToken(c, time.Hour).SecretID
	value(c.Agent().UpdateAgentACLToken(secret, nil))
	value(c.Agent().UpdateDefaultACLToken(secret, nil))
	must(put(nobody, "app/a"))
	value(c.Agent().UpdateDefaultACLToken("", nil))
	refused(put(nobody, "app/a"), "anonymous token lacks permission")
}

// aclLogin exchanges a JWT for a token, as a job does.
func aclLogin(c *api.Client) {
	public, private, err := ed25519.GenerateKey(nil)
	must(err)
	der, err := x509.MarshalPKIXPublicKey(public)
	must(err)
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
	method, _, err := c.ACL().AuthMethodCreate(&api.ACLAuthMethod{
		Name:        "ci",
		Type:        "jwt",
		MaxTokenTTL: time.Hour,
		Config: map[string]any{
			"JWTValidationPubKeys": []string{key},
			"BoundIssuer":          "ci",
			"ClaimMappings":        map[string]string{"Team": "team"},
		},
	}, nil)
	must(err)
	read, _, err := c.ACL().AuthMethodRead("ci", nil)
	must(err)
	equal(read, method)
	rule, _, err := c.ACL().BindingRuleCreate(&api.ACLBindingRule{
		AuthMethod: "ci",
		Selector:   "value.team != ``",
		BindType:   api.BindingRuleBindTypeService,
		BindName:   "${value.team}",
	}, nil)
	must(err)
	rules, _, err := c.ACL().BindingRuleList("ci", nil)
	must(err)
	equal(rules, []*api.ACLBindingRule{rule})

	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Sprintf(`{"iss":"ci","sub":"job","Team":"photo","exp":%d}`, time.Now().Unix()+60)
	message := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode([]byte(claims))
	login := &api.ACLLoginParams{
		AuthMethod:  "ci",
		BearerToken: message + "." + encode(ed25519.Sign(private, []byte(message))),
		Meta:        map[string]string{"pod": "a"},
	}
	token, _, err := c.ACL().Login(login, nil)
	must(err)
	equal(token.AuthMethod, "ci")
	equal(token.Description, `token created via login: {"pod":"a"}`)
	photo := as(token)
	must(photo.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "photo", Port: 80}))
	_, err = photo.ACL().Logout(nil)
	must(err)
	err = photo.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "photo", Port: 80})
	refused(err, "ACL not found")
	login.BearerToken = message + "." + encode([]byte("another signature"))
	_, _, err = c.ACL().Login(login, nil)
	refused(err, "Unexpected response code: 403 (Permission denied: the JWT isn't accepted")
}

// aclLoginRules changes and removes the auth method and the binding rule of aclLogin.
func aclLoginRules(c *api.Client) {
	acl := c.ACL()
	method := result(acl.AuthMethodRead("ci", nil))
	method.Description = "jobs"
	result(acl.AuthMethodUpdate(method, nil))
	equal(result(acl.AuthMethodList(nil))[0].Description, "jobs")
	rule := result(acl.BindingRuleList("ci", nil))[0]
	rule.BindName = "fixed"
	result(acl.BindingRuleUpdate(rule, nil))
	equal(result(acl.BindingRuleRead(rule.ID, nil)).BindName, "fixed")
	value(acl.BindingRuleDelete(rule.ID, nil))
	that("the rule is gone", result(acl.BindingRuleRead(rule.ID, nil)) == nil)
	value(acl.AuthMethodDelete("ci", nil))
	that("the method is gone", result(acl.AuthMethodRead("ci", nil)) == nil)
}

// appToken creates a token for the keys below app/. With a lifetime of 0, it doesn't expire.
func appToken(c *api.Client, lifetime time.Duration) *api.ACLToken {
	return result(c.ACL().TokenCreate(&api.ACLToken{Policies: []*api.ACLLink{{Name: "app"}}, ExpirationTTL: lifetime}, nil))
}

func aclFiltered(c *api.Client) {
	app := as(appToken(c, 0))
	all := metadata(app.KV().List("", nil))
	equal(all.DefaultACLPolicy, "deny")
	equal(all.ResultsFilteredByACLs, true)
	equal(metadata(app.KV().List("app/", nil)).ResultsFilteredByACLs, false)
}

// aclQueryToken finds a service that only the token of the prepared query may read.
func aclQueryToken(c *api.Client) {
	app := as(appToken(c, 0))
	for token, instances := range map[string]int{"": 0, management: 1} {
		query := &api.PreparedQueryDefinition{Name: fmt.Sprint("photos-", instances), Token: token, Service: api.ServiceQuery{Service: "photo"}}
		id := result(c.PreparedQuery().Create(query, nil))
		equal(len(result(app.PreparedQuery().Execute(id, nil)).Nodes), instances)
	}
}

func aclExpiry(c *api.Client) {
	that("a token works until it expires", mayWrite(as(appToken(c, time.Hour)), "app/a"))
	app := as(appToken(c, time.Second))
	eventually("the token expires", func() bool { return put(app, "app/a") != nil })
	refused(put(app, "app/a"), "403 (ACL not found")
}

func aclAnonymous(c *api.Client) {
	nobody := connect(&api.Config{Address: address})
	refused(put(nobody, "app/a"), "anonymous token lacks permission 'key:write'")
	token := result(c.ACL().TokenRead("00000000-0000-0000-0000-000000000002", nil))
	token.Policies = []*api.ACLLink{{Name: "app"}}
	result(c.ACL().TokenUpdate(token, nil))
	must(put(nobody, "app/a"))
	equal(result(as(token).ACL().TokenReadSelf(nil)).AccessorID, token.AccessorID)
}

// hostTokens replaces the tokens of an agent. The default one counts for clients that send none.
func hostTokens(c *api.Client) {
	secret := arguments[0]
	agent := as(&api.ACLToken{SecretID: secret}).Agent()
	refused(errorOf(c.Agent().UpdateDefaultACLToken(secret, nil)), "403 (")
	value(agent.UpdateAgentACLToken(secret, nil))
	value(agent.UpdateConfigFileRegistrationToken(secret, nil))
	refused(put(c, "a"), "anonymous token lacks permission")
	value(agent.UpdateDefaultACLToken(secret, nil))
	must(put(c, "a"))
	refused(errorOf(agent.UpdateAgentRecoveryACLToken(secret, nil)), "501 (not supported")
	refused(errorOf(agent.UpdateAgentMasterACLToken(secret, nil)), "501 (not supported")
	refused(errorOf(agent.UpdateReplicationACLToken(secret, nil)), "501 (not supported")
	refused(errorOf(agent.UpdateDNSToken(secret, nil)), "501 (not supported")
}
