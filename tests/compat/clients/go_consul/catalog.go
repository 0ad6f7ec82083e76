package main

import (
	"sort"
	"time"

	"github.com/hashicorp/consul/api"
)

func externalNode(c *api.Client) {
	_, err := c.Catalog().Register(&api.CatalogRegistration{
		Node: "ext", Address: "10.9.9.9", NodeMeta: map[string]string{"rack": "r1"},
		Service: &api.AgentService{ID: "db1", Service: "db", Port: 5432, Tags: []string{"primary"}},
		Checks: api.HealthChecks{
			{Node: "ext", CheckID: "service:db1", Name: "db", Status: api.HealthWarning, ServiceID: "db1"},
			{Node: "ext", CheckID: "host", Name: "host", Status: api.HealthPassing},
		},
	}, nil)
	must(err)
	node, _, err := c.Catalog().Node("ext", nil)
	must(err)
	equal(node.Node.Meta, map[string]string{"rack": "r1"})
	equal(node.Services["db1"].Port, 5432)
	equal(state(c, "db"), api.HealthWarning)
	nodes, _, err := c.Catalog().Nodes(&api.QueryOptions{NodeMeta: map[string]string{"rack": "r1"}})
	must(err)
	equal(len(nodes), 1)
	_, err = c.Catalog().Deregister(&api.CatalogDeregistration{Node: "ext"}, nil)
	must(err)
	node, _, err = c.Catalog().Node("ext", nil)
	must(err)
	that("the node is gone", node == nil)
	rows, _, err := c.Catalog().Service("db", "", nil)
	must(err)
	equal(len(rows), 0)
}

func catalogLists(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "listed", Tags: []string{"b", "a"}})
	services, _, err := c.Catalog().Services(nil)
	must(err)
	tags := services["listed"]
	sort.Strings(tags)
	equal(tags, []string{"a", "b"})
	_, has := services["consul"]
	that("the service consul is listed", has)
	datacenters, err := c.Catalog().Datacenters()
	must(err)
	equal(datacenters, []string{"dc1"})
	list, _, err := c.Catalog().NodeServiceList(nodeName(c), nil)
	must(err)
	that("node-services lists", len(list.Services) > 1)
}

func healthService(c *api.Client) {
	for _, id := range []string{"pair-1", "pair-2"} {
		register(c, &api.AgentServiceRegistration{ID: id, Name: "pair", Tags: []string{id}, Check: ttl()})
	}
	must(c.Agent().PassTTL("service:pair-2", ""))
	both, _, err := c.Health().Service("pair", "", false, nil)
	must(err)
	equal(len(both), 2)
	passing, _, err := c.Health().Service("pair", "", true, nil)
	must(err)
	equal(len(passing), 1)
	equal(passing[0].Service.ID, "pair-2")
	equal(len(passing[0].Checks), 2)
	tagged, _, err := c.Health().ServiceMultipleTags("pair", []string{"pair-1"}, false, nil)
	must(err)
	equal(len(tagged), 1)
}

func healthLists(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "sick", Check: ttl()})
	critical, _, err := c.Health().State(api.HealthCritical, nil)
	must(err)
	all, _, err := c.Health().State(api.HealthAny, nil)
	must(err)
	that("any holds the critical ones and more", len(all) > len(critical) && len(critical) > 0)
	ofNode, _, err := c.Health().Node(nodeName(c), nil)
	must(err)
	names := map[string]bool{}
	for _, check := range ofNode {
		names[check.CheckID] = true
	}
	that("the node has serfHealth and its services' checks", names["serfHealth"] && names["service:sick"])
}

func filter(c *api.Client) {
	for _, version := range []string{"v1", "v2"} {
		register(c, &api.AgentServiceRegistration{
			ID: "f-" + version, Name: "filtered", Meta: map[string]string{"version": version}, Check: ttl(),
		})
	}
	must(c.Agent().PassTTL("service:f-v2", ""))
	with := func(expression string) *api.QueryOptions { return &api.QueryOptions{Filter: expression} }
	rows, _, err := c.Catalog().Service("filtered", "", with(`ServiceMeta.version == v1`))
	must(err)
	equal(len(rows), 1)
	equal(rows[0].ServiceID, "f-v1")
	entries, _, err := c.Health().Service("filtered", "", false, with(`Checks.Status != passing and Service.Meta["version"] == "v1"`))
	must(err)
	equal(len(entries), 1)
	found, _, err := c.Health().Checks("filtered", with(`"f-v2" in ServiceID`))
	must(err)
	equal(len(found), 1)
	local, err := c.Agent().ServicesWithFilter(`ID matches "^f-v[12]$"`)
	must(err)
	equal(len(local), 2)
	localChecks, err := c.Agent().ChecksWithFilter(`ServiceName == "filtered" and Status == "passing"`)
	must(err)
	equal(len(localChecks), 1)
}

func filterErrors(c *api.Client) {
	_, _, err := c.Catalog().Nodes(&api.QueryOptions{Filter: "Nothing == x"})
	refused(err, "Unexpected response code: 400 (Failed to create boolean expression evaluator: ")
}

