package quorate_test

// How a delivery ends if its handler uses goroutines, contexts, loops and panics.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func one(context.Context) (int, error) { return 1, nil }

func step(ctx context.Context, j *job, name string) error {
	return errOf(quorate.Step(ctx, j.Delivery, name, one))
}

func waitFor(ctx context.Context, j *job, name string) error {
	return errOf(quorate.WaitFor[any](ctx, j.Delivery, name, 0))
}

// start runs each call in a goroutine.
func start(calls ...func() error) <-chan error {
	results := make(chan error, len(calls))
	for _, call := range calls {
		go func() { results <- call() }()
	}
	return results
}

func cancelled() context.Context {
	ended, cancel := context.WithCancel(ctx)
	cancel()
	return ended
}

func entriesOf(q *quorate.Client, topic string, id int64) (names []string) {
	for _, row := range must(q.Do(ctx, "QSTEPS", topic, id)).([]any) {
		names = append(names, fmt.Sprintf("%s", row.(map[string]any)["name"]))
	}
	slices.Sort(names)
	return names
}

func reasonsOfTheDead(topic *quorate.Topic[int]) []string {
	return collect(topic.Jobs(ctx, quorate.JobDead), func(info quorate.JobInfo) string { return info.Reason })
}

func TestWaitsThatOverlapMakeADeadLetter(t *testing.T) {
	q, log := clientWithLog(t)
	const jobs = 40
	for name, race := range map[string]func(approval, deadline func() error) error{
		"first of": func(approval, deadline func() error) error { return <-start(approval, deadline) },
		"all of": func(approval, deadline func() error) error {
			results := start(approval, deadline)
			return errors.Join(<-results, <-results)
		},
		"beside the handler": func(approval, deadline func() error) error {
			results := start(deadline)
			return errors.Join(approval(), <-results)
		},
	} {
		topic, failuresBefore := quorate.NewTopic[int](q, name), log.count("a job has failed")
		publishMany(q, topic, jobs)
		stop := background(t, func(ctx context.Context) error {
			return topic.Work(ctx, func(ctx context.Context, j *job) error {
				return race(func() error { return waitFor(ctx, j, "approval") }, func() error { return j.Sleep(ctx, "deadline", time.Hour) })
			}, &quorate.WorkOptions{Concurrency: 4})
		})
		waits := map[int64]int{} // A job that the worker is about to wake must not be retried after its death.
		eventually(t, func() bool {
			// The handler's own wait is not held back. On a busy machine, the other goroutine can start
			// after its reply, which is no overlap. Such a job gets another try.
			if name == "beside the handler" {
				for _, id := range collect(topic.Jobs(ctx, quorate.JobDelayed), func(info quorate.JobInfo) int64 { return info.ID }) {
					if waits[id]++; waits[id]%50 == 0 {
						must(topic.Retry(ctx, id))
					}
				}
			}
			return len(reasonsOfTheDead(topic)) == jobs
		})
		is(t, stop(), nil)
		for _, reason := range reasonsOfTheDead(topic) {
			says(t, errors.New(reason), "WaitFor[T](ctx, job.Delivery, name, timeout)")
		}
		equal(t, log.count("a job has failed")-failuresBefore, jobs)
	}
}

func TestAJobDoesNotWaitIfItsMistakeCameAfterTheWaitWasSent(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	topic := quorate.NewTopic[int](direct, "jobs")
	id := must(topic.Publish(ctx, 1, nil))
	background(t, func(ctx context.Context) error {
		return quorate.NewTopic[int](q, "jobs").Work(ctx, func(ctx context.Context, j *job) error {
			if err := step(ctx, j, "first"); err != nil {
				return err
			}
			if j.Attempt == 1 {
				p.replies.Lock()
			}
			results := start(func() error {
				if j.Attempt == 1 {
					defer p.replies.Unlock()
					eventually(t, func() bool { return must(topic.Job(ctx, id)).WaitsFor == "signal" })
				}
				return j.Sleep(ctx, "deadline", time.Hour)
			})
			return errors.Join(waitFor(ctx, j, "approval"), <-results)
		}, nil)
	})
	eventually(t, func() bool { return must(topic.Job(ctx, id)).State == quorate.JobDead })
	says(t, errors.New(must(topic.Job(ctx, id)).Reason), "timeout")
}

