package quorate_test

// Durable steps, beyond the table that tests/libraries/scenarios runs against all libraries.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestACancellationCanTakeTheChildrenAlong(t *testing.T) {
	q := client(t)
	tree := quorate.NewTask[int, any](q, "tree")
	handle := must(tree.Submit(ctx, 2, &quorate.PublishOptions{Tenant: "acme"}))
	is(t, tree.Work(ctx, func(ctx context.Context, job *quorate.Job[int]) (any, error) {
		equal(t, job.Tenant, "acme")
		children := make([]quorate.Spawned, min(2*job.Body, 2))
		atOnce(len(children), func(at int) {
			children[at] = must(tree.Spawn(ctx, job.Delivery, fmt.Sprint(at), job.Body-1, nil))
		})
		if err := job.Join(ctx, children...); err != nil {
			return nil, err
		}
		return quorate.WaitFor[any](ctx, job.Delivery, "never", 0)
	}, untilEmpty), nil)
	equal(t, field(q, "QINFO", "tree", "messages"), 7)
	equal(t, must(handle.Cancel(ctx, &quorate.RemoveOptions{Children: true})), true)
	equal(t, len(collect(tree.Jobs(ctx, ""), func(job quorate.JobInfo) int64 { return job.ID })), 0)
	is(t, errOf(handle.Signal(ctx, "never", nil)), quorate.ErrNotFound)
}

func TestATestEndsAWaitAsATimeout(t *testing.T) {
	task := quorate.NewTask[any, string](client(t), "expenses")
	handler := func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		answer, err := quorate.WaitFor[string](ctx, job.Delivery, "approval", 24*time.Hour)
		if !errors.Is(err, quorate.ErrWaitTimeout) {
			return answer, err
		}
		return quorate.Step(ctx, job.Delivery, "remind", func(context.Context) (string, error) { return "late", nil })
	}
	submit := func() *quorate.Handle[string] { return must(task.Submit(ctx, nil, nil)) }
	early, waiting, signalled := submit(), submit(), submit()
	equal(t, must(early.TimeOut(ctx, "approval")), true)
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	equal(t, []bool{must(waiting.TimeOut(ctx, "approval")), must(waiting.Signal(ctx, "approval", "yes"))}, []bool{true, false})
	equal(t, must(signalled.Signal(ctx, "approval", "timeout:")), true)
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	results := []string{must(early.Result(ctx)), must(waiting.Result(ctx)), must(signalled.Result(ctx))}
	equal(t, results, []string{"late", "late", "timeout:"})
}

func TestHooksSeeEachStepOnceAndNoFailureInAWait(t *testing.T) {
	t.Parallel()
	var seen []any
	note := func(what any, err error) error {
		seen = append(seen, what, err)
		return err
	}
	q := connect(t, quoratetest.Start(t), &quorate.Options{Hooks: []quorate.Hook{{
		Handle: func(ctx context.Context, _ *quorate.Delivery, next func(context.Context) error) error {
			return note("job", next(ctx))
		},
		Step: func(ctx context.Context, _ *quorate.Delivery, name string, next func(context.Context) error) error {
			return note(name, next(ctx))
		},
	}}})
	task := quorate.NewTask[any, []byte](q, "jobs")
	handler := func(ctx context.Context, job *quorate.Job[any]) ([]byte, error) {
		must(quorate.Step(ctx, job.Delivery, "pay", func(context.Context) (int, error) { return 1, nil }))
		if err := job.Sleep(ctx, "nap", time.Hour); err != nil {
			return nil, fmt.Errorf("wrapped: %w", err)
		}
		return quorate.WaitFor[[]byte](ctx, job.Delivery, "go", time.Hour)
	}
	handle := must(task.Submit(ctx, nil, nil))
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	var tx quorate.Tx
	tx.Signal("jobs", handle.ID(), "go", []byte{255})
	must(q.Commit(ctx, &tx))
	equal(t, []bool{must(handle.Signal(ctx, "go", nil)), must(handle.Signal(ctx, "nap", nil))}, []bool{false, true})
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	equal(t, must(handle.Result(ctx)), []byte{255})
	equal(t, seen, []any{"pay", nil, "job", nil, "job", nil})
}

func TestAPanicInAStepFailsTheJobAlsoIfItIsRecovered(t *testing.T) {
	topic := quorate.NewTopic[any](client(t), "jobs")
	id := must(topic.Publish(ctx, nil, nil))
	is(t, topic.Work(ctx, func(ctx context.Context, job *quorate.Job[any]) error {
		defer func() { _ = recover() }()
		return errOf(quorate.Step(ctx, job.Delivery, "pay", func(context.Context) (int, error) { panic(errors.New("no")) }))
	}, untilEmpty), nil)
	equal(t, must(topic.Job(ctx, id)).Reason, "a step has panicked")
}

func TestATimeThatHasPassedMeansNow(t *testing.T) {
	task := quorate.NewTask[any, bool](client(t), "jobs")
	handle := must(task.Submit(ctx, nil, nil))
	background(t, func(ctx context.Context) error {
		return task.Work(ctx, func(ctx context.Context, job *quorate.Job[any]) (bool, error) {
			if err := job.Sleep(ctx, "until", -time.Hour); err != nil {
				return false, err
			}
			for _, timeout := range []time.Duration{-time.Hour, -time.Nanosecond, time.Nanosecond} {
				_, err := quorate.WaitFor[any](ctx, job.Delivery, timeout.String(), timeout)
				if !errors.Is(err, quorate.ErrWaitTimeout) {
					return false, err
				}
			}
			return true, nil
		}, nil)
	})
	equal(t, must(handle.Result(within(t, patience))), true)
}

func TestARepeatedDeathSaysThatTheFailureIsStored(t *testing.T) {
	task := quorate.NewTask[string, int](client(t), "jobs")
	handler := func(ctx context.Context, job *quorate.Job[string]) (int, error) {
		defer func() { must(quorate.Step(ctx, job.Delivery, "audit", one)) }()
		if job.Body == "wait" {
			return quorate.WaitFor[int](ctx, job.Delivery, "truck", time.Hour)
		}
		return quorate.Step(ctx, job.Delivery, "ship", func(context.Context) (int, error) {
			return 0, quorate.Reject(errors.New("no truck"))
		})
	}
	for body, text := range map[string]string{"step": `"ship" has failed: no truck`, "wait": `"truck"`} {
		handle := must(task.Submit(ctx, body, nil))
		must(handle.TimeOut(ctx, "truck"))
		is(t, task.Work(ctx, handler, untilEmpty), nil)
		equal(t, strings.Contains(must(task.Job(ctx, handle.ID())).Reason, "is stored"), false)
		must(task.Retry(ctx, handle.ID()))
		is(t, task.Work(ctx, handler, untilEmpty), nil)
		is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed, text+" (this failure is stored", "publish a new job")
	}
}