func txnCatalog(c *api.Client) {
	node, service := api.Node{Node: "atomic", Address: "10.0.0.7"}, api.AgentService{ID: "atomic-1", Service: "atomic", Port: 7}
	check := api.HealthCheck{Node: "atomic", CheckID: "up", Name: "up", ServiceID: "atomic-1", Status: api.HealthWarning}
	done, response, _, err := c.Txn().Txn(api.TxnOps{
		{Node: &api.NodeTxnOp{Verb: api.NodeSet, Node: node}},
		{Service: &api.ServiceTxnOp{Verb: api.ServiceSet, Node: "atomic", Service: service}},
		{Check: &api.CheckTxnOp{Verb: api.CheckSet, Check: check}},
	}, nil)
	must(err)
	that("all three are written", done)
	equal(response.Results[0].Node.Address, "10.0.0.7")
	equal(response.Results[2].Check.ServiceName, "atomic")
	service.ModifyIndex = response.Results[1].Service.ModifyIndex + 1
	done, response, _, err = c.Txn().Txn(api.TxnOps{
		{Check: &api.CheckTxnOp{Verb: api.CheckDelete, Check: check}},
		{Service: &api.ServiceTxnOp{Verb: api.ServiceCAS, Node: "atomic", Service: service}},
	}, nil)
	must(err)
	that("a wrong index rolls back", !done && response.Errors[0].OpIndex == 1)
	equal(state(c, "atomic"), api.HealthWarning)
}

func nodeFields(c *api.Client) {
	want := &api.Node{
		ID: "11111111-2222-4333-8444-555555555555", Node: "whole", Address: "10.0.0.8", Datacenter: "dc1",
		TaggedAddresses: map[string]string{"wan": "192.0.2.8"}, Meta: map[string]string{"rack": "r8"},
	}
	value(c.Catalog().Register(&api.CatalogRegistration{
		ID: want.ID, Node: want.Node, Address: want.Address, TaggedAddresses: want.TaggedAddresses, NodeMeta: want.Meta,
	}, nil))
	found, meta, err := c.Catalog().Node(want.ID, nil)
	must(err)
	want.CreateIndex, want.ModifyIndex = meta.LastIndex, meta.LastIndex
	equal(found.Node, want)
}

// checkFields stores a check with a definition, as an external monitor does.
func checkFields(c *api.Client) {
	want := &api.HealthCheck{
		Node: "monitored", CheckID: "page", Name: "first page", Status: api.HealthWarning, Notes: "a note", Output: "slow",
		ServiceID: "monitored-1", ServiceName: "monitored", ServiceTags: []string{"a"}, Type: "http",
		Definition: api.HealthCheckDefinition{
			HTTP: "http://" + address, Method: "HEAD", Header: map[string][]string{"X-Probe": {"yes"}},
			IntervalDuration: time.Hour, Interval: api.ReadableDuration(time.Hour),
			TimeoutDuration: time.Second, Timeout: api.ReadableDuration(time.Second),
		},
	}
	value(c.Catalog().Register(&api.CatalogRegistration{
		Node: "monitored", Address: "127.0.0.1", Checks: api.HealthChecks{want},
		Service: &api.AgentService{ID: "monitored-1", Service: "monitored", Tags: []string{"a"}},
	}, nil))
	found, meta, err := c.Health().Checks("monitored", nil)
	must(err)
	want.CreateIndex, want.ModifyIndex = meta.LastIndex, meta.LastIndex
	equal(*found[0], *want)
}

// healthOptions combines the options of the health endpoints.
func healthOptions(c *api.Client) {
	add := func(node, rack string) {
		value(c.Catalog().Register(&api.CatalogRegistration{
			Node: node, Address: "10.0.0.9", NodeMeta: map[string]string{"rack": rack},
			Service: &api.AgentService{Service: "racked", Tags: []string{node}},
			Check:   &api.AgentCheck{CheckID: "up", ServiceID: "racked", Status: api.HealthPassing},
		}, nil))
	}
	for node, rack := range map[string]string{"ra": "left", "rb": "left", "rc": "left", "rd": "right"} {
		add(node, rack)
	}
	options := &api.QueryOptions{AllowStale: true, NodeMeta: map[string]string{"rack": "left"}, Near: "rc", Filter: "Node != rb"}
	for _, found := range []api.HealthChecks{
		result(c.Health().Checks("racked", options)),
		result(c.Health().State(api.HealthPassing, options)),
	} {
		that("rc and ra are listed, in this order", len(found) == 2 && found[0].Node == "rc" && found[1].Node == "ra")
	}
	equal(len(result(c.Health().Service("racked", "rd", true, nil))), 1)
	wakesOnlyFor(
		func(o *api.QueryOptions) (any, *api.QueryMeta, error) { return c.Health().Checks("racked", o) },
		func() { add("rd", "right") },
		func() { add("re", "right") },
	)
	refused(errorOf(c.Health().Service("", "", false, nil)), "400 (Missing service name)")
}
