package main

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
)

func watchEvents() {
	all := client.Watch(ctx, "w/", v3.WithPrefix(), v3.WithPrevKV())
	deletes := client.Watch(ctx, "w/", v3.WithPrefix(), v3.WithFilterPut())
	must(client.Txn(ctx).Then(v3.OpPut("w/b", "1"), v3.OpPut("w/a", "2")).Commit())
	together := next(all).Events
	equal(pairs(together[0].Kv, together[1].Kv), "w/b=1 w/a=2")
	expect(together[0].IsCreate() && together[0].PrevKv == nil, "%v", together[0])
	revision := must(client.Delete(ctx, "w/a")).Header.Revision
	equal(pairs(events(all, 1)[0].PrevKv), "w/a=2")
	deleted := events(deletes, 1)[0]
	equal([]any{deleted.Type, deleted.Kv.ModRevision}, []any{v3.EventTypeDelete, revision})
}

func watchFutureRevision() {
	watch := client.Watch(ctx, "future", v3.WithRev(put("future", "0")+2))
	succeeds(client.RequestProgress(ctx))
	put("future", "1")
	put("future", "2")
	equal(pairs(next(watch).Events[0].Kv), "future=2")
}

func watchProgress() {
	own := connect(endpoints...)
	defer own.Close()
	asked, periodic := own.Watch(ctx, "idle"), client.Watch(ctx, "idle", v3.WithProgressNotify())
	revision := put("elsewhere", "1")
	isCurrent := func(notice v3.WatchResponse) bool {
		return notice.IsProgressNotify() && notice.Header.Revision == revision
	}
	eventually("a requested notice", func() bool {
		succeeds(own.RequestProgress(ctx))
		select {
		case notice := <-asked:
			return isCurrent(notice)
		case <-time.After(100 * time.Millisecond):
			return false
		}
	})
	eventually("a periodic notice", func() bool { return isCurrent(next(periodic)) })
}

// One revision is larger than the client can receive at once.
func watchFragments() {
	settings := config(endpoints)
	settings.MaxCallRecvMsgSize = 3 << 20
	small := must(v3.New(settings))
	defer small.Close()
	watch := small.Watch(ctx, "g/", v3.WithPrefix(), v3.WithRev(fill("g/")+1), v3.WithPrevKV(), v3.WithFragment())
	must(client.Delete(ctx, "g/", v3.WithPrefix()))
	deleted := next(watch).Events
	equal([]int{len(deleted), len(deleted[19].PrevKv.Value)}, []int{20, 250_000})
}

func watchIDs() {
	stream := must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	create := func(id int64, end string) []any {
		watch := &pb.WatchCreateRequest{Key: []byte("id"), RangeEnd: []byte(end), WatchId: id}
		succeeds(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watch}}))
		response := must(stream.Recv())
		return []any{int(response.WatchId), response.CancelReason}
	}
	equal(create(1, ""), []any{1, ""})
	equal(create(0, ""), []any{0, ""})
	equal(create(0, ""), []any{2, ""})
	equal(create(1, ""), []any{-1, "mvcc: duplicate watch ID provided on the WatchStream"})
	equal(create(0, "a"), []any{-1, "mvcc: watcher range is empty"})
}

func compaction() {
	put("gone", "1")
	revision := must(client.Delete(ctx, "gone")).Header.Revision
	own := connect(endpoints[len(endpoints)-1])
	defer own.Close()
	must(own.Compact(ctx, revision, v3.WithCompactPhysical()))
	equal(errorOf(client.Compact(ctx, revision)), rpctypes.ErrCompacted)
	equal(errorOf(client.Compact(ctx, revision+1)), rpctypes.ErrFutureRev)
	equal(errorOf(client.Get(ctx, "gone", v3.WithRev(revision-1))), rpctypes.ErrCompacted)
	late := <-own.Watch(ctx, "gone", v3.WithRev(revision-1))
	equal([]any{late.Err(), late.CompactRevision}, []any{rpctypes.ErrCompacted, revision})
	equal(events(own.Watch(ctx, "gone", v3.WithRev(revision)), 1)[0].Type, v3.EventTypeDelete)
}
