package main

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func putAndGet() {
	const key = "p\x00\xff"
	created := put(key, "\x00\xfe")
	equal(created, 2)
	equal(pairs(must(client.Put(ctx, key, "2", v3.WithPrevKV())).PrevKv), key+"=\x00\xfe")
	put(key, "", v3.WithIgnoreValue())
	kv := must(client.Get(ctx, key)).Kvs[0]
	equal(string(kv.Value), "2")
	equal([]int64{kv.CreateRevision, kv.ModRevision, kv.Version}, []int64{created, created + 2, 3})
	equal(pairs(must(client.Delete(ctx, key, v3.WithPrevKV())).PrevKvs...), key+"=2")
	put(key, "again")
	equal(list(key).Kvs[0].Version, 1)
	equal(errorOf(client.Put(ctx, "", "v")), rpctypes.ErrEmptyKey)
	equal(errorOf(client.Put(ctx, key, "v", v3.WithIgnoreValue())), rpctypes.ErrValueProvided)
	equal(errorOf(client.Put(ctx, key, "v", v3.WithLease(1))), rpctypes.ErrLeaseNotFound)
}

func ranges() {
	first, _, last := put("r/b", "3"), put("r/c", "1"), put("r/a", "2")
	page := list("r/", v3.WithLimit(2))
	equal([]any{pairs(page.Kvs...), page.More, page.Count}, []any{"r/a=2 r/b=3", true, int64(3)})
	counted := list("r/", v3.WithCountOnly())
	equal([]int{len(counted.Kvs), int(counted.Count)}, []int{0, 3})
	equal(pairs(list("r/", v3.WithSort(v3.SortByValue, v3.SortDescend), v3.WithLimit(2)).Kvs...), "r/b=3 r/a=2")
	equal(pairs(list("r/", v3.WithMinModRev(first+1), v3.WithKeysOnly()).Kvs...), "r/a= r/c=")
	equal(pairs(list("r/", v3.WithMaxCreateRev(first)).Kvs...), "r/b=3")
	past := list("r/", v3.WithRev(first))
	equal([]any{pairs(past.Kvs...), past.Header.Revision}, []any{"r/b=3", last})
	equal(must(client.Get(ctx, "r/c", v3.WithRange("r/a"))).Count, 0)
}

// Puts five megabytes in 20 keys, and returns the last revision.
func fill(prefix string) (revision int64) {
	for at := range 20 {
		revision = put(fmt.Sprintf("%s%02d", prefix, at), strings.Repeat(string(rune('a'+at)), 250_000))
	}
	return revision
}

func rangeStream() {
	revision := fill("s/")
	whole := list("s/")
	var chunks []*pb.RangeResponse
	var keys []string
	for chunk := range must(client.GetStream(ctx, "s/", v3.WithPrefix())) {
		succeeds(chunk.Err())
		put("s/19", "changed during the stream")
		chunks, keys = append(chunks, chunk.RangeResponse), append(keys, strings.Fields(pairs(chunk.Kvs...))...)
	}
	expect(len(chunks) > 1 && chunks[0].Header == nil, "%d chunks, first header %v", len(chunks), chunks[0].Header)
	equal(strings.Join(keys, " "), pairs(whole.Kvs...))
	last := chunks[len(chunks)-1]
	equal([]int64{last.Header.Revision, last.Count}, []int64{revision, 20})

	merged := func(option v3.OpOption) (*v3.GetResponse, error) {
		return v3.GetStreamToGetResponse(must(client.GetStream(ctx, "s/", v3.WithPrefix(), option)))
	}
	page := must(merged(v3.WithLimit(12)))
	equal([]any{len(page.Kvs), page.More, page.Count}, []any{12, true, int64(20)})
	equal(status.Code(errorOf(merged(v3.WithMinModRev(1)))), codes.Unimplemented)
}

func largeValues() {
	value := strings.Repeat("v", 1536*1024-1024)
	for range endpoints {
		put("large", value)
	}
	equal(string(list("large").Kvs[0].Value), value)
	equal(errorOf(client.Put(ctx, "large", value+value[:2048])), rpctypes.ErrRequestTooLarge)
}

