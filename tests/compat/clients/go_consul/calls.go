package main

import (
	"fmt"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"sync"

	"github.com/hashicorp/consul/api"
)

// withoutRequest lists the library's calls that can fail, but send no request.
var withoutRequest = []string{
	// These only check their options.
	"Client.LockKey", "Client.LockOpts", "Client.SemaphoreOpts", "Client.SemaphorePrefix",
	// These always fail in the library.
	"ACL.RulesTranslate", "ACL.RulesTranslateToken", "Agent.UpdateACLToken", "Agent.UpdateACLAgentToken",
	"Agent.UpdateACLAgentMasterToken", "Agent.UpdateACLReplicationToken",
}

// senders holds the full names of all functions that were on the stack during a request.
var senders sync.Map

// connect makes a client whose calls are recorded.
func connect(config *api.Config) *api.Client {
	client := value(api.NewClient(config))
	config.HttpClient.Transport = recorder{config.HttpClient.Transport}
	return client
}

// recorder fills senders, and passes each request on unchanged.
type recorder struct{ next http.RoundTripper }

func (r recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	stack := make([]uintptr, 32)
	frames := runtime.CallersFrames(stack[:runtime.Callers(0, stack)])
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		senders.Store(frame.Function, true)
	}
	return r.next.RoundTrip(request)
}

// unusedCalls lists the calls that have sent no request. A call is a method that returns an error: of the client, or of
// one of its groups of endpoints, such as Agent.
func unusedCalls(client *api.Client) (unused []string) {
	groups := []reflect.Type{reflect.TypeOf(client)}
	for method := range reflect.TypeOf(client).Methods() {
		if method.Type.NumOut() == 1 && method.Type.Out(0).Kind() == reflect.Pointer {
			groups = append(groups, method.Type.Out(0))
		}
	}
	for _, group := range groups {
		for method := range group.Methods() {
			name := group.Elem().Name() + "." + method.Name
			canFail := slices.Contains(slices.Collect(method.Type.Outs()), reflect.TypeFor[error]())
			_, hasSent := senders.Load(fmt.Sprintf("%s.(*%s).%s", group.Elem().PkgPath(), group.Elem().Name(), method.Name))
			if canFail && !hasSent && !slices.Contains(withoutRequest, name) {
				unused = append(unused, name)
			}
		}
	}
	return unused
}
