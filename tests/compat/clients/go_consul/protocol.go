package main

import (
	"time"

	"github.com/hashicorp/consul/api"
)

func queryMeta(c *api.Client) {
	for _, options := range []*api.QueryOptions{nil, {RequireConsistent: true}, {AllowStale: true}} {
		_, meta, err := c.Catalog().Services(options)
		must(err)
		that("the leader is known", meta.KnownLeader)
		that("there is an index", meta.LastIndex > 0)
		equal(meta.LastContact, time.Duration(0))
	}
	_, _, err := c.Catalog().Services(&api.QueryOptions{RequireConsistent: true, AllowStale: true})
	refused(err, "Cannot specify ?stale with ?consistent, conflicting semantics.")
}

func errors(c *api.Client) {
	_, _, err := c.KV().Get("x", &api.QueryOptions{Datacenter: "elsewhere"})
	refused(err, "Unexpected response code: 500 (No path to datacenter")
	err = c.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "any", Address: "0.0.0.0"})
	refused(err, "Invalid service address")
	err = c.Agent().ServiceRegister(&api.AgentServiceRegistration{})
	refused(err, "Missing service name")
	err = c.Agent().ServiceRegister(&api.AgentServiceRegistration{
		Name: "script", Check: &api.AgentServiceCheck{Args: []string{"true"}, Interval: "10s"},
	})
	refused(err, "Scripts are disabled on this agent")
	_, _, err = c.ACL().TokenReadSelf(nil)
	refused(err, "401 (ACL support disabled)")
}

// durations sends the same time as a text and as numbers.
func durations(c *api.Client) {
	for _, delay := range []any{"0m1s1000ms", 2, 2 * time.Second} {
		var created struct{ ID string }
		value(c.Raw().Write("/v1/session/create", map[string]any{"LockDelay": delay}, &created, nil))
		equal(result(c.Session().Info(created.ID, nil)).LockDelay, 2*time.Second)
	}
	check := &api.AgentServiceCheck{TTL: "an hour"}
	refused(c.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "timed", Check: check}), "400 (")
}

func defaultNamespace(c *api.Client) {
	must(put(c, "spaced"))
	equal(result(c.KV().Get("spaced", &api.QueryOptions{Namespace: "default", Partition: "default"})).Key, "spaced")
	refused(errorOf(c.KV().Get("spaced", &api.QueryOptions{Namespace: "a"})), "Namespaces are a Consul Enterprise feature")
	refused(errorOf(c.KV().Get("spaced", &api.QueryOptions{Partition: "a"})), "Partitions are a Consul Enterprise feature")
}

func cached(c *api.Client) {
	options := &api.QueryOptions{UseCache: true, MaxAge: time.Minute, StaleIfError: time.Hour}
	equal(metadata(c.Health().Service("cached", "", false, options)).CacheHit, false)
	second := metadata(c.Health().Service("cached", "", false, options))
	that("the second read is a fresh hit", second.CacheHit && second.CacheAge < soon)
	register(c, &api.AgentServiceRegistration{Name: "cached"})
	equal(len(result(c.Health().Service("cached", "", false, options))), 1)
}

func rawRequests(c *api.Client) {
	must(put(c, "raw"))
	var pairs api.KVPairs
	equal(value(c.Raw().Query("/v1/kv/raw", &pairs, nil)).DefaultACLPolicy, "allow")
	equal(pairs[0].Key, "raw")
	value(c.Raw().Delete("/v1/kv/raw", nil))
	that("the key is gone", result(c.KV().Get("raw", nil)) == nil)
}

// overHTTPS writes through a port that requires a certificate of each client.
func overHTTPS(c *api.Client) {
	url, directory := "https://"+arguments[0], arguments[1]
	files := api.TLSConfig{CAFile: directory + "/ca.pem"}
	that("a client without a certificate is refused", put(connect(&api.Config{Address: url, TLSConfig: files}), "https") != nil)
	files.CertFile, files.KeyFile = directory+"/client.pem", directory+"/client.key"
	must(put(connect(&api.Config{Address: url, TLSConfig: files}), "https"))
	equal(result(c.KV().Get("https", nil)).Key, "https")
}

func overUnixSocket(c *api.Client) {
	must(put(connect(&api.Config{Address: "unix://" + arguments[1] + "/http.sock"}), "socket"))
	equal(result(c.KV().Get("socket", nil)).Key, "socket")
}
