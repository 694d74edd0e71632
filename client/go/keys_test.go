package quorate_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func pull[T any](t *testing.T, states iter.Seq2[T, error]) func() T {
	next, stop := iter.Pull2(states)
	t.Cleanup(stop)
	return func() T {
		state, err, _ := next()
		return must(state, err)
	}
}

func firstError[T any](states iter.Seq2[T, error]) error {
	for _, err := range states {
		return err
	}
	return nil
}

func TestCallerMayChangeALargeValueAfterItsCall(t *testing.T) {
	q := client(t)
	value, tx := make([]byte, 1<<20), new(quorate.Tx)
	tx.Set("first", value, nil)
	// These calls give up at all stages of sending.
	for round := range 100 {
		_ = q.Set(within(t, time.Duration(round)*20*time.Microsecond), "last", value, nil)
		copy(value, bytes.Repeat([]byte{byte(round + 1)}, len(value)))
		if stored, err := q.Get(ctx, "last"); err == nil {
			equal(t, bytes.Count(stored, stored[:1]), len(value))
			equal(t, int(stored[0]) <= round, true)
		}
	}
	must(q.Commit(ctx, tx))
	equal(t, bytes.Count(must(q.Get(ctx, "first")), []byte{0}), len(value))
}

func TestKeys(t *testing.T) {
	q := client(t)
	is(t, errOf(q.Get(ctx, "k")), quorate.ErrNotFound)
	is(t, errOf(q.TTL(ctx, "k")), quorate.ErrNotFound)
	is(t, q.Set(ctx, "k", nil, &quorate.SetOptions{IfExists: true}), quorate.ErrConflict)
	missing := must(q.GetVersioned(ctx, "k"))
	is(t, q.Set(ctx, "k", nil, &quorate.SetOptions{IfVersion: &missing.Version}), nil)
	is(t, q.Set(ctx, "k", nil, &quorate.SetOptions{IfVersion: &missing.Version}), quorate.ErrConflict)
	equal(t, must(q.GetMany(ctx, "k", "missing")), [][]byte{{}, nil})
	equal(t, must(q.TTL(ctx, "k")), 0)
	equal(t, must(q.Expire(ctx, "k", time.Hour)), true)
	is(t, q.Set(ctx, "k", make([]byte, 8<<20), &quorate.SetOptions{KeepTTL: true}), nil)
	equal(t, must(q.TTL(ctx, "k")).Round(time.Hour), time.Hour)
	equal(t, len(must(q.Get(ctx, "k"))), 8<<20)
	is(t, q.Set(ctx, "k", make([]byte, 8<<20+1), nil), quorate.ErrTooLarge)
	is(t, q.Set(ctx, "k", make([]byte, 13<<20), nil), quorate.ErrTooLarge)
	is(t, errOf(q.Do(ctx, "EXPIRE", "k", time.Second)), quorate.ErrInvalid, "time.Duration")
	equal(t, []any{must(q.Do(ctx, "TYPE", "k")), must(q.Do(ctx, "TYPE", "missing"))}, []any{"string", "none"})
	is(t, errOf(q.Do(ctx, "multi")), quorate.ErrInvalid, "Commit")
	equal(t, errors.As(errOf(q.Do(ctx, "NONSENSE")), new(*quorate.ServerError)), true)
}

func TestAMissingArgumentIsNotTakenForAnother(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	is(t, firstError(q.Scan(ctx, "")), quorate.ErrInvalid, `"*"`)
	task := quorate.DefineTask[int, int](name, forADay).On(q)
	id := must(task.Submit(ctx, 1, nil)).ID()
	says(t, task.PauseTenant(ctx, ""), "empty")
	says(t, task.ConfigureTenant(ctx, "", quorate.TenantSettings{MaxLength: 5}), "empty")
	says(t, errOf(q.Lock(ctx, "", nil)), "empty")
	is(t, task.Work(ctx, func(context.Context, *job) (int, error) { return 7, nil }, untilEmpty), nil)
	equal(t, must(task.Handle(id).Result(ctx)), 7)
	equal(t, errOf(task.Handle(0).Result(within(t, patience))) == nil, false)
}

