package main

import (
	"slices"
	"time"

	"github.com/hashicorp/consul/api"
)

// preparedQuery makes, changes and executes a query.
func preparedQuery(c *api.Client) {
	for node, status := range map[string]string{"sought-1": "passing", "sought-2": "warning", "sought-3": "critical"} {
		_, err := c.Catalog().Register(&api.CatalogRegistration{
			Node: node, Address: "10.0.0.1",
			Service: &api.AgentService{Service: "sought", Meta: map[string]string{"Some_Key": node}},
			Check:   &api.AgentCheck{CheckID: "c", Status: status, ServiceID: "sought"},
		}, nil)
		must(err)
	}
	definition := &api.PreparedQueryDefinition{
		Name:    "sought",
		Service: api.ServiceQuery{Service: "sought", Near: "sought-2"},
		DNS:     api.QueryDNSOptions{TTL: "10s"},
	}
	id, _, err := c.PreparedQuery().Create(definition, nil)
	must(err)
	answer, _, err := c.PreparedQuery().Execute("sought", nil)
	must(err)
	equal(nodesOf(answer), []string{"sought-2", "sought-1"})
	equal(answer.DNS.TTL, "10s")

	definition.ID = id
	definition.Service.ServiceMeta = map[string]string{"Some_Key": "sought-1"}
	_, err = c.PreparedQuery().Update(definition, nil)
	must(err)
	answer, _, err = c.PreparedQuery().Execute(id, nil)
	must(err)
	equal(nodesOf(answer), []string{"sought-1"})
	read, _, err := c.PreparedQuery().Get(id, nil)
	must(err)
	equal(read[0].Service.ServiceMeta, definition.Service.ServiceMeta)
	equal(result(c.PreparedQuery().List(nil)), read)

	_, err = c.PreparedQuery().Delete(id, nil)
	must(err)
	_, _, err = c.PreparedQuery().Get(id, nil)
	refused(err, "404 (Query not found)")
}

func nodesOf(answer *api.PreparedQueryExecuteResponse) []string {
	nodes := []string{}
	for _, entry := range answer.Nodes {
		nodes = append(nodes, entry.Node.Node)
	}
	return nodes
}

// queryTemplate executes a template by a name that only begins with its own.
func queryTemplate(c *api.Client) {
	id, _, err := c.PreparedQuery().Create(&api.PreparedQueryDefinition{
		Name:     "geo-",
		Service:  api.ServiceQuery{Service: "${match(1)}"},
		Template: api.QueryTemplate{Type: "name_prefix_match", Regexp: "^geo-(.*)$"},
	}, nil)
	must(err)
	answer, _, err := c.PreparedQuery().Execute("geo-consul", nil)
	must(err)
	equal(answer.Service, "consul")
	_, err = c.PreparedQuery().Delete(id, nil)
	must(err)
}

// querySession ends a session, and with it a query without a name.
func querySession(c *api.Client) {
	session, _, err := c.Session().CreateNoChecks(nil, nil)
	must(err)
	id, _, err := c.PreparedQuery().Create(&api.PreparedQueryDefinition{
		Session: session,
		Service: api.ServiceQuery{Service: "sought"},
	}, nil)
	must(err)
	_, _, err = c.PreparedQuery().Execute(id, nil)
	must(err)
	_, err = c.Session().Destroy(session, nil)
	must(err)
	_, _, err = c.PreparedQuery().Execute(id, nil)
	refused(err, "404 (Query not found)")
}

