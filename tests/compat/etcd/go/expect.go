package main

import (
	"fmt"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"
)

// A running function. The channel yields the reason of its failure, or nil.
type task chan any

func start(run func()) task {
	ended := make(task, 1)
	go func() {
		defer func() { ended <- recover() }()
		run()
	}()
	return ended
}

func (t task) running() bool { return len(t) == 0 }

// Waits for tasks, and fails if one has failed.
func join(tasks ...task) {
	for _, ended := range tasks {
		if reason := <-ended; reason != nil {
			panic(reason)
		}
	}
}

// Fails the check, naming the nearest caller outside of this file.
func fail(format string, values ...any) {
	for depth := 1; ; depth++ {
		if _, file, line, _ := runtime.Caller(depth); filepath.Base(file) != "expect.go" {
			panic(fmt.Sprintf("%s:%d: %.600s", filepath.Base(file), line, fmt.Sprintf(format, values...)))
		}
	}
}

func expect(holds bool, format string, values ...any) {
	if !holds {
		fail(format, values...)
	}
}

func succeeds(err error) { expect(err == nil, "%v", err) }

func must[T any](value T, err error) T {
	succeeds(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T any](got, want T) { expect(reflect.DeepEqual(got, want), "got %v, want %v", got, want) }

// Checks the message of an error of a call without the library's error values.
func refused(err error, message string) { equal(status.Convert(err).Message(), message) }

func eventually(what string, condition func() bool) {
	for poll := time.Tick(20 * time.Millisecond); !condition(); <-poll {
		expect(ctx.Err() == nil, "not in time: %s", what)
	}
}

// Puts a key, and returns the revision.
func put(key, value string, options ...v3.OpOption) int64 {
	return must(client.Put(ctx, key, value, options...)).Header.Revision
}

func list(prefix string, options ...v3.OpOption) *v3.GetResponse {
	return must(client.Get(ctx, prefix, append(options, v3.WithPrefix())...))
}

// Formats keys as "a=1 b=2".
func pairs(kvs ...*mvccpb.KeyValue) string {
	var all []string
	for _, kv := range kvs {
		all = append(all, fmt.Sprintf("%s=%s", kv.GetKey(), kv.GetValue()))
	}
	return strings.Join(all, " ")
}

// Receives a response of a watch that must still run.
func next(watch v3.WatchChan) v3.WatchResponse {
	response, open := <-watch
	expect(open, "the watch has ended")
	succeeds(response.Err())
	return response
}

// Receives exactly `count` events.
func events(watch v3.WatchChan, count int) (all []*v3.Event) {
	for len(all) < count {
		all = append(all, next(watch).Events...)
	}
	equal(len(all), count)
	return all
}