func TestALoopThatIgnoresErrorsAffectsOnlyItsJob(t *testing.T) {
	q, log := clientWithLog(t)
	loops := map[string]func(context.Context, *job, string){
		"delayed 0": func(ctx context.Context, j *job, name string) { _ = j.Sleep(ctx, name, time.Hour) },
		"delayed 1": func(ctx context.Context, j *job, name string) {
			_, _ = quorate.Step(ctx, j.Delivery, name, func(context.Context) (int, error) { return 0, io.EOF })
		},
		"dead 1": func(ctx context.Context, j *job, _ string) { _ = step(ctx, j, "same") },
	}
	const jobs = 40 // More than may run on after their time limit.
	for want, body := range loops {
		topic := quorate.NewTopic[int](q, want)
		is(t, topic.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{time.Hour}}), nil)
		publishMany(q, topic, jobs)
		var ended atomic.Int64
		is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
			loop := func() error {
				defer ended.Add(1)
				for i := 0; ; i++ {
					body(ctx, j, fmt.Sprint(i))
				}
			}
			if j.Body%8 == 0 {
				go loop()
				<-ctx.Done()
				return nil
			}
			return loop()
		}, untilEmpty), nil)
		eventually(t, func() bool { return ended.Load() == jobs })
		state := quorate.JobState(strings.Fields(want)[0])
		states := collect(topic.Jobs(ctx, state), func(info quorate.JobInfo) string { return fmt.Sprint(info.State, " ", info.Failures) })
		equal(t, states, slices.Repeat([]string{want}, jobs))
	}
	eventually(t, func() bool { return log.count("a loop probably catches every error") == len(loops)*jobs })
	equal(t, log.count("a job has failed"), 2*jobs)
}

func TestTheTimeLimitDoesNotChangeADecidedEnd(t *testing.T) {
	q, log := clientWithLog(t)
	topic := quorate.NewTopic[int](q, "jobs")
	id := must(topic.Publish(ctx, 1, nil))
	is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
		_ = step(ctx, j, "")
		<-ctx.Done()
		return nil
	}, &quorate.WorkOptions{UntilEmpty: true, TimeLimit: time.Second}), nil)
	equal(t, stateOf(topic, id), "dead 1")
	equal(t, []int{log.count("a name must have"), log.count("time limit")}, []int{1, 0})
}

func TestEachEndOfAStepInTheLastAttemptLetsTheHandlerUndo(t *testing.T) {
	q := client(t)
	limited := func(ctx context.Context) context.Context {
		ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	for name, c := range map[string]struct {
		within func(context.Context) context.Context
		book   func(context.Context, *job) error
		reason string
	}{
		"deadline": {limited, func(ctx context.Context, _ *job) error { <-ctx.Done(); return ctx.Err() }, "deadline exceeded"},
		"cancelled": {func(context.Context) context.Context { return cancelled() }, func(context.Context, *job) error {
			return errors.New("the function has run")
		}, "context canceled"},
		"panic":     {context.WithoutCancel, func(context.Context, *job) error { panic("no room") }, "panic: no room"},
		"nil error": {context.WithoutCancel, func(context.Context, *job) error { return (*quorate.ServerError)(nil) }, "nil pointer"},
	} {
		task := quorate.NewTask[int, string](q, name)
		is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 2, Backoff: []time.Duration{time.Millisecond}}), nil)
		handle := must(task.Submit(ctx, 1, nil))
		background(t, func(ctx context.Context) error {
			return task.Work(ctx, func(ctx context.Context, j *job) (string, error) {
				if err := step(ctx, j, "flight"); err != nil {
					return "", err
				}
				_, err := quorate.Step(c.within(ctx), j.Delivery, "hotel", func(ctx context.Context) (int, error) { return 0, c.book(ctx, j) })
				if !errors.Is(err, quorate.ErrStepFailed) {
					return "", err
				}
				return fmt.Sprint("attempt ", j.Attempt, err), step(ctx, j, "cancel flight")
			}, nil)
		})
		result := errors.New(must(handle.Result(within(t, patience))))
		says(t, result, "attempt 2")
		says(t, result, c.reason)
	}
}