// configEntries reads entries back as they were written, also those whose durations the client writes in two ways.
func configEntries(c *api.Client) {
	config := c.ConfigEntries()
	defaults := &api.ServiceConfigEntry{
		Kind: api.ServiceDefaults, Name: "limited", Protocol: "http",
		UpstreamConfig: &api.UpstreamConfiguration{Defaults: &api.UpstreamConfig{
			ConnectTimeoutMs:   500,
			PassiveHealthCheck: &api.PassiveHealthCheck{MaxFailures: 5, Interval: 10 * time.Second},
		}},
		Meta: map[string]string{"Some_Key": "x"},
	}
	resolver := &api.ServiceResolverConfigEntry{
		Kind: api.ServiceResolver, Name: "limited", DefaultSubset: "v1",
		Subsets:        map[string]api.ServiceResolverSubset{"v1": {Filter: "Service.Meta.version == v1"}, "v2": {OnlyPassing: true}},
		Failover:       map[string]api.ServiceResolverFailover{"*": {Datacenters: []string{"dc2"}}},
		ConnectTimeout: 5 * time.Second,
	}
	for _, entry := range []api.ConfigEntry{defaults, resolver} {
		done, _, err := config.Set(entry, nil)
		must(err)
		equal(done, true)
	}
	read, _, err := config.Get(api.ServiceDefaults, "limited", nil)
	must(err)
	found := read.(*api.ServiceConfigEntry)
	defaults.CreateIndex, defaults.ModifyIndex = found.CreateIndex, found.ModifyIndex
	equal(found, defaults)
	read, _, err = config.Get(api.ServiceResolver, "limited", nil)
	must(err)
	resolver.CreateIndex, resolver.ModifyIndex = read.GetCreateIndex(), read.GetModifyIndex()
	equal(read.(*api.ServiceResolverConfigEntry), resolver)
	list, _, err := config.List(api.ServiceResolver, nil)
	must(err)
	that("the list has the entry", slices.ContainsFunc(list, func(entry api.ConfigEntry) bool {
		return entry.GetName() == "limited"
	}))

	done, _, err := config.CAS(defaults, defaults.ModifyIndex+1, nil)
	must(err)
	equal(done, false)
	done, _, err = config.DeleteCAS(api.ServiceResolver, "limited", read.GetModifyIndex(), nil)
	must(err)
	equal(done, true)
	_, _, err = config.Get(api.ServiceResolver, "limited", nil)
	refused(err, `404 (Config entry not found for "service-resolver" / "limited")`)
}

// discoveryChain compiles the chain of a service that sends 20 % of its requests to a new version.
func discoveryChain(c *api.Client) {
	chain, _, err := c.DiscoveryChain().Get("web-chain", nil, nil)
	must(err)
	equal(chain.Chain.Protocol, "tcp")
	equal(chain.Chain.Default, true)
	for _, entry := range []api.ConfigEntry{
		&api.ServiceConfigEntry{Kind: api.ServiceDefaults, Name: "web-chain", Protocol: "http"},
		&api.ServiceResolverConfigEntry{
			Kind: api.ServiceResolver, Name: "web-chain",
			Subsets: map[string]api.ServiceResolverSubset{"v1": {Filter: "Service.Meta.version == v1"}, "v2": {}},
		},
		&api.ServiceSplitterConfigEntry{
			Kind: api.ServiceSplitter, Name: "web-chain",
			Splits: []api.ServiceSplit{{Weight: 80, ServiceSubset: "v1"}, {Weight: 20, ServiceSubset: "v2"}},
		},
	} {
		_, _, err := c.ConfigEntries().Set(entry, nil)
		must(err)
	}
	chain, _, err = c.DiscoveryChain().Get("web-chain", nil, nil)
	must(err)
	start := chain.Chain.Nodes[chain.Chain.StartNode]
	equal(start.Type, api.DiscoveryGraphNodeTypeSplitter)
	equal(start.Splits[1].Weight, float32(20))
	resolver := chain.Chain.Nodes[start.Splits[0].NextNode].Resolver
	equal(chain.Chain.Targets[resolver.Target].Subset.Filter, "Service.Meta.version == v1")
	equal(resolver.ConnectTimeout, 5*time.Second)
	chain, _, err = c.DiscoveryChain().Get("web-chain", &api.DiscoveryChainOptions{OverrideConnectTimeout: 22 * time.Second}, nil)
	must(err)
	equal(chain.Chain.Targets[resolver.Target].ConnectTimeout, 22*time.Second)
}

