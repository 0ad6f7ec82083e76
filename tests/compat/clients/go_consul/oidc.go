package main

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"time"

	"github.com/hashicorp/consul/api"
)

// provider starts an OIDC provider at which everybody is of the team photo. It takes a login's nonce as its code.
func provider() *httptest.Server {
	public, private, err := ed25519.GenerateKey(nil)
	must(err)
	encode := base64.RawURLEncoding.EncodeToString
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		issuer := "http://" + r.Host
		var answer any
		switch r.URL.Path {
		case "/.well-known/openid-configuration":
			answer = map[string]string{
				"issuer":                 issuer,
				"authorization_endpoint": issuer + "/authorize",
				"token_endpoint":         issuer + "/token",
				"jwks_uri":               issuer + "/keys",
			}
		case "/keys":
			key := map[string]string{"kty": "OKP", "crv": "Ed25519", "x": encode(public)}
			answer = map[string]any{"keys": []any{key}}
		case "/token":
			claims := fmt.Sprintf(`{"iss":%q,"aud":"spine","sub":"a","team":"photo","nonce":%q,"exp":%d}`,
				issuer, r.FormValue("code"), time.Now().Unix()+60)
			message := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode([]byte(claims))
			answer = map[string]string{"id_token": message + "." + encode(ed25519.Sign(private, []byte(message)))}
		}
		must(json.NewEncoder(w).Encode(answer))
	}))
}

func aclOIDC(c *api.Client) {
	const redirect = "http://localhost:8550/oidc/callback"
	acl, provider := c.ACL(), provider()
	defer provider.Close()
	result(acl.AuthMethodCreate(&api.ACLAuthMethod{
		Name: "corp",
		Type: "oidc",
		Config: map[string]any{
			"OIDCDiscoveryURL":    provider.URL,
			"OIDCClientID":        "spine",
			"OIDCClientSecret":    "of spine",
			"AllowedRedirectURIs": []string{redirect},
			"ClaimMappings":       map[string]string{"team": "team"},
		},
	}, nil))
	rule := &api.ACLBindingRule{AuthMethod: "corp", BindType: api.BindingRuleBindTypeService, BindName: "${value.team}"}
	result(acl.BindingRuleCreate(rule, nil))

	beginning := &api.ACLOIDCAuthURLParams{AuthMethod: "corp", RedirectURI: redirect, ClientNonce: "mine"}
	page := value(url.Parse(result(acl.OIDCAuthURL(beginning, nil))))
	equal(page.Query().Get("redirect_uri"), redirect)
	callback := &api.ACLOIDCCallbackParams{
		AuthMethod:  "corp",
		State:       page.Query().Get("state"),
		Code:        page.Query().Get("nonce"),
		ClientNonce: "another one",
	}
	refused(errorOf(acl.OIDCCallback(callback, nil)), "another browser or program has begun this login")
	callback.ClientNonce = "mine"
	token := result(acl.OIDCCallback(callback, nil))
	equal(token.AuthMethod, "corp")
	equal(token.ServiceIdentities[0].ServiceName, "photo")
	value(acl.AuthMethodDelete("corp", nil))
}