func comparisons() {
	first, last := put("c/a", "1"), put("c/b", "2")
	holds := func(all ...v3.Cmp) bool { return must(client.Txn(ctx).If(all...).Commit()).Succeeded }
	equal(holds(v3.Compare(v3.Value("c/a"), "<", "2"), v3.Compare(v3.CreateRevision("c/a"), "=", first)), true)
	equal(holds(v3.Compare(v3.Version("c/none"), "=", 0), v3.Compare(v3.LeaseValue("c/a"), "=", 0)), true)
	equal(holds(v3.Compare(v3.Value("c/none"), "!=", "1")), false)
	equal(holds(v3.Compare(v3.ModRevision("c/"), "<", last).WithPrefix()), false)
	equal(holds(v3.Compare(v3.ModRevision("c/"), ">", first-1).WithPrefix()), true)
}

func nestedTransactions() {
	before := put("n/a", "1")
	inner := v3.OpTxn(
		[]v3.Cmp{v3.Compare(v3.Value("n/a"), "=", "other")},
		[]v3.Op{v3.OpPut("n/c", "then")},
		[]v3.Op{v3.OpPut("n/c", "else"), v3.OpDelete("n/a")},
	)
	done := must(client.Txn(ctx).Then(v3.OpPut("n/b", "2"), inner, v3.OpGet("n/", v3.WithPrefix())).Commit())
	equal(done.Header.Revision, before+1)
	equal(done.Responses[1].GetResponseTxn().Responses[1].GetResponseDeleteRange().Deleted, 1)
	equal(pairs(done.Responses[2].GetResponseRange().Kvs...), "n/b=2 n/c=else")
}

func refusedTransactions() {
	commit := func(ops ...v3.Op) error { return errorOf(client.Txn(ctx).Then(ops...).Commit()) }
	reads, write := slices.Repeat([]v3.Op{v3.OpGet("x/a")}, 128), v3.OpPut("x/a", "1")
	succeeds(commit(reads...))
	equal(commit(append(reads, write)...), rpctypes.ErrTooManyOps)
	equal(commit(write, v3.OpDelete("x/", v3.WithPrefix())), rpctypes.ErrDuplicateKey)
	equal(commit(write, v3.OpPut("x/b", "1", v3.WithLease(1))), rpctypes.ErrLeaseNotFound)
	equal(commit(write, v3.OpGet("x/b", v3.WithRev(1<<40))), rpctypes.ErrFutureRev)
	equal(list("x/").Count, 0)
}

func leaseCalls() {
	lease := must(client.Grant(ctx, 100)).ID
	put("l/b", "1", v3.WithLease(lease))
	last := put("l/a", "1", v3.WithLease(lease))
	equal(must(client.KeepAliveOnce(ctx, lease)).TTL, 100)
	left := must(client.TimeToLive(ctx, lease, v3.WithAttachedKeys()))
	expect(left.GrantedTTL == 100 && left.TTL > 50 && left.TTL <= 100 && len(left.Keys) == 2, "%v", left)
	equal(must(client.Leases(ctx)).Leases, []v3.LeaseStatus{{ID: lease}})
	equal(must(client.Revoke(ctx, lease)).Header.Revision, last+1)
	deleted := events(client.Watch(ctx, "l/", v3.WithPrefix(), v3.WithRev(last+1)), 2)
	equal(pairs(deleted[0].Kv, deleted[1].Kv), "l/a= l/b=")
	equal(must(client.TimeToLive(ctx, lease)).TTL, -1)
	equal(errorOf(client.KeepAliveOnce(ctx, lease)), rpctypes.ErrLeaseNotFound)
	equal(errorOf(client.Grant(ctx, v3.MaxLeaseTTL+1)), rpctypes.ErrLeaseTTLTooLarge)
}

func leaseKeepAlive() {
	kept := must(client.Grant(ctx, 4)).ID
	renewals := must(client.KeepAlive(ctx, kept))
	put("e/kept", "1", v3.WithLease(kept))
	last := put("e/left", "1", v3.WithLease(must(client.Grant(ctx, 5)).ID))
	equal(pairs(events(client.Watch(ctx, "e/", v3.WithPrefix(), v3.WithRev(last+1)), 1)[0].Kv), "e/left=")
	equal((<-renewals).TTL, 4)
	must(client.Revoke(ctx, kept))
}
