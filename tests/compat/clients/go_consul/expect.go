package main

import (
	"fmt"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// soon is the time in which a server under test has to do what it does at once; generous, for loaded machines.
	soon = 10 * time.Second
	// quiet is for how long a blocked query is watched after writes elsewhere: if they woke it, it would be at once.
	quiet = 700 * time.Millisecond
)

// fail ends a check, naming the line of the check (not of these helpers) that did not hold.
func fail(format string, arguments ...any) {
	where := ""
	for depth := 1; depth < 12; depth++ {
		counter, file, line, ok := runtime.Caller(depth)
		if !ok {
			break
		}
		function := runtime.FuncForPC(counter).Name()
		if strings.HasSuffix(function, "main.outcome") {
			break
		}
		if strings.HasPrefix(function, "main.") {
			where = fmt.Sprintf("%s:%d: ", filepath.Base(file), line)
		}
	}
	panic(where + fmt.Sprintf(format, arguments...))
}

func must(err error) {
	if err != nil {
		fail("%v", err)
	}
}

// value returns the result of a call that must succeed.
func value[T any](result T, err error) T {
	must(err)
	return result
}

// result is like value, for a call that also returns metadata.
func result[T, M any](result T, _ M, err error) T {
	must(err)
	return result
}

// metadata returns the metadata of a read that must succeed.
func metadata[T any](_ T, meta *api.QueryMeta, err error) *api.QueryMeta {
	must(err)
	return meta
}

// errorOf returns the error of a call, which is its last result.
func errorOf(results ...any) error {
	err, _ := results[len(results)-1].(error)
	return err
}

func equal(got, want any) {
	if !reflect.DeepEqual(got, want) {
		fail("got %#v, want %#v", got, want)
	}
}

func that(what string, holds bool) {
	if !holds {
		fail("not so: %s", what)
	}
}

func refused(err error, text string) {
	if err == nil || !strings.Contains(err.Error(), text) {
		fail("got error %v, want one with %q", err, text)
	}
}

func eventually(what string, condition func() bool) {
	for deadline := time.Now().Add(soon); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		if condition() {
			return
		}
	}
	fail("not within %v: %s", soon, what)
}
