package quorate_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

// With this TTL, a lock that is left behind outlasts the patience of a test.
var lasting = &quorate.LockOptions{TTL: time.Hour}

func isFree(q *quorate.Client, name string) func() bool {
	return func() bool { return field(q, "LOCKINFO", name, "holding") == 0 }
}

func TestALockOutlivesTheContextOfItsCall(t *testing.T) {
	q := client(t)
	call, cancel := context.WithCancel(ctx)
	lock := must(q.Lock(call, "l", lasting))
	cancel()
	is(t, errOf(q.TryLock(ctx, "l", nil)), quorate.ErrLocked)
	is(t, errOf(q.TryLock(ctx, "l", &quorate.LockOptions{Owner: lock.Owner()})), quorate.ErrLocked)
	is(t, q.Set(lock.Context(), "k", nil, &quorate.SetOptions{Fence: lock}), nil)
	is(t, lock.Unlock(call), nil)
	is(t, lock.Unlock(ctx), nil)
	equal(t, context.Cause(lock.Context()), context.Canceled)
	eventually(t, isFree(q, "l"))
}

func TestALostLockEndsItsContextAndIsFenced(t *testing.T) {
	q := client(t)
	lock := must(q.Lock(ctx, "l", lasting))
	must(q.Do(ctx, "LOCKFORCE", "l"))
	eventually(t, func() bool { return errors.Is(context.Cause(lock.Context()), quorate.ErrLockLost) })
	is(t, errOf(q.Get(lock.Context(), "k")), quorate.ErrLockLost)
	is(t, q.Set(ctx, "k", nil, &quorate.SetOptions{Fence: lock}), quorate.ErrFenced)
	var tx quorate.Tx
	tx.Fence(lock)
	is(t, errOf(q.Commit(ctx, &tx)), quorate.ErrFenced)
	is(t, lock.Unlock(ctx), quorate.ErrLockLost)
}

func TestALockIsLostAfterALongSuspensionOfTheMachine(t *testing.T) {
	q := client(t)
	asked, released := must(q.Lock(ctx, "a", lasting)), must(q.Lock(ctx, "b", lasting))
	asked.Suspend(time.Minute)
	is(t, context.Cause(asked.Context()), nil)
	asked.Suspend(time.Hour)
	is(t, context.Cause(asked.Context()), quorate.ErrLockLost)
	released.Suspend(time.Hour)
	is(t, released.Unlock(ctx), quorate.ErrLockLost)
	eventually(t, isFree(q, "b"))
}

func TestSlotsAndDeadlocks(t *testing.T) {
	q := client(t)
	for _, want := range []error{nil, nil, quorate.ErrLocked} {
		is(t, errOf(q.TryLock(ctx, "slots", &quorate.LockOptions{Slots: 2})), want)
	}
	a, b := must(q.Lock(ctx, "a", nil)), must(q.Lock(ctx, "b", nil))
	stop := background(t, func(ctx context.Context) error {
		return errOf(q.Lock(ctx, "b", &quorate.LockOptions{Owner: a.Owner()}))
	})
	eventually(t, func() bool { return field(q, "LOCKINFO", "b", "waiting") == 1 })
	is(t, errOf(q.Lock(ctx, "a", &quorate.LockOptions{Owner: b.Owner()})), quorate.ErrDeadlock)
	equal(t, stop(), context.Canceled)
	eventually(t, func() bool { return field(q, "LOCKINFO", "b", "waiting") == 0 })
}

func TestCallsWithOneOwnerTakeTurns(t *testing.T) {
	q := client(t)
	for _, slots := range []int{0, 2} {
		tokens := make([]int64, 6)
		atOnce(len(tokens), func(at int) {
			lock := must(q.Lock(ctx, "index", &quorate.LockOptions{Owner: "a", Slots: slots}))
			tokens[at] = must(lock.Token(), lock.Unlock(ctx))
		})
		slices.Sort(tokens)
		equal(t, len(slices.Compact(tokens)), 6)
	}
}

