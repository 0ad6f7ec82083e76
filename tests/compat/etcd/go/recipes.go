package main

import (
	"context"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/client/v3/concurrency"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

func session() *concurrency.Session {
	return must(concurrency.NewSession(client, concurrency.WithContext(ctx)))
}

func awaitQueue(name string, length int64) {
	eventually(fmt.Sprint(length, " keys of ", name), func() bool { return list(name+"/").Count == length })
}

// Takes a lock with the server's Lock service.
func serverLock(within context.Context, name string, owner *concurrency.Session) (*lockpb.LockResponse, error) {
	lock := &lockpb.LockRequest{Name: []byte(name), Lease: int64(owner.Lease())}
	return lockpb.NewLockClient(client.ActiveConnection()).Lock(within, lock)
}

func serverUnlock(held *lockpb.LockResponse) {
	must(lockpb.NewLockClient(client.ActiveConnection()).Unlock(ctx, &lockpb.UnlockRequest{Key: held.Key}))
}

// Users of the library's mutex and of the Lock service increment a counter that nothing else protects.
func mutexExcludes() {
	put("counter", "0")
	increment := func() { put("counter", strconv.Itoa(must(strconv.Atoi(string(list("counter").Kvs[0].Value)))+1)) }
	worker := func() {
		owner := session()
		for range 5 {
			mutex := concurrency.NewMutex(owner, "mutex")
			succeeds(mutex.Lock(ctx))
			increment()
			succeeds(mutex.Unlock(ctx))
			held := must(serverLock(ctx, "mutex", owner))
			increment()
			serverUnlock(held)
		}
	}
	join(start(worker), start(worker), start(worker), start(worker))
	equal(pairs(list("counter").Kvs...), "counter=40")
}

func lockServiceSharesQueue() {
	owner, other := session(), session()
	held := must(serverLock(ctx, "queue", owner))
	equal(string(held.Key), fmt.Sprintf("queue/%x", owner.Lease()))
	equal(must(serverLock(ctx, "queue", owner)).Key, held.Key)
	mutex := concurrency.NewMutex(other, "queue")
	equal(mutex.TryLock(ctx), concurrency.ErrLocked)
	second := start(func() { succeeds(mutex.Lock(ctx)) })
	awaitQueue("queue", 2)
	third := start(func() { must(serverLock(ctx, "queue", session())) })
	awaitQueue("queue", 3)
	expect(second.running(), "two holders")
	serverUnlock(held)
	join(second)
	awaitQueue("queue", 2)
	expect(third.running(), "two holders")
	succeeds(other.Close())
	join(third)
}

func lockServiceDropsWaiters() {
	held, waiter := must(serverLock(ctx, "drop", session())), session()
	attempt, cancel := context.WithCancel(ctx)
	canceled := start(func() { refused(errorOf(serverLock(attempt, "drop", waiter)), "context canceled") })
	awaitQueue("drop", 2)
	cancel()
	awaitQueue("drop", 1)
	expired := start(func() { refused(errorOf(serverLock(ctx, "drop", waiter)), "mutex: session is expired") })
	awaitQueue("drop", 2)
	succeeds(waiter.Close())
	serverUnlock(held)
	join(canceled, expired)
}

func electionServiceSharesQueue() {
	service, election := electionpb.NewElectionClient(client.ActiveConnection()), concurrency.NewElection(session(), "office")
	office := &electionpb.LeaderRequest{Name: []byte("office")}
	refused(errorOf(service.Leader(ctx, office)), "election: no leader")
	succeeds(election.Campaign(ctx, "library"))
	byService, byLibrary := must(service.Observe(ctx, office)), election.Observe(ctx)
	allSee := func(value string) {
		equal(string(must(byService.Recv()).Kv.Value), value)
		equal(string((<-byLibrary).Kvs[0].Value), value)
		equal(string(must(service.Leader(ctx, office)).Kv.Value), value)
		equal(string(must(election.Leader(ctx)).Kvs[0].Value), value)
	}
	allSee("library")

	var leader *electionpb.LeaderKey
	candidate := &electionpb.CampaignRequest{Name: office.Name, Lease: int64(session().Lease()), Value: []byte("service")}
	campaign := start(func() { leader = must(service.Campaign(ctx, candidate)).Leader })
	awaitQueue("office", 2)
	succeeds(election.Proclaim(ctx, "library 2"))
	allSee("library 2")
	expect(campaign.running(), "two leaders")
	succeeds(election.Resign(ctx))
	join(campaign)
	allSee("service")

	campaign = start(func() { succeeds(election.Campaign(ctx, "library 3")) })
	awaitQueue("office", 2)
	proclaim := &electionpb.ProclaimRequest{Leader: leader, Value: []byte("service 2")}
	must(service.Proclaim(ctx, proclaim))
	allSee("service 2")
	must(service.Resign(ctx, &electionpb.ResignRequest{Leader: leader}))
	join(campaign)
	allSee("library 3")
	refused(errorOf(service.Proclaim(ctx, proclaim)), "election: not leader")
	refused(errorOf(service.Resign(ctx, &electionpb.ResignRequest{})), `"leader" field must be provided`)
}

// Concurrent transfers between two accounts, at three isolation levels.
func transactionalMemory() {
	put("account/a", "100")
	put("account/b", "0")
	// RepeatableReads may read stale data, so each server must have the accounts first.
	for _, endpoint := range endpoints {
		own := connect(endpoint)
		must(own.Get(ctx, "account/b"))
		own.Close()
	}
	transfer := func(memory concurrency.STM) error {
		for key, change := range map[string]int{"account/a": -1, "account/b": 1} {
			balance, err := strconv.Atoi(memory.Get(key))
			if err != nil {
				return err
			}
			memory.Put(key, strconv.Itoa(balance+change))
		}
		return nil
	}
	worker := func(level concurrency.Isolation) task {
		return start(func() {
			for range 10 {
				must(concurrency.NewSTM(client, transfer, concurrency.WithIsolation(level), concurrency.WithAbortContext(ctx)))
			}
		})
	}
	join(worker(concurrency.SerializableSnapshot), worker(concurrency.Serializable), worker(concurrency.RepeatableReads))
	equal(pairs(list("account/").Kvs...), "account/a=70 account/b=30")
}