func TestDoWritesFloatsWithoutAnExponent(t *testing.T) {
	equal(t, string(must(q.Do(ctx, "ECHO", float32(1e6))).([]byte)), "1000000")
}

func TestKeysInSeveralShards(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t, "--shards=4"), nil)
	values := map[string][]byte{}
	for i := range 1500 {
		values[fmt.Sprint("k", i)] = []byte("v")
	}
	is(t, q.SetMany(ctx, values), nil)
	keys := slices.Sorted(maps.Keys(maps.Collect(q.Scan(ctx, "k*"))))
	equal(t, keys, slices.Sorted(maps.Keys(values)))
	equal(t, must(q.Delete(ctx, append(keys, "missing")...)), 1500)
	for _, name := range keys[:8] {
		equal(t, must(q.Do(ctx, "REDRIVE", name+".dlq")), any(int64(0)))
	}
}

func TestTransactions(t *testing.T) {
	q := client(t)
	var tx, wrong, large quorate.Tx
	tx.Watch("k", 0)
	tx.Set("k", []byte("text"), nil)
	tx.Increment("n", 2)
	equal(t, must(q.Commit(ctx, &tx)), []any{"OK", int64(2)})
	is(t, errOf(q.Commit(ctx, &tx)), quorate.ErrConflict)
	wrong.Delete("k")
	wrong.Do("SET", "k", nil)
	is(t, errOf(q.Commit(ctx, &wrong)), quorate.ErrInvalid)
	equal(t, must(q.Exists(ctx, "k")), true)
	large.Set("k", make([]byte, 8<<20+1), nil)
	is(t, errOf(q.Commit(ctx, &large)), quorate.ErrTooLarge)
}

func TestOneCallerComputesAndAFailedOnePassesItsTurn(t *testing.T) {
	q := client(t)
	var runs, served atomic.Int64
	atOnce(20, func(int) {
		value, _ := q.GetOrCompute(within(t, 9*time.Second), "k", time.Hour, func(context.Context) ([]byte, error) {
			if runs.Add(1) == 1 {
				return nil, io.EOF
			}
			return []byte("v"), nil
		})
		served.Add(int64(len(value)))
	})
	equal(t, []int64{runs.Load(), served.Load()}, []int64{2, 19})
}

func TestARunningComputationCannotUndoAnInvalidation(t *testing.T) {
	url := quoratetest.Start(t, "--shards=4") + "/1"
	q, other := connect(t, url, nil), connect(t, url, nil)
	fresh := func(context.Context) ([]byte, error) { return []byte("new"), nil }
	for _, key := range []string{"a", "b.dlq", "{tag}c", "\xff"} {
		outdated := func(context.Context) ([]byte, error) { return []byte("old"), other.Invalidate(ctx, key) }
		// The second computation begins while the marker of the first invalidation exists.
		for _, client := range []*quorate.Client{q, other} {
			equal(t, string(must(client.GetOrCompute(within(t, 9*time.Second), key, 0, outdated))), "old")
			is(t, errOf(q.Get(ctx, key)), quorate.ErrNotFound)
		}
		must(q.GetOrCompute(ctx, key, time.Hour, fresh))
		equal(t, string(must(other.Get(ctx, key))), "new")
		is(t, q.Invalidate(ctx, key), nil)
		is(t, errOf(other.Get(ctx, key)), quorate.ErrNotFound)
	}
	for _, marker := range []string{"a{a}:invalidated", "{tag}c:invalidated"} {
		equal(t, must(q.TTL(ctx, marker)) > 23*time.Hour, true)
	}
}

func TestAKeyWithoutAMarkerIsComputedButNotInvalidated(t *testing.T) {
	q := connect(t, quoratetest.Start(t, "--shards=4")+"/1", nil)
	fresh := func(context.Context) ([]byte, error) { return []byte("new"), nil }
	for _, withoutMarker := range []string{"a{}", strings.Repeat("long", 3000)} {
		must(q.GetOrCompute(ctx, withoutMarker, 0, fresh))
		equal(t, q.Invalidate(ctx, withoutMarker) != nil, true)
		equal(t, string(must(q.Get(ctx, withoutMarker))), "new")
	}
}

