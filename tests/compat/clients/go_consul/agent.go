package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"

	"github.com/hashicorp/consul/api"
)

func register(c *api.Client, service *api.AgentServiceRegistration) {
	must(c.Agent().ServiceRegister(service))
}

func ttl() *api.AgentServiceCheck {
	return &api.AgentServiceCheck{TTL: "1h"}
}

func state(c *api.Client, service string) string {
	found, _, err := c.Health().Checks(service, nil)
	must(err)
	return found.AggregatedStatus()
}

func nodeName(c *api.Client) string {
	name, err := c.Agent().NodeName()
	must(err)
	return name
}

func status(c *api.Client) {
	leader, err := c.Status().Leader()
	must(err)
	peers, err := c.Status().Peers()
	must(err)
	equal(peers, []string{leader})
}

func agentSelf(c *api.Client) {
	self, err := c.Agent().Self()
	must(err)
	equal(self["Config"]["Datacenter"], "dc1")
	that("DebugConfig is there", self["DebugConfig"] != nil)
	members, err := c.Agent().Members(false)
	must(err)
	equal(len(members), 1)
	equal(members[0].Name, nodeName(c))
	equal(members[0].Status, 1)
}

func agentRegister(c *api.Client) {
	register(c, &api.AgentServiceRegistration{
		ID: "web-1", Name: "web", Address: "10.0.0.1", Port: 80, Tags: []string{"v1", "blue"},
		Meta:            map[string]string{"version": "v1"},
		Weights:         &api.AgentWeights{Passing: 80, Warning: 2},
		TaggedAddresses: map[string]api.ServiceAddress{"wan": {Address: "192.0.2.1", Port: 8080}},
	})
	services, err := c.Agent().Services()
	must(err)
	service := services["web-1"]
	equal(service.Service, "web")
	equal(service.Tags, []string{"v1", "blue"})
	rows, _, err := c.Catalog().ServiceMultipleTags("web", []string{"blue", "V1"}, nil)
	must(err)
	equal(len(rows), 1)
	row := rows[0]
	equal(row.ServiceAddress, "10.0.0.1")
	equal(row.ServicePort, 80)
	equal(row.ServiceMeta, map[string]string{"version": "v1"})
	equal(row.ServiceWeights, api.Weights{Passing: 80, Warning: 2})
	equal(row.ServiceTaggedAddresses["wan"], api.ServiceAddress{Address: "192.0.2.1", Port: 8080})
	equal(row.Node, nodeName(c))
}

func agentRegisterAgain(c *api.Client) {
	again := &api.AgentServiceRegistration{Name: "again", Port: 1, Check: ttl()}
	register(c, again)
	must(c.Agent().PassTTL("service:again", "fine"))
	before, meta, err := c.Health().Service("again", "", false, nil)
	must(err)
	register(c, again)
	after, same, err := c.Health().Service("again", "", false, nil)
	must(err)
	equal(same.LastIndex, meta.LastIndex)
	equal(after, before)
	must(c.Agent().ServiceRegisterOpts(
		&api.AgentServiceRegistration{Name: "again", Port: 2, Check: ttl()},
		api.ServiceRegisterOpts{ReplaceExistingChecks: true},
	))
	entries, _, err := c.Health().Service("again", "", true, nil)
	must(err)
	equal(len(entries), 1)
	equal(entries[0].Service.Port, 2)
}

func agentDeregister(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "gone", Check: ttl()})
	must(c.Agent().ServiceDeregister("gone"))
	rows, _, err := c.Catalog().Service("gone", "", nil)
	must(err)
	equal(len(rows), 0)
	refused(c.Agent().ServiceDeregister("gone"), `Unknown service ID "gone"`)
}

func checkTTL(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "ttl", Check: ttl()})
	equal(state(c, "ttl"), api.HealthCritical)
	must(c.Agent().UpdateTTL("service:ttl", "fine", api.HealthPassing))
	equal(state(c, "ttl"), api.HealthPassing)
	found, err := c.Agent().Checks()
	must(err)
	equal(found["service:ttl"].Output, "fine")
	must(c.Agent().WarnTTL("service:ttl", ""))
	equal(state(c, "ttl"), api.HealthWarning)
	must(c.Agent().FailTTL("service:ttl", ""))
	equal(state(c, "ttl"), api.HealthCritical)
	refused(c.Agent().PassTTL("nothing", ""), `Unknown check ID "nothing"`)
}

