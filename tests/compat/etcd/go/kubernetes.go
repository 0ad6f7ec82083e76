// The load that Kubernetes API servers put on their storage, made with the client's package for Kubernetes.
//
// Each server has an API server with two writers, a lister and a watch cache. The leader is killed and restarted half-way.
// Everything is recorded, and history.go checks it afterwards.

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	loadTime = time.Minute
	// Kubernetes compacts every five minutes.
	compactionInterval = 5 * time.Second
	registry           = "/registry/"
	pods               = 300
	pageSize           = 50
)

type apiServer struct {
	*kubernetes.Client
	// Revision up to which the watch cache is complete.
	revision atomic.Int64
	// Responses of the watch, and periodic notices of a watch without events.
	responses   []v3.WatchResponse
	idleNotices int
	lists       []listing
	// Reads that the watch cache could serve after a progress request.
	consistentReads int

	mutex  sync.Mutex
	writes []write
}

var (
	apiServers  []*apiServer
	seeded      listing
	loadEnd     time.Time
	compactions []int64
	// Numbers of failed requests, by their message.
	failures      = map[string]int{}
	failuresMutex sync.Mutex
)

func kubernetesLoad() {
	checkWithin(loadTime+soon, load)
	check(watchesAgree, eventsFollowEachOther, writesMatchEvents, listsMatchEvents, noticesFollowEvents, historyIsCompacted)
}

func load() {
	for at := range pods / 2 {
		put(podKey(at), object())
	}
	for _, endpoint := range endpoints {
		apiServers = append(apiServers, &apiServer{Client: must(kubernetes.New(config([]string{endpoint})))})
	}
	seeded = must(apiServers[0].listPages())
	loadEnd = time.Now().Add(loadTime)
	watching, stop := context.WithCancel(v3.WithRequireLeader(ctx))
	defer stop()
	var watches []task
	workers := []task{every(compactionInterval, compact)}
	for _, server := range apiServers {
		server.revision.Store(seeded.revision)
		watches = append(watches, start(func() { server.watch(watching) }), start(func() { server.watchIdle(watching) }))
		workers = append(workers,
			every(40*time.Millisecond, server.updatePod), every(40*time.Millisecond, server.updatePod),
			every(time.Second, server.recordEvents), every(time.Second, server.recordList),
			every(250*time.Millisecond, server.consistentRead))
	}
	<-time.After(loadTime / 2)
	join(append(workers, request("restart"))...)
	eventually("the events expire", func() bool { return list(registry+"events/").Count == 0 })
	for _, server := range apiServers {
		succeeds(server.recordList())
		succeeds(server.consistentRead())
	}
	stop()
	join(watches...)
}

// Repeats an action until the load ends. It may fail only in the way that makes Kubernetes try again.
func every(interval time.Duration, action func() error) task {
	return start(func() {
		for tick := time.Tick(interval); (<-tick).Before(loadEnd); {
			var known rpctypes.EtcdError
			if err := action(); status.Code(err) == codes.Unavailable || errors.As(err, &known) && known.Code() == codes.Unavailable {
				countFailure(err)
			} else {
				succeeds(err)
			}
		}
	})
}

func countFailure(err error) {
	failuresMutex.Lock()
	defer failuresMutex.Unlock()
	failures[status.Convert(err).Message()]++
}

func podKey(at int) string { return fmt.Sprintf("%spods/namespace-%d/pod-%d", registry, at%7, at) }

// Makes a unique value of up to four kilobytes.
func object() string { return strings.Repeat(fmt.Sprintf("%016x", rand.Uint64()), 1+rand.IntN(256)) }

// Creates, updates or deletes a pod. It begins with a stale revision now and then, as from a cache.
func (s *apiServer) updatePod() error {
	key := podKey(rand.IntN(1 + rand.IntN(pods)))
	read, err := s.Kubernetes.Get(ctx, key, kubernetes.GetOptions{})
	if err != nil {
		return err
	}
	expected := read.KV.GetModRevision()
	if rand.IntN(10) == 0 {
		expected = read.KV.GetCreateRevision()
	}
	for {
		attempt := write{key: key, expected: expected}
		if expected != 0 && rand.IntN(5) == 0 {
			var deleted kubernetes.DeleteResponse
			deleted, err = s.Kubernetes.OptimisticDelete(ctx, key, expected, kubernetes.DeleteOptions{GetOnFailure: true})
			attempt.PutResponse = kubernetes.PutResponse(deleted)
		} else {
			attempt.value = object()
			attempt.PutResponse, err = s.Kubernetes.OptimisticPut(ctx, key, []byte(attempt.value), expected, kubernetes.PutOptions{GetOnFailure: true})
		}
		if err != nil {
			return err
		}
		s.mutex.Lock()
		s.writes = append(s.writes, attempt)
		s.mutex.Unlock()
		if attempt.Succeeded {
			return nil
		}
		expected = attempt.KV.GetModRevision()
	}
}

