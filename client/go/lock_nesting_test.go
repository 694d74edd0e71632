package quorate_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

// waitInLine returns when a request for the lock waits. The channel gets its end.
func waitInLine(t *testing.T, q *quorate.Client, name string, take func() (*quorate.Lock, error)) <-chan error {
	before, ended := field(q, "LOCKINFO", name, "waiting"), make(chan error, 1)
	go func() {
		lock, err := take()
		if err == nil {
			err = lock.Unlock(ctx)
		}
		ended <- err
	}()
	eventually(t, func() bool { return len(ended) > 0 || field(q, "LOCKINFO", name, "waiting") > before })
	if len(ended) > 0 {
		t.Errorf("the request for %s has not waited", name)
	}
	return ended
}

func limited(t *testing.T, parent context.Context) context.Context {
	child, cancel := context.WithTimeout(parent, patience)
	t.Cleanup(cancel)
	return child
}

func TestLocksThatAreNestedInOppositeOrdersReportADeadlock(t *testing.T) {
	q, _ := onSharedNode(t)
	for _, depth := range []int{0, 3, 20} {
		name := newTopic(t)
		inner := ctx
		for i := range depth {
			inner = must(q.Lock(inner, fmt.Sprint(name, "outer", i), nil)).Context()
		}
		a, b := must(q.Lock(inner, name+"a", nil)), must(q.Lock(ctx, name+"b", nil))
		between := must(q.Lock(a.Context(), name+"between", nil))
		equal(t, between.Owner() == a.Owner(), false)
		first := waitInLine(t, q, name+"b", func() (*quorate.Lock, error) { return q.Lock(between.Context(), name+"b", nil) })
		is(t, errOf(q.Lock(limited(t, b.Context()), name+"a", nil)), quorate.ErrDeadlock)
		is(t, b.Unlock(ctx), nil)
		is(t, <-first, nil)
	}
}

func TestAWaitForTheOwnLockIsADeadlock(t *testing.T) {
	q, _ := onSharedNode(t)
	name, shared := newTopic(t), &quorate.LockOptions{Shared: true}
	lock := must(q.Lock(ctx, name, nil))
	for _, options := range []*quorate.LockOptions{nil, shared, {Owner: lock.Owner()}} {
		is(t, errOf(q.Lock(limited(t, lock.Context()), name, options)), quorate.ErrDeadlock, "not reentrant")
	}
	is(t, errOf(q.TryLock(lock.Context(), name, nil)), quorate.ErrLocked)
	is(t, lock.Unlock(ctx), nil)

	reader := must(q.Lock(ctx, name, shared))
	is(t, must(q.Lock(reader.Context(), name, shared)).Unlock(ctx), nil)
	writer := waitInLine(t, q, name, func() (*quorate.Lock, error) { return q.Lock(ctx, name, nil) })
	is(t, errOf(q.Lock(limited(t, reader.Context()), name, shared)), quorate.ErrDeadlock)
	is(t, reader.Unlock(ctx), nil)
	is(t, <-writer, nil)
}

func TestGoroutinesUnderOneLockStillExcludeEachOther(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	outer := must(q.Lock(ctx, name, nil))
	var holders atomic.Int64
	atOnce(16, func(int) {
		inner := must(q.Lock(outer.Context(), name+"inner", nil))
		if holders.Add(1) > 1 {
			t.Error("the lock has two holders")
		}
		must(q.Increment(ctx, name, 1))
		holders.Add(-1)
		must(0, inner.Unlock(ctx))
	})
	equal(t, string(must(q.Get(ctx, name))), "16")
}

func TestWorkThatItsHolderDoesNotWaitForGetsNoDeadlock(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	lock := must(q.Lock(ctx, name, nil))
	detached := waitInLine(t, q, name, func() (*quorate.Lock, error) { return q.Lock(context.WithoutCancel(lock.Context()), name, nil) })
	next := must(q.Lock(lock.Context(), name+"next", nil))
	is(t, lock.Unlock(ctx), nil)
	is(t, <-detached, nil)
	is(t, must(q.Lock(next.Context(), name, nil)).Unlock(ctx), nil) // Hand over hand.

	elsewhere := connect(t, quoratetest.Start(t), nil)
	is(t, errOf(elsewhere.Lock(next.Context(), name+"next", nil)), nil)
}

func TestTheLocksOfAJobAreOuterLocks(t *testing.T) {
	q, _ := onSharedNode(t)
	for _, place := range []string{"handler", "step"} {
		name := newTopic(t)
		topic, other := quorate.NewTopic[int](q, name), must(q.Lock(ctx, name+"b", nil))
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, func(running context.Context, j *job) error {
			nest := func(running context.Context) (any, error) {
				must(0, topic.Pause(ctx))
				must(j.Lock(running, name+"a"))
				waitInLine(t, q, name+"a", func() (*quorate.Lock, error) { return q.Lock(other.Context(), name+"a", nil) })
				return nil, errOf(q.Lock(limited(t, running), name+"b", nil))
			}
			if place == "step" {
				return errOf(quorate.Step(running, j.Delivery, "nest", nest))
			}
			return errOf(nest(running))
		}, untilEmpty), nil)
		equal(t, must(topic.Job(ctx, id)).Failures, 0)
	}
}

func TestAJobThatWaitsForItsOwnLockFails(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	topic := quorate.NewTopic[int](q, name)
	is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	inJob(t, q, name, func(ctx context.Context, j *job) error {
		must(j.Lock(ctx, name))
		return errOf(q.Lock(ctx, name, nil))
	})
	equal(t, strings.Contains(fmt.Sprint(reasonsOfTheDead(topic)), "not reentrant"), true)
}

func TestAGoroutineBesideAStepWaitsForTheLockOfTheStep(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	beside := make(<-chan error)
	var err error
	inJob(t, q, name, func(ofHandler context.Context, j *job) error {
		must(quorate.Step(ofHandler, j.Delivery, "s", func(ctx context.Context) (any, error) {
			must(j.Lock(ctx, name))
			beside = waitInLine(t, q, name, func() (*quorate.Lock, error) { return q.Lock(ofHandler, name, nil) })
			return nil, nil
		}))
		err = <-beside
		return nil
	})
	is(t, err, nil)
}

func TestADeadlockOfAJobsFirstLockIsNoFailure(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	topic, other := quorate.NewTopic[int](q, name), must(q.Lock(ctx, name+"b", nil))
	id := must(topic.Publish(ctx, 1, nil))
	var err error
	is(t, topic.Work(ctx, func(running context.Context, j *job) error {
		must(0, topic.Pause(ctx))
		outer := must(q.Lock(running, name+"a", nil))
		defer outer.Unlock(ctx)
		waitInLine(t, q, name+"a", func() (*quorate.Lock, error) { return q.Lock(other.Context(), name+"a", nil) })
		err = errOf(j.Lock(limited(t, outer.Context()), name+"b"))
		return err
	}, untilEmpty), nil)
	is(t, err, quorate.ErrDeadlock)
	equal(t, must(topic.Job(ctx, id)).Failures, 0)
}
