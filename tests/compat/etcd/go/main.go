// Checks of etcd's Go client. Usage: client SUITE HOST:PORT...
//
// tests/tests/etcd_compat/program.rs describes the output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Time limit of a check.
const soon = 45 * time.Second

var (
	// Running servers. The first one leads at the start.
	endpoints = os.Args[2:]
	// Client of all servers, which takes them in turn.
	client *v3.Client
	// Context of the current check.
	ctx     context.Context
	replies = bufio.NewReader(os.Stdin)
)

func main() {
	fmt.Println("version Go clientv3", version.Version)
	client = connect(endpoints...)
	map[string]func(){"calls": calls, "kubernetes": kubernetesLoad, "leaderless": leaderless}[os.Args[1]]()
}

func calls() {
	check(putAndGet, ranges, rangeStream, largeValues, comparisons, nestedTransactions, refusedTransactions)
	check(watchEvents, watchFutureRevision, watchProgress, watchFragments, watchIDs, compaction)
	check(leaseCalls, leaseKeepAlive, members, maintenance)
	check(mutexExcludes, lockServiceSharesQueue, lockServiceDropsWaiters, electionServiceSharesQueue)
	if len(endpoints) > 1 {
		check(failover)
	}
	check(transactionalMemory, authEnable, permissions, watchPermissions, tokens, authDisable)
}

func check(checks ...func()) {
	for _, run := range checks {
		checkWithin(soon, run)
	}
}

// Runs a check, which fails by panicking.
func checkWithin(limit time.Duration, run func()) {
	name := strings.TrimPrefix(runtime.FuncForPC(reflect.ValueOf(run).Pointer()).Name(), "main.")
	var cancel context.CancelFunc
	ctx, cancel = context.WithTimeout(context.Background(), limit)
	defer cancel()
	if reason := <-start(run); reason != nil {
		fmt.Println("FAIL", name, reason)
	} else {
		fmt.Println("ok", name)
	}
}

func connect(servers ...string) *v3.Client {
	return must(v3.New(config(servers)))
}

func config(servers []string) v3.Config {
	return v3.Config{Endpoints: servers, DialTimeout: soon, Logger: zap.NewNop()}
}

// Asks the test for an action on the servers. The task ends when the action is done.
func request(action string) task {
	fmt.Println("request", action)
	return start(func() { must(replies.ReadString('\n')) })
}
