package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

func members() {
	own := connect(endpoints[0])
	defer own.Close()
	succeeds(own.Sync(ctx))
	equal(len(own.Endpoints()), len(endpoints))
	for _, endpoint := range endpoints {
		expect(slices.Contains(own.Endpoints(), "http://"+endpoint), "%s isn't in %v", endpoint, own.Endpoints())
	}
	add := errorOf(pb.NewClusterClient(own.ActiveConnection()).MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"%"}}))
	equal(rpctypes.Error(add), rpctypes.ErrMemberBadURLs)
}

func maintenance() {
	state := must(client.Status(ctx, endpoints[0]))
	expect(state.Version >= "3.6.0" && state.DbSize > 0 && state.DbSizeQuota > state.DbSize, "%v", state)
	equal(len(must(client.AlarmList(ctx)).Alarms), 0)
	file := must(io.ReadAll(must(client.SnapshotWithVersion(ctx)).Snapshot))
	end := len(file) - sha256.Size
	equal([sha256.Size]byte(file[end:]), sha256.Sum256(file[:end]))

	probe := health.NewHealthClient(client.ActiveConnection())
	equal(must(probe.Check(ctx, &health.HealthCheckRequest{})).Status, health.HealthCheckResponse_SERVING)
	equal(must(must(probe.Watch(ctx, &health.HealthCheckRequest{})).Recv()).Status, health.HealthCheckResponse_SERVING)
	equal(status.Code(errorOf(probe.Check(ctx, &health.HealthCheckRequest{Service: "none"}))), codes.NotFound)
	equal(status.Code(client.ActiveConnection().Invoke(ctx, "/etcdserverpb.KV/None", &pb.RangeRequest{}, nil)), codes.Unimplemented)
}

// The library itself moves the watch and the session to another server.
func failover() {
	own := connect(endpoints[0])
	defer own.Close()
	watch := own.Watch(ctx, "f/", v3.WithPrefix())
	holder := must(concurrency.NewSession(own))
	mutex := concurrency.NewMutex(holder, "held")
	succeeds(mutex.Lock(ctx))
	own.SetEndpoints(endpoints...)

	createKeys(0, 20)
	killed := request("kill")
	createKeys(20, 40)
	join(killed)
	endpoints = endpoints[1:]
	createKeys(40, 60)

	stored := list("f/").Kvs
	for at, event := range events(watch, 60) {
		equal(event.Kv.String(), stored[at].String())
	}
	equal(must(own.Txn(ctx).If(mutex.IsOwner()).Commit()).Succeeded, true)
	equal(must(own.KeepAliveOnce(ctx, holder.Lease())).TTL, 60)
}

// Creates each key once, even if a request with an unknown outcome is repeated.
func createKeys(from, to int) {
	for at := from; at < to; at++ {
		key := fmt.Sprintf("f/%02d", at)
		eventually("a write", func() bool {
			attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			return errorOf(client.Txn(attempt).If(v3.Compare(v3.Version(key), "=", 0)).Then(v3.OpPut(key, "v")).Commit()) == nil
		})
	}
}

// Suite for a server without a leader, which has the key foo.
func leaderless() {
	check(callsThatRequireLeader, localReads, linearizableMemberList)
}

func callsThatRequireLeader() {
	required := v3.WithRequireLeader(ctx)
	equal(errorOf(client.Put(required, "other", "1")), rpctypes.ErrNoLeader)
	watch := <-client.Watch(required, "foo")
	equal(watch.Err(), rpctypes.ErrNoLeader)
	renewals := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(required))
	equal(rpctypes.Error(errorOf(renewals.Recv())), rpctypes.ErrNoLeader)
}

func localReads() {
	read := client.Txn(ctx).If(v3.Compare(v3.Version("foo"), "=", 1)).Then(v3.OpGet("foo", v3.WithSerializable()))
	equal(pairs(must(read.Commit()).Responses[0].GetResponseRange().Kvs...), "foo=before")
	equal(pairs(events(client.Watch(ctx, "foo", v3.WithRev(1)), 1)[0].Kv), "foo=before")
	equal(len(must(client.MemberList(ctx, v3.WithSerializable())).Members), 3)
}

func linearizableMemberList() {
	attempt, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	expect(errorOf(client.MemberList(attempt)) != nil, "a list without a quorum")
}