// Writes objects that share a lease and expire together.
func (s *apiServer) recordEvents() error {
	lease, err := s.Grant(ctx, 3)
	for at := 0; at < 5 && err == nil; at++ {
		key := fmt.Sprintf("%sevents/%x-%d", registry, lease.ID, at)
		_, err = s.Kubernetes.OptimisticPut(ctx, key, []byte(object()), 0, kubernetes.PutOptions{LeaseID: lease.ID})
	}
	// The lease may expire while this server restarts.
	return except(err, rpctypes.ErrLeaseNotFound)
}

// Counts an error that a restart can cause, and returns any other.
func except(err, tolerated error) error {
	if errors.Is(err, tolerated) {
		countFailure(err)
		return nil
	}
	return err
}

// Lists all objects in pages, at the revision of the first page.
func (s *apiServer) listPages() (listing, error) {
	all, options, total := listing{objects: objects{}}, kubernetes.ListOptions{Limit: pageSize}, 0
	for {
		page, err := s.Kubernetes.List(ctx, registry, options)
		if err != nil {
			return all, err
		}
		if all.revision == 0 {
			all.revision, options.Revision, total = page.Revision, page.Revision, int(page.Count)
		}
		equal(int(page.Count), total-len(all.objects))
		equal(len(page.Kvs), min(pageSize, int(page.Count)))
		for _, kv := range page.Kvs {
			all.objects[string(kv.Key)], options.Continue = summarize(kv), string(kv.Key)+"\x00"
		}
		if len(all.objects) == total {
			return all, nil
		}
	}
}

func (s *apiServer) recordList() error {
	all, err := s.listPages()
	if err == nil {
		s.lists = append(s.lists, all)
	}
	return except(err, rpctypes.ErrCompacted)
}

// Feeds the watch cache, and continues behind its last event or bookmark when the server has lost the leader.
func (s *apiServer) watch(watching context.Context) {
	for retry := time.Tick(100 * time.Millisecond); watching.Err() == nil; <-retry {
		from := v3.WithRev(s.revision.Load() + 1)
		for response := range s.Watch(watching, registry, from, v3.WithPrefix(), v3.WithPrevKV(), v3.WithProgressNotify()) {
			if err := response.Err(); err != nil {
				expect(watching.Err() != nil || errors.Is(err, rpctypes.ErrNoLeader), "%v", err)
				break
			}
			s.responses = append(s.responses, response)
			s.revision.Store(max(s.revision.Load(), reached(response)))
		}
	}
}

// Watches a resource that never changes, on a stream without progress requests.
func (s *apiServer) watchIdle(watching context.Context) {
	for response := range v3.NewWatcher(s.Client.Client).Watch(watching, registry+"idle/", v3.WithPrefix(), v3.WithProgressNotify()) {
		if response.IsProgressNotify() {
			s.idleNotices++
		}
	}
}

// Waits until the watch cache has reached a revision that has no event for it.
func (s *apiServer) consistentRead() error {
	written, err := s.Put(ctx, "/masterleases/"+s.Endpoints()[0], "alive")
	if err != nil {
		return err
	}
	eventually("the watch cache catches up", func() bool {
		return s.RequestProgress(v3.WithRequireLeader(ctx)) == nil && s.revision.Load() >= written.Header.Revision
	})
	s.consistentReads++
	return nil
}

// Compacts up to the revision of the previous round.
func compact() error {
	const key = "compact_rev_key"
	previous, err := client.Get(ctx, key)
	if err != nil {
		return err
	}
	var version, revision int64
	for _, kv := range previous.Kvs {
		version, revision = kv.Version, kv.ModRevision
	}
	claim, err := client.Txn(ctx).If(v3.Compare(v3.Version(key), "=", version)).Then(v3.OpPut(key, fmt.Sprint(revision))).Else(v3.OpGet(key)).Commit()
	if err != nil || !claim.Succeeded || revision == 0 {
		return err
	}
	for _, server := range apiServers {
		// Kubernetes would list again. Here each watch must have the whole history.
		if server.revision.Load() < revision {
			return nil
		}
	}
	if _, err = client.Compact(ctx, revision); err == nil {
		compactions = append(compactions, revision)
	}
	return err
}