func TestTheReasonSaysWhyAnUndoHasNotRun(t *testing.T) {
	task := quorate.NewTask[int, any](client(t), "trips")
	is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	handle := must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(ctx context.Context, j *job) (any, error) {
		if err := step(ctx, j, "flight"); err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		_, _ = quorate.Step(ctx, j.Delivery, "hotel", func(ctx context.Context) (int, error) { <-ctx.Done(); return 0, ctx.Err() })
		return nil, step(ctx, j, "cancel flight")
	}, untilEmpty), nil)
	is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed,
		`"cancel flight" has failed: context deadline exceeded`, "Give an undo the handler's own context")
}

func TestARemovedJobLeavesTheLineOfItsLock(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	id := must(topic.Publish(ctx, 1, nil))
	must(q.Lock(ctx, "held", nil))
	errs := make(chan error, 1)
	background(t, func(ctx context.Context) error {
		return topic.Work(ctx, func(ctx context.Context, j *job) error {
			errs <- errOf(j.Lock(context.WithoutCancel(ctx), "held"))
			return nil
		}, nil)
	})
	eventually(t, func() bool { return field(q, "LOCKINFO", "held", "waiting") == 1 })
	must(topic.Remove(ctx, id))
	eventually(t, func() bool { return field(q, "LOCKINFO", "held", "waiting") == 0 })
	is(t, <-errs, quorate.ErrJobLost)
}

func TestTheErrorThatHasCancelledAStepEndsTheJob(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	for own, want := range map[error]string{nil: "delayed 1 context canceled", io.EOF: "delayed 1 EOF", quorate.Reject(io.EOF): "dead 1 EOF"} {
		is(t, topic.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{time.Hour}}), nil)
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			_, _ = quorate.Step(ctx, j.Delivery, "hotel", func(context.Context) (int, error) { cancel(); return 0, ctx.Err() })
			return own
		}, untilEmpty), nil)
		equal(t, stateOf(topic, id)+" "+must(topic.Job(ctx, id)).Reason, want)
	}
}

func TestAStepThatEndsAfterItsContextKeepsItsValue(t *testing.T) {
	task := quorate.NewTask[int, int](client(t), "jobs")
	handle := must(task.Submit(ctx, 1, nil))
	background(t, func(ctx context.Context) error {
		return task.Work(ctx, func(ctx context.Context, j *job) (int, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			return quorate.Step(ctx, j.Delivery, "pay", func(context.Context) (int, error) { cancel(); return 7, nil })
		}, nil)
	})
	equal(t, must(handle.Result(within(t, patience))), 7)
}

func TestACallWithAnEndedContextDoesNothing(t *testing.T) {
	q := client(t)
	task, children := quorate.NewTask[int, any](q, "jobs"), quorate.NewTask[int, any](q, "children")
	id := must(task.Publish(ctx, 1, nil))
	var errs []error
	is(t, task.Topic.Work(ctx, func(ctx context.Context, j *job) error {
		child := must(children.Spawn(ctx, j.Delivery, "first", 1, nil))
		errs = []error{
			errOf(children.Spawn(cancelled(), j.Delivery, "second", 1, nil)), errOf(children.Spawn(cancelled(), j.Delivery, "never", 1, nil)),
			j.Sleep(cancelled(), "nap", time.Hour), waitFor(cancelled(), j, "go"), j.Join(cancelled(), child),
			errOf(child.Result(cancelled())), errOf(j.Lock(cancelled(), "l")), j.SetProgress(cancelled(), 1),
		}
		return j.Join(ctx, must(children.Spawn(ctx, j.Delivery, "second", 1, nil)))
	}, untilEmpty), nil)
	equal(t, errs, slices.Repeat([]error{context.Canceled}, 8))
	equal(t, entriesOf(q, "jobs", id), []string{"first", "second"})
}

