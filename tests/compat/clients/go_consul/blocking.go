package main

import (
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/consul/api/watch"
)

// query is a read that can block; it gives its value and what the headers said.
type query func(*api.QueryOptions) (any, *api.QueryMeta, error)

// wakesOnlyFor holds `read` open: what `elsewhere` writes must leave it alone, what `here` writes must wake it.
func wakesOnlyFor(read query, elsewhere, here func()) any {
	_, before, err := read(nil)
	must(err)
	type answer struct {
		value any
		meta  *api.QueryMeta
		err   error
	}
	answered := make(chan answer, 1)
	go func() {
		value, meta, err := read(&api.QueryOptions{WaitIndex: before.LastIndex, WaitTime: 30 * time.Second})
		answered <- answer{value, meta, err}
	}()
	elsewhere()
	select {
	case got := <-answered:
		fail("woken by a write elsewhere: index %d, then %+v %v", before.LastIndex, got.meta, got.err)
	case <-time.After(quiet):
	}
	here()
	select {
	case got := <-answered:
		must(got.err)
		that("the index rose", got.meta.LastIndex > before.LastIndex)
		return got.value
	case <-time.After(soon):
		fail("not woken by its own change")
		return nil
	}
}

func blockingKV(c *api.Client) {
	put := func(key, value string) {
		_, err := c.KV().Put(&api.KVPair{Key: key, Value: []byte(value)}, nil)
		must(err)
	}
	put("block/one", "0")
	got := wakesOnlyFor(
		func(o *api.QueryOptions) (any, *api.QueryMeta, error) { return c.KV().Get("block/one", o) },
		func() { put("block/one/below", "x"); put("block/two", "x"); put("block/one", "0") },
		func() { put("block/one", "1") },
	)
	equal(string(got.(*api.KVPair).Value), "1")
}

func blockingKVPrefix(c *api.Client) {
	for _, key := range []string{"under/a", "under/b"} {
		_, err := c.KV().Put(&api.KVPair{Key: key}, nil)
		must(err)
	}
	got := wakesOnlyFor(
		func(o *api.QueryOptions) (any, *api.QueryMeta, error) { return c.KV().List("under/", o) },
		func() {
			_, err := c.KV().Put(&api.KVPair{Key: "underneath"}, nil)
			must(err)
		},
		func() {
			_, err := c.KV().Delete("under/a", nil)
			must(err)
		},
	)
	equal(len(got.(api.KVPairs)), 1)
}

func blockingCatalogService(c *api.Client) {
	register(c, &api.AgentServiceRegistration{ID: "watched-1", Name: "watched"})
	got := wakesOnlyFor(
		func(o *api.QueryOptions) (any, *api.QueryMeta, error) { return c.Catalog().Service("watched", "", o) },
		func() {
			register(c, &api.AgentServiceRegistration{Name: "unwatched"})
			register(c, &api.AgentServiceRegistration{ID: "watched-1", Name: "watched"})
		},
		func() { register(c, &api.AgentServiceRegistration{ID: "watched-2", Name: "watched"}) },
	)
	equal(len(got.([]*api.CatalogService)), 2)
}

func blockingHealthService(c *api.Client) {
	for _, name := range []string{"well", "unwell"} {
		register(c, &api.AgentServiceRegistration{Name: name, Check: ttl()})
		must(c.Agent().PassTTL("service:"+name, ""))
	}
	got := wakesOnlyFor(
		func(o *api.QueryOptions) (any, *api.QueryMeta, error) { return c.Health().Service("well", "", true, o) },
		func() {
			must(c.Agent().FailTTL("service:unwell", ""))
			must(c.Agent().PassTTL("service:well", ""))
		},
		func() { must(c.Agent().FailTTL("service:well", "")) },
	)
	equal(len(got.([]*api.ServiceEntry)), 0)
}

// The agent's read of one service blocks on the hash of its content instead of an index.
func blockingServiceHash(c *api.Client) {
	register(c, &api.AgentServiceRegistration{Name: "hashed", Port: 1})
	before, _, err := c.Agent().Service("hashed", nil)
	must(err)
	answered := make(chan int, 1)
	go func() {
		options := &api.QueryOptions{WaitHash: before.ContentHash, WaitTime: 30 * time.Second}
		if after, _, err := c.Agent().Service("hashed", options); err == nil {
			answered <- after.Port
		}
	}()
	register(c, &api.AgentServiceRegistration{Name: "unhashed"})
	select {
	case <-answered:
		fail("woken by another service")
	case <-time.After(quiet):
	}
	register(c, &api.AgentServiceRegistration{Name: "hashed", Port: 2})
	select {
	case port := <-answered:
		equal(port, 2)
	case <-time.After(soon):
		fail("not woken by its own change")
	}
}

// The client's own loop of blocking queries: its handler runs once for each change, never for others.
func watchPlan(c *api.Client) {
	register(c, &api.AgentServiceRegistration{ID: "planned-1", Name: "planned"})
	plan, err := watch.Parse(map[string]any{"type": "service", "service": "planned"})
	must(err)
	sizes := make(chan int, 16)
	plan.HybridHandler = func(_ watch.BlockingParamVal, found any) { sizes <- len(found.([]*api.ServiceEntry)) }
	go func() { _ = plan.RunWithClientAndHclog(c, nil) }()
	defer plan.Stop()
	next := func(within time.Duration) int {
		select {
		case size := <-sizes:
			return size
		case <-time.After(within):
			return -1
		}
	}
	equal(next(soon), 1)
	register(c, &api.AgentServiceRegistration{Name: "unplanned"})
	equal(next(quiet), -1)
	register(c, &api.AgentServiceRegistration{ID: "planned-2", Name: "planned"})
	equal(next(soon), 2)
	equal(next(quiet), -1)
}

// blockingIndexAhead sends an index of another cluster. The lower one in the reply makes clients begin anew.
func blockingIndexAhead(c *api.Client) {
	meta := metadata(c.KV().Get("ahead", &api.QueryOptions{WaitIndex: 1 << 40, WaitTime: 3 * soon}))
	that("the reply comes at once, with a lower index", meta.RequestTime < soon && meta.LastIndex < 1<<40)
}
