package main

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

func caRoots(c *api.Client) {
	ofAgent, _, err := c.Agent().ConnectCARoots(nil)
	must(err)
	that("a root is active", ofAgent.ActiveRootID != "" && len(ofAgent.Roots) > 0)
	roots, _, err := c.Connect().CARoots(nil)
	must(err)
	equal(roots.ActiveRootID, ofAgent.ActiveRootID)
	that("it is a certificate", strings.HasPrefix(roots.Roots[0].RootCertPEM, "-----BEGIN CERTIFICATE-----"))
}

func caLeaf(c *api.Client) {
	leaf := result(c.Agent().ConnectCALeaf("shop", nil))
	pair := value(tls.X509KeyPair([]byte(leaf.CertPEM), []byte(leaf.PrivateKeyPEM)))
	roots, trusted := result(c.Connect().CARoots(nil)), x509.NewCertPool()
	trusted.AppendCertsFromPEM([]byte(roots.Roots[0].RootCertPEM))
	value(pair.Leaf.Verify(x509.VerifyOptions{Roots: trusted}))
	equal(leaf.ServiceURI, "spiffe://"+roots.TrustDomain+"/ns/default/dc/dc1/svc/shop")
	equal(pair.Leaf.URIs[0].String(), leaf.ServiceURI)
	equal(leaf.ValidBefore.Unix(), pair.Leaf.NotAfter.Unix())
}

func caConfiguration(c *api.Client) {
	configuration := result(c.Connect().CAGetConfig(nil))
	equal(configuration.Provider, "consul")
	configuration.Config["LeafCertTTL"] = "2h"
	value(c.Connect().CASetConfig(configuration, nil))
	equal(value(api.ParseConsulCAConfig(result(c.Connect().CAGetConfig(nil)).Config)).LeafCertTTL, 2*time.Hour)
}

func sidecar(c *api.Client) {
	tags, upstreams := []string{"a", "b"}, []api.Upstream{{DestinationName: "db", LocalBindPort: 5432}}
	register(c, &api.AgentServiceRegistration{Name: "meshed", Port: 80, Tags: tags, Connect: &api.AgentServiceConnect{
		SidecarService: &api.AgentServiceRegistration{Proxy: &api.AgentServiceConnectProxyConfig{Upstreams: upstreams}},
	}})
	rows := result(c.Catalog().Connect("meshed", "", nil))
	equal(rows[0].ServiceID, "meshed-sidecar-proxy")
	equal(rows[0].ServiceProxy.LocalServicePort, 80)
	equal(result(c.Catalog().ConnectMultipleTags("meshed", tags, nil)), rows)
	proxy := result(c.Health().Connect("meshed", "", false, nil))[0].Service
	equal(proxy.Kind, api.ServiceKindConnectProxy)
	equal(proxy.Proxy.Upstreams[0].DestinationName, "db")
	equal(result(c.Health().ConnectMultipleTags("meshed", []string{"a", "c"}, false, nil)), []*api.ServiceEntry{})
	equal(result(c.Health().Ingress("meshed", false, nil)), []*api.ServiceEntry{})
	must(c.Agent().ServiceDeregister("meshed"))
	equal(len(result(c.Catalog().Connect("meshed", "", nil))), 0)
}

func intentions(c *api.Client) {
	mesh := c.Connect()
	leaf := result(c.Agent().ConnectCALeaf("shop", nil))
	expectAllowed := func(want bool) {
		equal(result(mesh.IntentionCheck(&api.IntentionCheck{Source: "shop", Destination: "db"}, nil)), want)
		request := &api.AgentAuthorizeParams{Target: "db", ClientCertURI: leaf.ServiceURI, ClientCertSerial: leaf.SerialNumber}
		equal(value(c.Agent().ConnectAuthorize(request)).Authorized, want)
	}
	value(mesh.IntentionUpsert(&api.Intention{SourceName: "shop", DestinationName: "db", Action: api.IntentionActionDeny}, nil))
	expectAllowed(false)
	exact := result(mesh.IntentionGetExact("shop", "db", nil))
	equal(exact.String(), "shop => db (deny)")
	equal(result(mesh.Intentions(nil)), []*api.Intention{exact})
	matches := result(mesh.IntentionMatch(&api.IntentionMatch{By: api.IntentionMatchDestination, Names: []string{"db"}}, nil))
	equal(matches["db"], []*api.Intention{exact})
	value(mesh.IntentionDeleteExact("shop", "db", nil))
	that("the intention is gone", result(mesh.IntentionGetExact("shop", "db", nil)) == nil)
	expectAllowed(true)
}

// intentionsByID uses the calls that Consul has deprecated.
func intentionsByID(c *api.Client) {
	intention := &api.Intention{SourceName: "shop", DestinationName: "old", Action: api.IntentionActionDeny}
	mesh := c.Connect()
	intention.Meta = map[string]string{"Team": "shop"}
	id := result(mesh.IntentionCreate(intention, nil))
	refused(errorOf(mesh.IntentionCreate(intention, nil)), "duplicate intention found")
	read := result(mesh.IntentionGet(id, nil))
	equal(read.Meta, intention.Meta)
	read.SourceName, read.Action = "web", api.IntentionActionAllow
	value(mesh.IntentionUpdate(read, nil))
	changed := result(mesh.IntentionGetExact("web", "old", nil))
	equal([]any{changed.ID, changed.CreatedAt, changed.String()}, []any{id, read.CreatedAt, "web => old (allow)"})
	entry := result(c.ConfigEntries().Get(api.ServiceIntentions, "old", nil))
	equal(entry.(*api.ServiceIntentionsConfigEntry).Sources[0].LegacyID, id)
	value(mesh.IntentionDelete(id, nil))
	that("the intention is gone", result(mesh.IntentionGet(id, nil)) == nil)
}
