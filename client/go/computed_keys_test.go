package quorate_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

// beforeTakeover is shorter than the time after which the next caller computes anyway.
const beforeTakeover = 9 * time.Second

func computing(value string) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) { return []byte(value), nil }
}

func TestAComputationStoresNothingAfterAChangeOfItsKey(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t, "--shards=4")
	q, other := connect(t, url, nil), connect(t, url, nil)
	for _, key := range []string{"price", "a{}", "\xff", strings.Repeat("long", 3000)} {
		for _, change := range [][]any{{"DEL", key}, {"UNLINK", key}, {"FLUSHDB"}} {
			value := must(q.GetOrCompute(within(t, beforeTakeover), key, time.Hour, func(context.Context) ([]byte, error) {
				return []byte("old"), errOf(other.Do(ctx, change[0].(string), change[1:]...))
			}))
			equal(t, string(value), "old")
			is(t, errOf(q.Get(ctx, key)), quorate.ErrNotFound)
		}
		must(q.GetOrCompute(within(t, beforeTakeover), key, time.Hour, computing("new")))
		equal(t, string(must(other.Get(ctx, key))), "new")
		equal(t, must(other.TTL(ctx, key)).Round(time.Hour), time.Hour)
	}
}

func TestAllWaitersLearnOfTwoFailedComputations(t *testing.T) {
	t.Parallel()
	p := startProxy(t, quoratetest.Start(t))
	q := connect(t, p.url, nil)
	const callers = 30
	var runs, own, told atomic.Int64
	atOnce(callers, func(int) {
		_, err := q.GetOrCompute(within(t, beforeTakeover), "k", 0, func(context.Context) ([]byte, error) {
			runs.Add(1)
			eventually(t, func() bool { return p.requests.count("TICKET") >= callers })
			return nil, io.EOF
		})
		if refusal, ok := errors.AsType[*quorate.ServerError](err); ok && refusal.Cause == quorate.CauseFillFailed {
			told.Add(1)
		} else if err == io.EOF {
			own.Add(1)
		}
	})
	equal(t, []int64{runs.Load(), own.Load(), told.Load()}, []int64{2, 2, callers - 2})
	equal(t, string(must(q.GetOrCompute(within(t, beforeTakeover), "k", 0, computing("v")))), "v")
}

func TestACallerThatRetriesAtOnceComputesEachTime(t *testing.T) {
	q, _ := onSharedNode(t)
	key := newTopic(t)
	for range 50 {
		_, err := q.GetOrCompute(within(t, beforeTakeover), key, 0, func(context.Context) ([]byte, error) { return nil, io.EOF })
		is(t, err, io.EOF)
	}
}

func TestAPanicIsAFailedComputationButACancellationIsNone(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	for _, result := range []error{nil, context.Canceled} {
		call, cancel := context.WithCancel(within(t, beforeTakeover))
		is(t, errOf(q.GetOrCompute(call, "k", 0, func(context.Context) ([]byte, error) { cancel(); return nil, result })), context.Canceled)
	}
	func() {
		defer func() { equal(t, recover(), "no database") }()
		q.GetOrCompute(within(t, beforeTakeover), "k", 0, func(context.Context) ([]byte, error) { panic("no database") })
	}()
	equal(t, string(must(direct.GetOrCompute(within(t, beforeTakeover), "k", 0, computing("v")))), "v")
	equal(t, p.requests.count("FAILED"), 1)
}

func TestACancelledCallPassesALateTurnOn(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	for key, call := range map[string]func(context.Context) error{
		"computed": func(ctx context.Context) error { return errOf(q.GetOrCompute(ctx, "computed", 0, computing("late"))) },
		"by hand":  func(ctx context.Context) error { return errOf(q.Do(ctx, "GETV", "by hand", "FILL", 60_000)) },
	} {
		p.replies.Lock()
		stop := background(t, call)
		eventually(t, func() bool { return p.requests.count(key) > 0 })
		is(t, stop(), context.Canceled)
		p.replies.Unlock()
		equal(t, string(must(direct.GetOrCompute(within(t, beforeTakeover), key, 0, computing("v")))), "v")
	}
}

func TestWrongArgumentsAreRefusedBeforeTheComputation(t *testing.T) {
	q, _ := onSharedNode(t)
	is(t, errOf(q.GetOrCompute(ctx, newTopic(t), 0, nil)), quorate.ErrInvalid, "nil")
	is(t, errOf(q.GetOrCompute(ctx, newTopic(t), -time.Second, func(context.Context) ([]byte, error) { panic("called") })), quorate.ErrInvalid)
}