func checkHTTP(c *api.Client) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || r.Header.Get("X-Probe") != "yes" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})}
	go func() { _ = server.Serve(listener) }()
	register(c, &api.AgentServiceRegistration{Name: "probed", Check: &api.AgentServiceCheck{
		HTTP: "http://" + listener.Addr().String() + "/health", Interval: "1s", Timeout: "1s",
		Method: http.MethodPost, Header: map[string][]string{"X-Probe": {"yes"}},
	}})
	eventually("an HTTP probe passes", func() bool { return state(c, "probed") == api.HealthPassing })
	must(server.Close())
	eventually("an HTTP probe fails", func() bool { return state(c, "probed") == api.HealthCritical })
}

func checkRegister(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "checked"})
	extra := &api.AgentCheckRegistration{
		ID: "extra-1", Name: "extra", ServiceID: "checked", TTL: "1h",
	}
	must(c.Agent().CheckRegister(extra))
	equal(state(c, "checked"), api.HealthCritical)
	must(c.Agent().CheckDeregister("extra-1"))
	equal(state(c, "checked"), api.HealthPassing)
	extra.ServiceID = "nobody"
	refused(c.Agent().CheckRegister(extra), `ServiceID "nobody" does not exist`)
}

func maintenance(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "kept"})
	must(c.Agent().EnableServiceMaintenance("kept", "for a test"))
	equal(state(c, "kept"), api.HealthMaint)
	must(c.Agent().DisableServiceMaintenance("kept"))
	must(c.Agent().EnableNodeMaintenance("for a test"))
	entries, _, err := c.Health().Service("kept", "", true, nil)
	must(err)
	equal(len(entries), 0)
	must(c.Agent().DisableNodeMaintenance())
	equal(state(c, "kept"), api.HealthPassing)
}

func agentHealth(c *api.Client) {
	register(c, &api.AgentServiceRegistration{ID: "asked-1", Name: "asked", Check: ttl()})
	got, info, err := c.Agent().AgentHealthServiceByID("asked-1")
	must(err)
	equal(got, api.HealthCritical)
	equal(info.Service.Service, "asked")
	must(c.Agent().PassTTL("service:asked-1", ""))
	got, infos, err := c.Agent().AgentHealthServiceByName("asked")
	must(err)
	equal(got, api.HealthPassing)
	equal(len(infos), 1)
	got, _, err = c.Agent().AgentHealthServiceByID("nobody")
	must(err)
	equal(got, api.HealthCritical)
}

// Consul's floor for this is a minute; after the first pass, Spine honours what was asked for.
func deregisterCritical(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "doomed", Check: &api.AgentServiceCheck{
		TTL: "1s", Status: api.HealthPassing, DeregisterCriticalServiceAfter: "2s",
	}})
	eventually("a service that stays critical is deregistered", func() bool {
		rows, _, err := c.Catalog().Service("doomed", "", nil)
		must(err)
		return len(rows) == 0
	})
}

// agentOptions uses the variants of calls that take options.
func agentOptions(c *api.Client) {
	agent, options := c.Agent(), &api.QueryOptions{Datacenter: "dc1"}
	equal(value(agent.MembersOpts(api.MembersOpts{Segment: api.AllSegments}))[0].Name, nodeName(c))
	register(c, &api.AgentServiceRegistration{Name: "opted"})
	must(agent.ServiceDeregisterOpts("opted", options))
	equal(len(result(c.Catalog().Service("opted", "", nil))), 0)
}

// checkGRPC serves gRPC's health protocol without a gRPC library: its response has only one field.
func checkGRPC(c *api.Client) {
	const serving, notServing = 1, 2
	var health atomic.Int32
	health.Store(serving)
	routes := http.NewServeMux()
	routes.HandleFunc("POST /grpc.health.v1.Health/Check", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/grpc")
		// An uncompressed message of two bytes: the tag of field 1, and its value.
		_, _ = w.Write([]byte{0, 0, 0, 0, 2, 1 << 3, byte(health.Load())})
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	})
	server := httptest.NewUnstartedServer(routes)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()
	check := &api.AgentServiceCheck{GRPC: server.Listener.Addr().String(), Interval: "1s"}
	register(c, &api.AgentServiceRegistration{Name: "grpc", Check: check})
	eventually("a gRPC probe passes", func() bool { return state(c, "grpc") == api.HealthPassing })
	health.Store(notServing)
	eventually("a gRPC probe fails", func() bool { return state(c, "grpc") == api.HealthCritical })
	must(c.Agent().ServiceDeregister("grpc"))
}

func checkAlias(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "original", Check: ttl()})
	register(c, &api.AgentServiceRegistration{Name: "alias", Check: &api.AgentServiceCheck{AliasService: "original"}})
	for _, status := range []string{api.HealthPassing, api.HealthWarning, api.HealthCritical} {
		must(c.Agent().UpdateTTL("service:original", "", status))
		eventually("the alias is "+status, func() bool { return state(c, "alias") == status })
	}
}