func TestACancelledCallGivesBackALateGrant(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	for _, losesTheReply := range []bool{false, true} {
		is(t, must(q.Lock(ctx, "other", nil)).Unlock(ctx), nil)
		p.replies.Lock()
		stop := background(t, func(ctx context.Context) error { return errOf(q.Lock(ctx, "l", lasting)) })
		eventually(t, func() bool { return !isFree(direct, "l")() })
		is(t, stop(), context.Canceled)
		if losesTheReply {
			p.disconnect()
		}
		p.replies.Unlock()
		eventually(t, isFree(direct, "l"))
	}
}

func TestCancellationsAtAnyMomentLeaveNoLock(t *testing.T) {
	q := client(t)
	atOnce(16, func(int) {
		for i := range 50 {
			if lock, err := q.Lock(within(t, time.Duration(i)*200*time.Microsecond), "l", lasting); err == nil {
				lock.Unlock(within(t, time.Duration(i)*10*time.Microsecond))
			}
		}
	})
	must(q.Lock(within(t, patience), "l", nil))
}

func TestMoreWaitersThanAConnectionTakes(t *testing.T) {
	q := client(t)
	first := must(q.Lock(ctx, "l", nil))
	stop := background(t, func(context.Context) error {
		atOnce(600, func(int) { must(q.Lock(ctx, "l", &quorate.LockOptions{Shared: true})) })
		return nil
	})
	eventually(t, func() bool { return field(q, "LOCKINFO", "l", "waiting") == 600 })
	is(t, first.Unlock(ctx), nil)
	stop()
	equal(t, field(q, "LOCKINFO", "l", "holding"), 600)
}

func TestElectionsAndMembers(t *testing.T) {
	q := client(t)
	leader, members := pull(t, q.FollowLeader(ctx, "e")), pull(t, q.FollowMembers(ctx, "s"))
	equal(t, leader(), nil)
	is(t, errOf(q.Leader(ctx, "e")), quorate.ErrNotFound)
	first := must(q.Campaign(ctx, "e", "the first", nil))
	equal(t, leader(), &quorate.Member{Address: "the first", Token: first.Token()})
	background(t, func(ctx context.Context) error { return errOf(q.Campaign(ctx, "e", "second", nil)) })
	eventually(t, func() bool { return field(q, "LOCKINFO", "e", "waiting") == 1 })
	is(t, first.Unlock(ctx), nil)
	equal(t, leader().Address, "second")

	equal(t, members(), nil)
	a := must(q.Join(ctx, "s", "a", nil))
	must(q.Join(ctx, "s", "b", nil))
	equal(t, members()[1].Address, "b")
	is(t, a.Leave(ctx), nil)
	equal(t, members()[0].Address, "b")
}

func TestAMemberThatRestartsAtItsAddressIsListedOnce(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	for _, address := range []string{"a:1", "", "b:1", "a:1", "", "a:1"} {
		must(q.Join(ctx, name, address, nil))
	}
	members := must(q.Members(ctx, name))
	var addresses []string
	for _, member := range members {
		addresses = append(addresses, member.Address)
	}
	equal(t, addresses, []string{"", "b:1", "", "a:1"})
	equal(t, pull(t, q.FollowMembers(ctx, name))(), members)
}

func TestAFencedWriteAfterTheLossOfAJobsLockIsNoFailure(t *testing.T) {
	q := client(t)
	for _, place := range []string{"handler", "step"} {
		task := quorate.NewTask[int, any](q, place)
		is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
		handle := must(task.Submit(ctx, 0, nil))
		is(t, task.Work(ctx, func(running context.Context, job *quorate.Job[int]) (any, error) {
			write := func(context.Context) (any, error) {
				is(t, task.Pause(ctx), nil)
				lock := must(job.Lock(ctx, place))
				must(q.Do(ctx, "UNLOCK", place, "OWNER", lock.Owner()))
				err := q.Set(ctx, "stock", nil, &quorate.SetOptions{Fence: lock})
				is(t, err, quorate.ErrFenced)
				return nil, errors.Join(errors.New("cannot reserve"), err)
			}
			if place == "step" {
				return quorate.Step(running, job.Delivery, "write", write)
			}
			return write(running)
		}, untilEmpty), nil)
		info := must(handle.Info(ctx))
		equal(t, []any{info.Failures, info.State == quorate.JobDead}, []any{0, false})
	}
}
