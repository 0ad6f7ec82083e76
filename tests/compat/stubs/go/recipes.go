// The recipes of ../python/recipes.py in Go. That file explains them.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // Without it, healthCheckConfig has no effect.
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	spinev1 "example/spine/v1" // "example" is the name of your module.
)

// Connect makes a channel to servers, each given as HOST:PORT. Without a CA and a token it uses no TLS.
func Connect(servers []string, ca *x509.CertPool, token string) (*grpc.ClientConn, error) {
	// Go has no target "ipv4:". For all addresses of one name, "dns:///NAME:8502" needs no resolver.
	var state resolver.State
	for _, server := range servers {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: server})
	}
	list := manual.NewBuilderWithScheme("spine")
	list.InitialState(state)
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = 2 * time.Second
	transport := insecure.NewCredentials()
	if ca != nil || token != "" {
		transport = credentials.NewTLS(&tls.Config{RootCAs: ca})
	}
	options := []grpc.DialOption{
		grpc.WithResolvers(list),
		// Calls go in turn to the servers that are ready. One that is cut off from its cluster gets none.
		grpc.WithDefaultServiceConfig(
			`{"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}`),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 20 * time.Second}),
		// Without pings, a watch would wait for ever at a server that hangs.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithTransportCredentials(transport),
		// Each server's certificate has server.DATACENTER.spine.
		grpc.WithAuthority("server.dc1.spine"),
	}
	if token != "" {
		options = append(options, grpc.WithPerRPCCredentials(bearer{token: token, needsTLS: true}))
	}
	return grpc.NewClient("spine:///servers", options...)
}

// ConnectAgent makes a channel to the host's agent. The address is a loopback IP address with a port, such as
// 127.0.0.1:8502, because the token isn't encrypted. It has no health checking: an agent takes the host's changes also
// without a server.
func ConnectAgent(address, token string) (*grpc.ClientConn, error) {
	if at, err := netip.ParseAddrPort(address); err != nil || !at.Addr().IsLoopback() {
		return nil, fmt.Errorf("%s is no loopback IP address with a port", address)
	}
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = 2 * time.Second
	options := []grpc.DialOption{
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 20 * time.Second}),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
	}
	if token != "" {
		options = append(options, grpc.WithPerRPCCredentials(bearer{token: token}))
	}
	return grpc.NewClient(address, options...)
}

type bearer struct {
	token    string
	needsTLS bool
}

func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + b.token}, nil
}

func (b bearer) RequireTransportSecurity() bool { return b.needsTLS }

// Retry safely

// Failure is a failed call.
type Failure struct {
	error
	Code         string // Empty: no server has answered.
	MayBeApplied bool   // The outcome of a write is unknown.
	IsTransient  bool
}

func newFailure(err error, trailer metadata.MD) *Failure {
	get := func(key string) string { return append(trailer.Get(key), "")[0] }
	code := get("spine-code")
	isTransient := code == "" || code == "outcome_unknown" || get("spine-retry") == "true"
	return &Failure{err, code, get("spine-outcome") != "not-applied", isTransient}
}

func (failure *Failure) Unwrap() error { return failure.error }

// failureOf returns the Failure in an error, or an empty one.
func failureOf(err error) *Failure {
	failure := &Failure{}
	errors.As(err, &failure)
	return failure
}

// Method is a method of a stub.
type Method[Q, R any] func(context.Context, Q, ...grpc.CallOption) (R, error)

func attempt[Q, R any](ctx context.Context, method Method[Q, R], request Q) (R, *Failure) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	var trailer metadata.MD
	response, err := method(ctx, request, grpc.Trailer(&trailer))
	if err != nil {
		return response, newFailure(err, trailer)
	}
	return response, nil
}

// Repeat sends a call that may be repeated, until it is answered, ctx ends or 30 s are over.
func Repeat[Q, R any](ctx context.Context, method Method[Q, R], request Q) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	mayBeApplied := false
	for {
		response, failure := attempt(ctx, method, request)
		if failure == nil {
			return response, nil
		}
		// A later refusal says nothing about an earlier attempt.
		mayBeApplied = mayBeApplied || failure.MayBeApplied
		failure.MayBeApplied = mayBeApplied
		if !failure.IsTransient || !sleep(ctx, 200*time.Millisecond) {
			return response, failure
		}
	}
}

// sleep returns false if ctx has ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}

// Session numbers the writes of one goroutine, so that each takes effect once. Open a new one after unknown_session.
type Session struct{ id, number uint64 }

// OpenSession opens a request session.
func OpenSession(ctx context.Context, channel grpc.ClientConnInterface) (*Session, error) {
	opened, err := Repeat(ctx, spinev1.NewSessionsClient(channel).OpenSession, &spinev1.OpenSessionRequest{})
	if err != nil {
		return nil, err
	}
	return &Session{id: opened.Session}, nil
}