func TestAKeyThatBecomesAHashDuringItsComputationStaysOne(t *testing.T) {
	q := client(t)
	value, err := q.GetOrCompute(ctx, "k", 0, func(context.Context) ([]byte, error) {
		return []byte("v"), errOf(q.Do(ctx, "HSET", "k", "a", "1"))
	})
	equal(t, string(must(value, err)), "v")
	equal(t, string(must(q.GetField(ctx, "k", "a"))), "1")
	equal(t, errOf(q.GetOrCompute(ctx, "k", 0, computing("v"))).(*quorate.ServerError).Code, "WRONGTYPE")
}

func TestFollow(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	next := pull(t, q.Follow(ctx, "k"))
	equal(t, next().Version, 0)
	p.disconnect()
	is(t, direct.Set(ctx, "k", []byte("v"), nil), nil)
	equal(t, next(), must(q.GetVersioned(ctx, "k")))
	var last error
	for _, last = range q.Follow(within(t, 50*time.Millisecond), "k") {
	}
	is(t, last, context.DeadlineExceeded)
}

func TestHashes(t *testing.T) {
	q := client(t)
	next := pull(t, q.FollowHash(ctx, "h"))
	equal(t, next().Value, map[string][]byte{})
	fields := map[string][]byte{"": {}, "\xff": {0}, "n": []byte("1")}
	equal(t, must(q.SetFields(ctx, "h", fields)), 3)
	equal(t, next().Value, fields)
	equal(t, must(q.IncrementField(ctx, "h", "n", 2)), 3)
	equal(t, must(q.GetField(ctx, "h", "")), []byte{})
	equal(t, must(q.DeleteFields(ctx, "h", "", "missing")), 1)
	is(t, errOf(q.GetField(ctx, "h", "")), quorate.ErrNotFound)
	var tx quorate.Tx
	tx.Watch("h", must(q.GetHashVersioned(ctx, "h")).Version)
	tx.SetFields("h", fields)
	tx.DeleteFields("h", "", "\xff")
	tx.IncrementField("h", "n", 5)
	must(q.Commit(ctx, &tx))
	is(t, errOf(q.Commit(ctx, &tx)), quorate.ErrConflict)
	equal(t, must(q.GetHash(ctx, "h")), map[string][]byte{"n": []byte("6")})
}

func TestDatabasesSeparateKeysButNotJobs(t *testing.T) {
	three, zero, p := withProxy(t, &quorate.Options{Database: 3})
	caller := quorate.NewTask[int, int](connect(t, p.url+"/5", nil), "jobs")
	p.disconnect()
	equal(t, must(three.Do(ctx, "SELECT", 3)), "OK")
	is(t, errOf(three.Do(ctx, "SELECT", 0)), quorate.ErrInvalid, "URL")
	stop := background(t, func(ctx context.Context) error {
		return quorate.NewTask[int, int](three, "jobs").Work(ctx, func(ctx context.Context, j *job) (int, error) {
			j.Tx().Increment("n", 1)
			return 7, j.SetProgress(ctx, 50)
		}, &quorate.WorkOptions{Schedules: []quorate.Schedule{{Name: "s", Cron: "@yearly"}}})
	})
	handle := must(caller.Submit(ctx, 1, nil))
	equal(t, must(handle.Result(ctx)), 7)
	equal(t, must(handle.State(ctx)), quorate.JobDone)
	is(t, handle.Progress(ctx, new(int)), nil)
	eventually(t, func() bool { return len(must(caller.Schedules(ctx))) == 1 })
	is(t, stop(), nil)
	equal(t, maps.Collect(three.Scan(ctx, "*")), map[string]error{"n": nil})
	equal(t, must(zero.Do(ctx, "DBSIZE")), any(int64(3)))
	equal(t, must(caller.RemoveSchedule(ctx, "s")), true)
}

func TestAComputedValueWithoutRoomIsReturned(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t, "--store-max-memory=1m"), nil)
	for _, size := range []int{2 << 20, 4} {
		compute := func(context.Context) ([]byte, error) { return make([]byte, size), nil }
		equal(t, len(must(q.GetOrCompute(ctx, "report", 0, compute))), size)
	}
	equal(t, len(must(q.Get(ctx, "report"))), 4)
}