func TestACancelledCallReturnsAlthoughTheNodeIsSilent(t *testing.T) {
	for name, c := range map[string]struct {
		call    func(context.Context, *quorate.Client, *job) error
		entries []string
	}{
		"spawn": {func(ctx context.Context, q *quorate.Client, j *job) error {
			return errOf(quorate.NewTask[int, any](q, "children").Spawn(ctx, j.Delivery, "late", 1, nil))
		}, []string{"first", "last", "late"}},
		// The step has committed, so the handler must not go on as if it had failed.
		"step":  {func(ctx context.Context, _ *quorate.Client, j *job) error { return step(ctx, j, "late") }, []string{"first", "last", "late"}},
		"sleep": {func(ctx context.Context, _ *quorate.Client, j *job) error { return j.Sleep(ctx, "late", time.Hour) }, []string{"first", "late"}},
	} {
		t.Run(name, func(t *testing.T) {
			q, direct, p := withProxy(t, nil)
			topic := quorate.NewTopic[int](q, "jobs")
			is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
			id := must(topic.Publish(ctx, 1, nil))
			var first error
			is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
				if err := step(ctx, j, "first"); err != nil {
					return err
				}
				limited, cancel := context.WithCancel(ctx)
				defer cancel()
				if j.Attempt == 1 {
					p.replies.Lock()
					go func() {
						defer cancel()
						eventually(t, func() bool { return len(entriesOf(direct, "jobs", id)) == 2 })
					}()
				}
				err := c.call(limited, q, j)
				if j.Attempt == 1 {
					first = err
					p.replies.Unlock()
				}
				if errors.Is(err, quorate.ErrStepFailed) {
					return step(ctx, j, "undo")
				}
				return j.Sleep(ctx, "last", time.Hour)
			}, untilEmpty), nil)
			says(t, first, "context canceled")
			equal(t, entriesOf(direct, "jobs", id), c.entries)
			equal(t, stateOf(topic, id), "delayed 0")
		})
	}
}

func TestACallWithoutRoomOrBehindALockReturnsAtItsDeadline(t *testing.T) {
	q := client(t)
	topic, full := quorate.NewTopic[int](q, "jobs"), quorate.NewTopic[int](q, "full")
	is(t, full.Configure(ctx, quorate.TopicSettings{MaxLength: 1}), nil)
	must(full.Publish(ctx, 1, nil))
	must(topic.Publish(ctx, 1, nil))
	held, errs := must(q.Lock(ctx, "held", nil)), make(chan error, 64)
	background(t, func(ctx context.Context) error {
		return topic.Work(ctx, func(ctx context.Context, j *job) error {
			_, err := quorate.Step(within(t, 2*time.Second), j.Delivery, "send", func(context.Context) (any, error) {
				first := start(func() error { return errOf(j.Lock(ctx, "held")) })
				eventually(t, func() bool { return field(q, "LOCKINFO", "held", "waiting") == 1 })
				errs <- errOf(j.Lock(within(t, time.Millisecond), "other"))
				return nil, errors.Join(held.Unlock(ctx), <-first, full.PublishTx(ctx, j.Tx(), 2, nil))
			})
			errs <- err
			<-ctx.Done()
			return err
		}, &quorate.WorkOptions{Lease: time.Hour, Grace: -1})
	})
	is(t, <-errs, context.DeadlineExceeded)
	is(t, <-errs, context.DeadlineExceeded)
}

func TestResultsMayBeReadAtOnceAndADeadChildCanStillBeRetried(t *testing.T) {
	q := client(t)
	parents, children := quorate.NewTask[int, int64](q, "parents"), quorate.NewTask[int, int](q, "children")
	handle := must(parents.Submit(ctx, 20, nil))
	var isRepaired atomic.Bool
	round := func() {
		is(t, children.Work(ctx, func(_ context.Context, j *job) (int, error) {
			if j.Body < 2 && !isRepaired.Load() {
				return 0, quorate.Reject(io.EOF)
			}
			return j.Body, nil
		}, untilEmpty), nil)
		is(t, parents.Work(ctx, func(ctx context.Context, j *job) (int64, error) {
			all, spawned := make([]*quorate.Child[int], j.Body), make([]quorate.Spawned, j.Body)
			atOnce(j.Body, func(i int) {
				all[i] = must(children.Spawn(ctx, j.Delivery, fmt.Sprint(i), i, nil))
				spawned[i] = all[i]
			})
			if err := j.Join(ctx, spawned...); err != nil {
				return 0, err
			}
			var sum atomic.Int64
			errs := make([]error, j.Body)
			atOnce(j.Body, func(i int) {
				value, err := all[i].Result(ctx)
				sum.Add(int64(value))
				errs[i] = err
			})
			if err := errors.Join(errs...); err != nil {
				return 0, err
			}
			return quorate.Step(ctx, j.Delivery, "sum", func(ctx context.Context) (int64, error) {
				again, err := all[5].Result(ctx)
				return sum.Load() + int64(again), err
			})
		}, untilEmpty), nil)
	}
	round()
	round()
	is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed, "EOF")
	isRepaired.Store(true)
	must(children.Retry(ctx, collect(children.Jobs(ctx, quorate.JobDead), func(info quorate.JobInfo) int64 { return info.ID })...))
	must(handle.Retry(ctx))
	round()
	equal(t, must(handle.Result(ctx)), 195)
}

