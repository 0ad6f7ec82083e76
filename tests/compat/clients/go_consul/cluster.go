package main

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/hashicorp/consul/api"
)

// server makes a client of the server with this number: 1 for n1. The checks get that of n1 as their argument.
func server(number int) *api.Client {
	_, address, _ := strings.Cut(arguments[number-1], "@")
	return connect(&api.Config{Address: address})
}

func signalServer(number int, signal syscall.Signal) {
	pid, _, _ := strings.Cut(arguments[number-1], "@")
	must(syscall.Kill(value(strconv.Atoi(pid)), signal))
}

// member returns a server's row in the Raft configuration, or nil.
func member(c *api.Client, name string) *api.RaftServer {
	for _, member := range value(c.Operator().RaftGetConfiguration(nil)).Servers {
		if member.Node == name {
			return member
		}
	}
	return nil
}

// passingNodes lists the nodes with a healthy instance of a service.
func passingNodes(c *api.Client, service string) (nodes []string) {
	for _, entry := range result(c.Health().Service(service, "", true, nil)) {
		nodes = append(nodes, entry.Node.Node)
	}
	return nodes
}

func leave(c *api.Client) {
	must(server(4).Agent().Leave())
	eventually("n4 is no member", func() bool { return member(c, "n4") == nil })
}

func transferLeader(c *api.Client) {
	for _, name := range []string{"n1", "n2"} {
		if next := member(c, name); !next.Leader {
			that("the transfer succeeds", value(c.Operator().RaftLeaderTransfer(next.ID, nil)).Success)
			eventually(name+" leads", func() bool { return value(c.Status().Leader()) == next.Address })
		}
	}
}

// defaultReads sees each write at once through another server.
func defaultReads(c *api.Client) {
	writer := server(2)
	for flags := range uint64(50) {
		value(writer.KV().Put(&api.KVPair{Key: "count", Flags: flags}, nil))
		equal(result(c.KV().Get("count", nil)).Flags, flags)
	}
}

// sameID registers two instances with one ID through two servers, and reports their health through the third.
func sameID(c *api.Client) {
	register(server(2), &api.AgentServiceRegistration{Name: "web", Port: 2, Check: ttl()})
	must(c.Agent().PassTTL("service:web", ""))
	equal(passingNodes(c, "web"), []string{"n2"})
	register(server(3), &api.AgentServiceRegistration{Name: "web", Port: 3, Check: ttl()})
	must(server(3).Agent().PassTTL("service:web", ""))
	equal(passingNodes(c, "web"), []string{"n2", "n3"})
	refused(c.Agent().ServiceDeregister("web"), `404 (ID "web" is registered under several nodes: n2, n3)`)
}

var moving = &api.AgentServiceRegistration{Name: "moving", Address: "10.0.0.1", Port: 80}

// lostServer kills n3 right after a registration. Its instances stay, and another server runs their checks.
func lostServer(c *api.Client) {
	service := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	register(server(3), &api.AgentServiceRegistration{Name: "probed", Check: &api.AgentServiceCheck{HTTP: service.URL, Interval: "1s"}})
	eventually("the probe passes", func() bool { return state(c, "probed") == api.HealthPassing })
	register(server(3), moving)
	signalServer(3, syscall.SIGKILL)
	eventually("another server carries n3", func() bool {
		check := result(c.Health().Node("n3", &api.QueryOptions{Filter: "CheckID == serfHealth"}))[0]
		equal(check.Status, api.HealthPassing)
		return strings.Contains(check.Output, "its checks are run by")
	})
	equal(passingNodes(c, "moving"), []string{"n3"})
	equal(passingNodes(c, "probed"), []string{"n3"})
	service.Close()
	eventually("the probe fails", func() bool { return state(c, "probed") == api.HealthCritical })
}

// noTwin repeats a registration of the lost server through another one.
func noTwin(c *api.Client) {
	register(c, moving)
	equal(passingNodes(c, "moving"), []string{"n1"})
}

func removePeer(c *api.Client) {
	equal(value(c.Operator().AutopilotServerHealth(nil)).Healthy, false)
	must(c.Operator().RaftRemovePeerByID(member(c, "n3").ID, nil))
	eventually("n3 is no member", func() bool { return member(c, "n3") == nil })
}

// noLeader kills one of the last two servers. Only stale reads go on, and they still block.
func noLeader(c *api.Client) {
	index := metadata(c.KV().Get("count", nil)).LastIndex
	signalServer(2, syscall.SIGKILL)
	eventually("there is no leader", func() bool { return value(c.Status().Leader()) == "" })
	options := &api.QueryOptions{WaitIndex: index, WaitTime: quiet}
	refused(errorOf(c.KV().Get("count", options)), "500 (No cluster leader")
	options.AllowStale = true
	meta := metadata(c.KV().Get("count", options))
	that("a stale read waits without a leader", meta.RequestTime >= quiet && meta.LastIndex == index && !meta.KnownLeader)
}

// shutdown stops the last server, which first answers a blocking query with the present value.
func shutdown(c *api.Client) {
	pair := result(c.KV().Get("count", &api.QueryOptions{AllowStale: true}))
	waiters := gauge(c, "spine_waiters")
	var last *api.KVPair
	var err error
	var reader sync.WaitGroup
	reader.Go(func() {
		last, _, err = c.KV().Get("count", &api.QueryOptions{AllowStale: true, WaitIndex: pair.ModifyIndex})
	})
	eventually("the query waits", func() bool { return gauge(c, "spine_waiters") > waiters })
	signalServer(1, syscall.SIGTERM)
	reader.Wait()
	must(err)
	equal(last, pair)
}
