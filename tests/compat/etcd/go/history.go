// Checks of the records of the Kubernetes load.

package main

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

// Fields of a key, with a checksum for its value. All are zero for a missing key.
type summary struct {
	created, modified, version, lease int64
	value                             uint32
}

type objects map[string]summary

type listing struct {
	revision int64
	objects  objects
}

// An optimistic transaction and its response. A deletion has no value.
type write struct {
	key, value string
	expected   int64
	kubernetes.PutResponse
}

func summarize(kv *mvccpb.KeyValue) summary {
	return summary{kv.GetCreateRevision(), kv.GetModRevision(), kv.GetVersion(), kv.GetLease(), crc32.ChecksumIEEE(kv.GetValue())}
}

// Returns the revision up to which a watch is complete after this response.
func reached(response v3.WatchResponse) int64 {
	if count := len(response.Events); count > 0 {
		return response.Events[count-1].Kv.ModRevision
	}
	return response.Header.Revision
}

func (s *apiServer) history() (all []*v3.Event) {
	for _, response := range s.responses {
		all = append(all, response.Events...)
	}
	return all
}

// Returns a function that gives the objects at a revision, according to the watch. Revisions must not decrease.
func (s *apiServer) replay() func(int64) objects {
	state, rest := maps.Clone(seeded.objects), s.history()
	return func(revision int64) objects {
		for ; len(rest) > 0 && rest[0].Kv.ModRevision <= revision; rest = rest[1:] {
			if kv := rest[0].Kv; rest[0].Type == v3.EventTypeDelete {
				delete(state, string(kv.Key))
			} else {
				state[string(kv.Key)] = summarize(kv)
			}
		}
		return state
	}
}

func watchesAgree() {
	first := apiServers[0].history()
	for _, server := range apiServers[1:] {
		equal(len(server.history()), len(first))
		for at, event := range server.history() {
			equal([]any{event.Kv.Key, summarize(event.Kv)}, []any{first[at].Kv.Key, summarize(first[at].Kv)})
		}
	}
	fmt.Println("note", len(first), "events on each server")
}

func eventsFollowEachOther() {
	for _, server := range apiServers {
		at := server.replay()
		for _, event := range server.history() {
			before := at(event.Kv.ModRevision - 1)[string(event.Kv.Key)]
			equal(summarize(event.PrevKv), before)
			if event.Type == v3.EventTypePut {
				equal(event.Kv.Version, before.version+1)
			}
		}
	}
}

func writesMatchEvents() {
	applied, conflicts := 0, 0
	for _, server := range apiServers {
		slices.SortFunc(server.writes, func(a, b write) int { return int(a.Revision - b.Revision) })
		before, after := server.replay(), server.replay()
		for _, attempt := range server.writes {
			stored := after(attempt.Revision)[attempt.key]
			if attempt.Succeeded {
				equal(before(attempt.Revision - 1)[attempt.key].modified, attempt.expected)
				equal(stored.value, crc32.ChecksumIEEE([]byte(attempt.value)))
				applied++
			} else {
				equal(summarize(attempt.KV), stored)
				expect(stored.modified != attempt.expected, "a conflict without a cause at %d", attempt.Revision)
				conflicts++
			}
		}
	}
	failed := 0
	for message, count := range failures {
		fmt.Println("note", count, "times:", message)
		failed += count
	}
	fmt.Println("note", applied, "writes,", conflicts, "conflicts,", failed, "requests failed")
	expect(applied >= 500 && conflicts >= 10 && failed < applied/10, "too few writes succeeded")
}

func listsMatchEvents() {
	for index, server := range apiServers {
		at := apiServers[(index+1)%len(apiServers)].replay()
		for _, listed := range server.lists {
			expect(maps.Equal(listed.objects, at(listed.revision)), "the list at %d differs from the watch", listed.revision)
		}
		expect(len(server.lists) >= 10, "only %d lists", len(server.lists))
	}
}

// No event comes after a notice of its revision, or apart from the other events of its revision.
func noticesFollowEvents() {
	for _, server := range apiServers {
		complete, notices := seeded.revision, 0
		for _, response := range server.responses {
			if response.IsProgressNotify() {
				notices++
			} else {
				first := response.Events[0].Kv.ModRevision
				expect(first > complete, "an event of revision %d after %d", first, complete)
			}
			expect(complete <= reached(response), "revision %d after %d", reached(response), complete)
			complete = reached(response)
			expect(complete <= response.Header.Revision, "the header is older than the event %d", complete)
		}
		fmt.Println("note", len(server.lists), "lists,", notices, "bookmarks,", server.idleNotices, "periodic notices")
		expect(notices >= 20 && server.consistentReads >= 20 && server.idleNotices >= 10, "too few notices")
	}
}

func historyIsCompacted() {
	fmt.Println("note", len(compactions), "compactions")
	expect(len(compactions) >= 5, "too few compactions")
	last := slices.Max(compactions)
	for _, server := range apiServers {
		equal(errorOf(server.Kubernetes.List(ctx, registry, kubernetes.ListOptions{Revision: last - 1})), rpctypes.ErrCompacted)
		kept := must(server.Kubernetes.List(ctx, registry, kubernetes.ListOptions{Revision: last}))
		equal(len(kept.Kvs), len(server.replay()(last)))
		equal((<-server.Watch(ctx, registry, v3.WithRev(last-1))).CompactRevision, last)
	}
}