// Write sends a Put, Delete or Txn under the session's next number.
func Write[Q, R any](ctx context.Context, session *Session, method Method[Q, R], request Q) (R, error) {
	session.number++
	number := fmt.Sprintf("%d:%d:%d", session.id, session.number, session.number-1)
	return Repeat(metadata.AppendToOutgoingContext(ctx, "spine-request", number), method, request)
}

// Increment adds 1 to the number under a key, and returns the sum.
func Increment(ctx context.Context, channel grpc.ClientConnInterface, session *Session, key []byte) (int, error) {
	kv := spinev1.NewKVClient(channel)
	for {
		read, err := Repeat(ctx, kv.Get, &spinev1.GetRequest{Key: key})
		if err != nil {
			return 0, err
		}
		value, guard := 0, &spinev1.Guard{Condition: &spinev1.Guard_Absent{Absent: &spinev1.Absent{}}}
		if read.Kv != nil {
			guard.Condition = &spinev1.Guard_ModRevision{ModRevision: read.Kv.ModRevision}
			if value, err = strconv.Atoi(string(read.Kv.Value)); err != nil {
				return 0, err
			}
		}
		value++
		// Without the session, a repeated put would fail its guard on its own write, and the loop would count twice.
		request := &spinev1.PutRequest{Key: key, Value: []byte(strconv.Itoa(value)), Guard: guard}
		put, err := Write(ctx, session, kv.Put, request)
		if err != nil {
			return 0, err
		}
		if put.Outcome != spinev1.PutOutcome_PUT_OUTCOME_GUARD_FAILED {
			return value, nil
		}
	}
}

// Register and report

// Serve keeps a service registered and reports status(), until ctx ends. With Connect, name the node: an empty one
// means that of the server that answers, so the instance can be listed twice after a failover. With ConnectAgent, leave
// the node empty, and give the service no address or the host's.
func Serve(
	ctx context.Context, channel grpc.ClientConnInterface, node string, service *spinev1.Service,
	status func() spinev1.Status,
) error {
	catalog, health := spinev1.NewCatalogClient(channel), spinev1.NewHealthClient(channel)
	id := cmp.Or(service.Id, service.Name)
	// If the program dies, the instance is critical after 10 s, and removed a minute later.
	check := &spinev1.CheckDefinition{
		Id: "service:" + id, Kind: &spinev1.CheckDefinition_TtlMs{TtlMs: 10_000}, DeregisterAfterMs: 60_000,
	}
	registration := &spinev1.RegisterRequest{Node: node, Service: service, Checks: []*spinev1.CheckDefinition{check}}
	// A cancelled registration could take effect after the deregistration.
	calls := context.WithoutCancel(ctx)
	for isRegistered := false; ctx.Err() == nil; {
		var err error
		if !isRegistered {
			_, err = Repeat(calls, catalog.Register, registration)
			isRegistered = err == nil
		}
		if isRegistered {
			report := &spinev1.UpdateCheckRequest{Node: node, Check: check.Id, Status: status()}
			_, err = Repeat(ctx, health.UpdateCheck, report)
		}
		switch failure := failureOf(err); {
		case err == nil:
			sleep(ctx, 3*time.Second)
		case failure.Code == "unknown_node": // Not sent at first: it would replace an existing node's metadata.
			registration.NodeDefinition = &spinev1.NodeDefinition{Address: service.Address}
		case failure.Code == "unknown_check": // Removed during an outage, or by a restore.
			isRegistered = false
		case !failure.IsTransient:
			return err
		case ctx.Err() == nil: // A wrong address or CA looks like an outage.
			log.Printf("can't report %s: %v", id, err)
		}
	}
	instance := &spinev1.DeregisterRequest_Instance{Instance: id}
	_, err := Repeat(calls, catalog.Deregister, &spinev1.DeregisterRequest{Node: node, Target: instance})
	return err
}

// List, then watch