func TestEachMistakeHasAReasonThatNamesIt(t *testing.T) {
	q := client(t)
	children := quorate.NewTask[int, any](q, "children")
	during := func(j *job, other func() error) error {
		begun, ended := make(chan bool), make(chan bool)
		defer close(ended)
		go quorate.Step(ctx, j.Delivery, "slow", func(context.Context) (bool, error) { close(begun); return <-ended, nil })
		<-begun
		return other()
	}
	for reason, handler := range map[string]func(*job) error{
		"use Task.Spawn and job.Join": func(j *job) error { return during(j, func() error { return step(ctx, j, "other") }) },
		"while a step still runs": func(j *job) error {
			begun := make(chan bool)
			go quorate.Step(ctx, j.Delivery, "slow", func(context.Context) (bool, error) {
				close(begun)
				ended := make(chan bool)
				j.OnOutcome(func(error) { close(ended) })
				return <-ended, nil
			})
			<-begun
			return nil
		},
		"use job.Join(ctx, children...)": func(j *job) error {
			a, b := must(children.Spawn(ctx, j.Delivery, "a", 1, nil)), must(children.Spawn(ctx, j.Delivery, "b", 1, nil))
			return <-start(func() error { return errOf(a.Result(ctx)) }, func() error { return errOf(b.Result(ctx)) })
		},
		"check the error of Spawn": func(j *job) error { return j.Join(ctx, (*quorate.Child[int])(nil)) },
		"Goexit": func(j *job) error {
			return errOf(quorate.Step(ctx, j.Delivery, "a", func(context.Context) (int, error) { runtime.Goexit(); return 0, nil }))
		},
		"is suspended": func(*job) error { return quorate.ErrSuspended },
	} {
		topic := quorate.NewTopic[int](q, reason)
		is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, func(_ context.Context, j *job) error { return handler(j) }, untilEmpty), nil)
		equal(t, stateOf(topic, id), "dead 1")
		says(t, errors.New(must(topic.Job(ctx, id)).Reason), reason)
	}
}

func TestTheSuspensionOfAnotherJobIsAFailure(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	first, second := must(topic.Publish(ctx, 1, nil)), must(topic.Publish(ctx, 2, nil))
	var kept error
	is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
		if kept == nil {
			kept = waitFor(ctx, j, "go")
		}
		return kept
	}, untilEmpty), nil)
	equal(t, []string{stateOf(topic, first), stateOf(topic, second)}, []string{"delayed 0", "dead 1"})
}

func TestAWriteAfterTheHandlerHasReturnedIsLogged(t *testing.T) {
	q, log := clientWithLog(t)
	topic := quorate.NewTopic[int](q, "jobs")
	must(topic.Publish(ctx, 1, nil))
	var kept *job
	is(t, topic.Work(ctx, func(_ context.Context, j *job) error { kept = j; return nil }, untilEmpty), nil)
	kept.Tx().Increment("n", 1)
	is(t, step(ctx, kept, "late"), quorate.ErrInvalid, "has ended")
	equal(t, log.count("came after the handler had returned"), 1)
}

func TestAnIteratorEndsWithItsContextWithinAPage(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	publishMany(q, topic, 5)
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	var errs []error
	for _, err := range topic.Jobs(limited, "") {
		errs = append(errs, err)
		cancel()
	}
	equal(t, errs, []error{nil, context.Canceled})
}