// neededEntries are refused with the reason.
func neededEntries(c *api.Client) {
	_, err := c.ConfigEntries().Delete(api.ServiceResolver, "web-chain", nil)
	refused(err, `500 (service "web-chain" does not have a subset named "v1")`)
	_, _, err = c.ConfigEntries().Set(&api.ServiceSplitterConfigEntry{
		Kind: api.ServiceSplitter, Name: "web-chain", Splits: []api.ServiceSplit{{Weight: 99}},
	}, nil)
	refused(err, "400 (The sum of all split weights must be 100)")
}

// userEvents waits for an event by the index that the client calculates from the id of the last one.
func userEvents(c *api.Client) {
	first, _, err := c.Event().Fire(&api.UserEvent{Name: "go-deploy", Payload: []byte("1")}, nil)
	must(err)
	events, meta, err := c.Event().List("go-deploy", nil)
	must(err)
	equal(len(events), 1)
	equal(string(events[0].Payload), "1")
	equal(meta.LastIndex, c.Event().IDToIndex(first))
	woken := make(chan string, 1)
	go func() {
		events, _, err := c.Event().List("go-deploy", &api.QueryOptions{WaitIndex: meta.LastIndex, WaitTime: soon})
		if err != nil {
			woken <- err.Error()
			return
		}
		woken <- string(events[len(events)-1].Payload)
	}()
	_, _, err = c.Event().Fire(&api.UserEvent{Name: "go-deploy", Payload: []byte("2")}, nil)
	must(err)
	equal(<-woken, "2")
}

func routerEntry(c *api.Client) {
	router := &api.ServiceRouterConfigEntry{Kind: api.ServiceRouter, Name: "web-chain", Routes: []api.ServiceRoute{{
		Match: &api.ServiceRouteMatch{HTTP: &api.ServiceRouteHTTPMatch{
			PathPrefix: "/new", Methods: []string{"GET"}, Header: []api.ServiceRouteHTTPMatchHeader{{Name: "x-beta", Present: true}},
		}},
		Destination: &api.ServiceRouteDestination{ServiceSubset: "v2", PrefixRewrite: "/", NumRetries: 2, RequestTimeout: time.Second},
	}}}
	equal(stored(c, router).Routes, router.Routes)
	chain := result(c.DiscoveryChain().Get("web-chain", nil, nil)).Chain
	route := chain.Nodes[chain.StartNode].Routes[0]
	equal(route.Definition.Match, router.Routes[0].Match)
	equal(chain.Targets[chain.Nodes[route.NextNode].Resolver.Target].ServiceSubset, "v2")
}

// globalEntries writes the two entries that apply to all services.
func globalEntries(c *api.Client) {
	defaults := &api.ProxyConfigEntry{Kind: api.ProxyDefaults, Name: api.ProxyConfigGlobal, Config: map[string]any{"protocol": "grpc"}}
	equal(stored(c, defaults).Config, defaults.Config)
	equal(result(c.DiscoveryChain().Get("any", nil, nil)).Chain.Protocol, "grpc")
	value(c.ConfigEntries().Delete(api.ProxyDefaults, api.ProxyConfigGlobal, nil))
	mesh := &api.MeshConfigEntry{HTTP: &api.MeshHTTPConfig{SanitizeXForwardedClientCert: true}}
	equal(stored(c, mesh).HTTP, mesh.HTTP)
}

// stored writes a config entry and reads it back.
func stored[E api.ConfigEntry](c *api.Client, entry E) E {
	that("the entry is written", result(c.ConfigEntries().Set(entry, nil)))
	return result(c.ConfigEntries().Get(entry.GetKind(), entry.GetName(), nil)).(E)
}