// Follow calls see with the keys that have a prefix, and again after changes, until ctx ends. It never shows a part of
// a transaction.
func Follow(ctx context.Context, channel grpc.ClientConnInterface, prefix []byte, see func(map[string][]byte)) error {
	follower := follower{channel: channel, keys: &spinev1.KeyRange{Range: &spinev1.KeyRange_Prefix{Prefix: prefix}}}
	for {
		var failure *Failure
		if follower.rows == nil {
			if failure = follower.list(ctx); failure == nil {
				see(follower.rows)
			}
		}
		if failure == nil {
			failure = follower.watch(ctx, see)
		}
		if failure.Code == "compacted" { // The changes since the index are gone: list again.
			follower.rows = nil
		} else if !failure.IsTransient {
			return failure
		} else if ctx.Err() == nil {
			log.Printf("can't follow %s: %v", prefix, failure)
		}
		if !sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
}

type follower struct {
	channel grpc.ClientConnInterface
	keys    *spinev1.KeyRange
	rows    map[string][]byte     // Nil: they must be listed.
	request *spinev1.WatchRequest // Watch that continues after the rows.
	unseen  uint64                // Index of the last change that was applied but not shown.
}

func (f *follower) list(ctx context.Context) *Failure {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	// AllKeys: fail if the token may read only some. ClusterId: fail if the data are restored.
	topic := &spinev1.Topic{Topic: &spinev1.Topic_Keys{Keys: f.keys}}
	request := &spinev1.WatchRequest{Topics: []*spinev1.Topic{topic}, AllKeys: true}
	changes, err := spinev1.NewWatchClient(f.channel).Watch(ctx, request)
	if err != nil {
		return newFailure(err, nil)
	}
	first, err := changes.Recv()
	if err != nil {
		return newFailure(err, changes.Trailer())
	}
	f.request = &spinev1.WatchRequest{Topics: request.Topics, AllKeys: true, ClusterId: first.ClusterId}
	pages, err := spinev1.NewKVClient(f.channel).Scan(ctx, &spinev1.ScanRequest{Range: f.keys})
	if err != nil {
		return newFailure(err, nil)
	}
	for rows := map[string][]byte{}; ; {
		page, err := pages.Recv()
		if err == io.EOF {
			f.rows, f.unseen = rows, 0
			return nil
		} else if err != nil {
			return newFailure(err, pages.Trailer())
		}
		if page.Header != nil {
			f.request.FromIndex = &page.Header.AppliedIndex
		}
		for _, row := range page.Kvs {
			rows[string(row.Key)] = row.Value
		}
	}
}

func (f *follower) watch(ctx context.Context, see func(map[string][]byte)) *Failure {
	changes, err := spinev1.NewWatchClient(f.channel).Watch(ctx, f.request)
	if err != nil {
		return newFailure(err, nil)
	}
	for {
		message, err := changes.Recv()
		if err != nil {
			return newFailure(err, changes.Trailer())
		}
		for _, event := range message.Events {
			f.unseen = event.Index
			if change := event.GetKey(); change.After != nil {
				f.rows[string(change.Key)] = change.After.Value
			} else {
				delete(f.rows, string(change.Key))
			}
		}
		f.request.FromIndex = &message.Index
		if 0 < f.unseen && f.unseen <= message.Index { // A large transaction takes several messages.
			f.unseen = 0
			see(f.rows)
		}
	}
}

// Lock with a fence

// WithLock waits for a lock and calls work, which must call isHeld before each step, and stop if it is false. The
// protected resource must refuse a fence below the highest that it has seen.
func WithLock(
	ctx context.Context, channel grpc.ClientConnInterface, name []byte, work func(fence uint64, isHeld func() bool) error,
) error {
	leases, kv := spinev1.NewLeaseClient(channel), spinev1.NewKVClient(channel)
	// Counted from before the request, and 2 s shorter than the lease: a step has that time to finish.
	const safeFor = 8 * time.Second
	var safeUntil atomic.Value
	safeUntil.Store(time.Now().Add(safeFor))
	lease, err := Repeat(ctx, leases.Grant, &spinev1.LeaseGrantRequest{TtlMs: 10_000})
	if err != nil {
		return err
	}
	// Renewals go on until work returns, also after the end of ctx.
	renewals, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		stop()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		// Releases the lock. If this fails, the lease expires.
		_, _ = Repeat(ctx, leases.Revoke, &spinev1.LeaseRevokeRequest{Id: lease.Id})
	}()
	var held atomic.Pointer[spinev1.Place]
	go func() {
		for sleep(renewals, time.Second) {
			sent := time.Now()
			_, failure := attempt(renewals, leases.Renew, &spinev1.LeaseRenewRequest{Id: lease.Id})
			isLost := failure != nil && failure.Code == "unknown_lease"
			if place := held.Load(); place != nil && failure == nil { // The lease outlives a deleted key.
				var read *spinev1.GetResponse
				read, failure = attempt(renewals, kv.Get, &spinev1.GetRequest{Key: place.Key})
				isLost = failure == nil && read.Kv.GetCreateRevision() != place.Fence
			}
			if isLost {
				safeUntil.Store(time.Time{})
				return
			} else if failure == nil {
				safeUntil.Store(sent.Add(safeFor))
			}
		}
	}()
	// KeepPlace: the lease stays in the queue between two calls, and when a server fails.
	request := &spinev1.LockAcquireRequest{Name: name, Lease: lease.Id, WaitMs: 2000, KeepPlace: true}
	for {
		answer, err := Repeat(ctx, spinev1.NewLockClient(channel).Acquire, request)
		if err != nil {
			return err
		}
		if answer.Acquired {
			held.Store(answer.Place)
			return work(answer.Place.FencingNumber, func() bool { return time.Now().Before(safeUntil.Load().(time.Time)) })
		}
	}
}
