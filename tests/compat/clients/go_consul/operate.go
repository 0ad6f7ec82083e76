package main

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// operatorRaft reads the members of the cluster, and asks for changes that are refused.
func operatorRaft(c *api.Client) {
	configuration, err := c.Operator().RaftGetConfiguration(nil)
	must(err)
	that("servers", len(configuration.Servers) == 1 && configuration.Servers[0].Leader && configuration.Servers[0].Voter)
	refused(c.Operator().RaftRemovePeerByAddress("nope", nil), `address "nope" was not found in the Raft configuration`)
	refused(c.Operator().RaftRemovePeerByID("nope", nil), `id "nope" was not found in the Raft configuration`)
	_, err = c.Operator().RaftLeaderTransfer("", nil)
	refused(err, "cannot find peer")
}

// operatorAutopilot changes the settings of the autopilot, and reads the health of the servers.
func operatorAutopilot(c *api.Client) {
	operator := c.Operator()
	configuration, err := operator.AutopilotGetConfiguration(nil)
	must(err)
	that("default", configuration.LastContactThreshold.Duration() == time.Second)
	must(operator.AutopilotSetConfiguration(&api.AutopilotConfiguration{CleanupDeadServers: true}, nil))
	configuration, err = operator.AutopilotGetConfiguration(nil)
	must(err)
	that("set", configuration.CleanupDeadServers && configuration.ModifyIndex > 0)
	stale := *configuration
	stale.ModifyIndex--
	written, err := operator.AutopilotCASConfiguration(&stale, nil)
	must(err)
	that("a stale index", !written)
	configuration.CleanupDeadServers = false
	configuration.MaxTrailingLogs = 250
	written, err = operator.AutopilotCASConfiguration(configuration, nil)
	must(err)
	that("the right index", written)
	health, err := operator.AutopilotServerHealth(nil)
	must(err)
	that("health", health.Healthy && len(health.Servers) == 1 && health.Servers[0].Healthy && health.Servers[0].SerfStatus == "alive")
	state, err := operator.AutopilotState(nil)
	must(err)
	that("state", state.Healthy && len(state.Voters) == 1 && state.Leader == state.Voters[0] && state.Servers[state.Leader].Status == api.AutopilotServerLeader)
}

func agentHost(c *api.Client) {
	host, err := c.Agent().Host()
	must(err)
	that("host", host["CollectionTime"] != nil && host["Memory"].(map[string]any)["total"].(float64) > 0)
}

// agentMonitor follows the log of the server while it reads its settings again.
func agentMonitor(c *api.Client) {
	stop := make(chan struct{})
	defer close(stop)
	text, objects := value(c.Agent().Monitor("debug", stop, nil)), value(c.Agent().MonitorJSON("info", stop, nil))
	must(c.Agent().Reload())
	lineWith(text, "read again")
	that("the line has its level", strings.Contains(lineWith(objects, "read again"), `"level":"INFO"`))
}

func lineWith(lines chan string, text string) string {
	timeout := time.After(soon)
	for {
		select {
		case line := <-lines:
			if strings.Contains(line, text) {
				return line
			}
		case <-timeout:
			fail("no line within %v", soon)
		}
	}
}

// agentControl sends what an agent would do to its cluster, and changes nothing.
func agentControl(c *api.Client) {
	self, err := c.Agent().NodeName()
	must(err)
	must(c.Agent().ForceLeave(self))
	must(c.Agent().ForceLeavePrune(self))
	members, err := c.Agent().Members(false)
	must(err)
	must(c.Agent().Join(members[0].Addr, false))
	refused(c.Agent().Join("192.0.2.1", false), "spine join")
}

func coordinate(c *api.Client) {
	datacenters, err := c.Coordinate().Datacenters()
	must(err)
	that("datacenters", len(datacenters) == 1 && len(datacenters[0].Coordinates) == 1 && len(datacenters[0].Coordinates[0].Coord.Vec) == 8)
	nodes, _, err := c.Coordinate().Nodes(nil)
	must(err)
	that("nodes", len(nodes) == 0)
	_, _, err = c.Coordinate().Node("nope", nil)
	refused(err, "404")
}

func near(c *api.Client) {
	for _, name := range []string{"far", "near"} {
		_, err := c.Catalog().Register(&api.CatalogRegistration{Node: name, Address: "10.1.1.1", Service: &api.AgentService{Service: "placed"}}, nil)
		must(err)
	}
	found, _, err := c.Health().Service("placed", "", false, &api.QueryOptions{Near: "near"})
	must(err)
	that("order", len(found) == 2 && found[0].Node.Node == "near")
}

// snapshot restores earlier keys. It runs last, because it ends all sessions.
func snapshot(c *api.Client) {
	put := func(key, value string) {
		_, err := c.KV().Put(&api.KVPair{Key: key, Value: []byte(value)}, nil)
		must(err)
	}
	put("saved/a", "1")
	body, meta, err := c.Snapshot().Save(nil)
	must(err)
	saved, err := io.ReadAll(body)
	must(err)
	that("meta", meta.LastIndex > 0 && meta.KnownLeader)
	put("saved/a", "2")
	put("saved/b", "2")
	refused(c.Snapshot().Restore(nil, bytes.NewReader(saved[:len(saved)-1])), "cut off")
	refused(c.Snapshot().Restore(nil, strings.NewReader("no snapshot")), "no snapshot file")
	must(c.Snapshot().Restore(nil, bytes.NewReader(saved)))
	pairs, _, err := c.KV().List("saved/", nil)
	must(err)
	that("keys", len(pairs) == 1 && string(pairs[0].Value) == "1")
}

func agentVersion(c *api.Client) {
	equal(value(c.Agent().Version())["HumanVersion"], value(c.Agent().Self())["Config"]["Version"])
}

func agentMetrics(c *api.Client) {
	equal(gauge(c, "spine_raft_is_leader"), float32(1))
	metrics := value(c.Agent().Metrics())
	that("there are counters and samples", len(metrics.Counters) > 0 && len(metrics.Samples) > 0)
}

func gauge(c *api.Client, name string) float32 {
	gauges := value(c.Agent().Metrics()).Gauges
	return gauges[slices.IndexFunc(gauges, func(gauge api.GaugeValue) bool { return gauge.Name == name })].Value
}
