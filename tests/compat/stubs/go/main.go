// Runs the recipes. ../python/main.py does the same.
//
// Arguments: SCENARIO SERVERS JOURNAL [CA_FILE TOKEN]. tests/tests/stubs/recipes.rs describes the scenarios.
package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	spinev1 "example/spine/v1"
)

const name = "go"

var (
	channel          grpc.ClientConnInterface
	always           = context.Background()
	quiet, makeQuiet = context.WithCancel(always)
	end, makeEnd     = context.WithCancel(always)
)

func main() {
	var ca *x509.CertPool
	var token string
	if len(os.Args) > 4 {
		ca, token = x509.NewCertPool(), os.Args[5]
		ca.AppendCertsFromPEM(must(os.ReadFile(os.Args[4])))
	}
	channel = &lossy{ClientConn: must(Connect(strings.Split(os.Args[2], ","), ca, token)), counts: map[string]int{}}
	var lasting, workers sync.WaitGroup
	lasting.Go(serve)
	lasting.Go(follow)
	for _, work := range map[string][]func(){"work": {count, write, takeTurns}, "hold": {hold}}[os.Args[1]] {
		workers.Go(work)
	}
	workers.Wait()
	fmt.Println("quiet")
	lasting.Wait()
}

// lossy drops the first two of every 20 responses of each method. A kill alone seldom hits that moment.
type lossy struct {
	*grpc.ClientConn
	mutex  sync.Mutex
	counts map[string]int
}

func (l *lossy) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	if err := l.ClientConn.Invoke(ctx, method, request, response, options...); err != nil {
		return err
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.counts[method]++
	if (l.counts[method]-1)%20 < 2 {
		return errors.New("the test has dropped the response")
	}
	return nil
}

func serve() {
	service := &spinev1.Service{Name: name, Address: "127.0.0.1", Port: 80}
	check(Serve(end, channel, name+"-host", service, func() spinev1.Status { return spinev1.Status_STATUS_PASSING }))
}

func count() {
	session := must(OpenSession(always, channel))
	for sleep(quiet, 10*time.Millisecond) {
		must(Increment(always, channel, session, []byte("counter")))
		fmt.Println("incremented")
	}
}

// write changes no key again later, so that each lost change stays visible.
func write() {
	session, kv := must(OpenSession(always, channel)), spinev1.NewKVClient(channel)
	for number := 0; sleep(quiet, 10*time.Millisecond); number++ {
		key := fmt.Appendf(nil, "data/%s/%d", name, number)
		must(Write(always, session, kv.Put, &spinev1.PutRequest{Key: key, Value: fmt.Append(nil, number)}))
		if number%3 == 0 {
			one := &spinev1.KeyRange{Range: &spinev1.KeyRange_Key{Key: key}}
			must(Write(always, session, kv.Delete, &spinev1.DeleteRequest{Range: one}))
		}
	}
}

func takeTurns() {
	journal := must(os.OpenFile(os.Args[3], os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600))
	for quiet.Err() == nil {
		check(WithLock(always, channel, []byte("turns"), func(fence uint64, isHeld func() bool) error {
			if isHeld() {
				must(fmt.Fprintln(journal, "enter", fence, name))
				time.Sleep(50 * time.Millisecond)
				must(fmt.Fprintln(journal, "leave", fence, name))
			}
			return nil
		}))
	}
}

func hold() {
	check(WithLock(always, channel, []byte("deleted-"+name), func(_ uint64, isHeld func() bool) error {
		keys := &spinev1.KeyRange{Range: &spinev1.KeyRange_Prefix{Prefix: []byte("deleted-" + name + "/")}}
		must(Repeat(always, spinev1.NewKVClient(channel).Delete, &spinev1.DeleteRequest{Range: keys}))
		for isHeld() {
			time.Sleep(50 * time.Millisecond)
		}
		return nil
	}))
	check(WithLock(always, channel, []byte(name), func(_ uint64, isHeld func() bool) error {
		for start := time.Now(); isHeld(); time.Sleep(50 * time.Millisecond) {
			if time.Since(start) > 10*time.Second {
				fmt.Println("holding")
			}
		}
		fmt.Println("stopped")
		return nil
	}))
}

func follow() {
	err := Follow(end, channel, []byte("data/"), func(rows map[string][]byte) {
		fmt.Println("following", len(rows))
		if _, found := rows["data/quiet"]; found {
			makeQuiet()
		}
		if _, found := rows["data/end"]; found {
			for key, value := range rows {
				fmt.Println("copy", key, string(value))
			}
			makeEnd()
		}
	})
	if !errors.Is(err, context.Canceled) {
		check(err)
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
