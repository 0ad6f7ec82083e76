package main

import (
	"bytes"

	"github.com/hashicorp/consul/api"
)

func kvPutGet(c *api.Client) {
	missing, meta, err := c.KV().Get("absent", nil)
	must(err)
	that("no pair, but an index", missing == nil && meta.LastIndex > 0)
	value := make([]byte, 256)
	for i := range value {
		value[i] = byte(i)
	}
	_, err = c.KV().Put(&api.KVPair{Key: "put get/ü+%2F", Value: value, Flags: 1<<64 - 1}, nil)
	must(err)
	pair, meta, err := c.KV().Get("put get/ü+%2F", nil)
	must(err)
	equal(pair.Key, "put get/ü+%2F")
	that("the value is the same", bytes.Equal(pair.Value, value))
	equal(pair.Flags, uint64(1<<64-1))
	equal(pair.ModifyIndex, meta.LastIndex)
	_, err = c.KV().Put(&api.KVPair{Key: "big", Value: make([]byte, 512*1024+1)}, nil)
	refused(err, "413")
}

func kvCAS(c *api.Client) {
	cas := func(index uint64, value string) bool {
		done, _, err := c.KV().CAS(&api.KVPair{Key: "cas", Value: []byte(value), ModifyIndex: index}, nil)
		must(err)
		return done
	}
	that("a new key is made", cas(0, "1"))
	that("only once", !cas(0, "2"))
	pair, _, err := c.KV().Get("cas", nil)
	must(err)
	that("the right index writes", cas(pair.ModifyIndex, "2"))
	that("the old index doesn't", !cas(pair.ModifyIndex, "3"))
	done, _, err := c.KV().DeleteCAS(pair, nil)
	must(err)
	that("nor does it delete", !done)
	pair, _, err = c.KV().Get("cas", nil)
	must(err)
	equal(string(pair.Value), "2")
	done, _, err = c.KV().DeleteCAS(pair, nil)
	must(err)
	that("the right one deletes", done)
}

func kvPrefix(c *api.Client) {
	for _, key := range []string{"prefix/a", "prefix/b/c", "prefixed"} {
		_, err := c.KV().Put(&api.KVPair{Key: key, Value: []byte(key)}, nil)
		must(err)
	}
	pairs, _, err := c.KV().List("prefix/", nil)
	must(err)
	equal(len(pairs), 2)
	keys, _, err := c.KV().Keys("prefix/", "/", nil)
	must(err)
	equal(keys, []string{"prefix/a", "prefix/b/"})
	_, err = c.KV().DeleteTree("prefix/", nil)
	must(err)
	keys, _, err = c.KV().Keys("prefix", "", nil)
	must(err)
	equal(keys, []string{"prefixed"})
	none, _, err := c.KV().List("prefix/", nil)
	must(err)
	equal(len(none), 0)
}

// advisoryLock changes and deletes a locked key without its session.
func advisoryLock(c *api.Client) {
	session := result(c.Session().Create(nil, nil))
	that("the lock is taken", result(c.KV().Acquire(&api.KVPair{Key: "advisory", Session: session}, nil)))
	must(put(c, "advisory"))
	pair := result(c.KV().Get("advisory", nil))
	equal([]string{string(pair.Value), pair.Session}, []string{"x", session})
	value(c.KV().Delete("advisory", nil))
	that("the key is gone", result(c.KV().Get("advisory", nil)) == nil)
}

func txnKeys(c *api.Client) {
	done, response, _, err := c.KV().Txn(api.KVTxnOps{
		{Verb: api.KVSet, Key: "in-txn", Value: []byte("1")},
		{Verb: api.KVGet, Key: "in-txn"},
	}, nil)
	must(err)
	that("the read sees the write", done && string(response.Results[1].Value) == "1")
}
