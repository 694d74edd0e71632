package quorate_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type job = quorate.Job[int]

var untilEmpty = &quorate.WorkOptions{UntilEmpty: true}

func pass(context.Context, *job) error { return nil }

func stateOf(topic *quorate.Topic[int], id int64) string {
	info := must(topic.Job(ctx, id))
	return fmt.Sprint(info.State, " ", info.Failures)
}

func publishMany(q *quorate.Client, topic *quorate.Topic[int], count int) {
	var tx quorate.Tx
	for i := range count {
		topic.PublishTx(ctx, &tx, i, nil)
	}
	must(q.Commit(ctx, &tx))
}

func TestEachFailureReachesTheCallerWithItsReason(t *testing.T) {
	q := client(t)
	handlers := map[string]func() (any, error){
		"EOF":           func() (any, error) { return nil, io.EOF },
		"panic: boom\n": func() (any, error) { panic("boom") },
		"jobs_test.go":  func() (any, error) { panic(nil) },
		"nil pointer":   func() (any, error) { return nil, (*quorate.ServerError)(nil) },
		"Goexit":        func() (any, error) { runtime.Goexit(); return nil, nil },
		"errorString":   func() (any, error) { return nil, errors.New("") },
		"cannot encode": func() (any, error) { return math.NaN(), nil },
		"too large":     func() (any, error) { return strings.Repeat("x", 9<<20), nil },
	}
	task := quorate.NewTask[string, any](q, "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	handles := map[string]*quorate.Handle[any]{"not JSON": must(quorate.NewTask[int, any](q, "jobs").Submit(ctx, 1, nil))}
	for reason := range handlers {
		handles[reason] = must(task.Submit(ctx, reason, nil))
	}
	is(t, task.Work(ctx, func(_ context.Context, j *quorate.Job[string]) (any, error) {
		j.Tx().Increment("n", 1)
		return handlers[j.Body]()
	}, untilEmpty), nil)
	for reason, handle := range handles {
		is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed, reason)
	}
	equal(t, must(q.Exists(ctx, "n")), false)
	for info, err := range task.Jobs(ctx, quorate.JobDead) {
		equal(t, must(task.Retry(ctx, must(info, err).ID)), 1)
	}
	is(t, task.Work(ctx, func(_ context.Context, j *quorate.Job[string]) (any, error) {
		j.Tx().Do("SELECT", 2)
		return j.Body, nil
	}, untilEmpty), nil)
	equal(t, must(handles["EOF"].Result(ctx)), "EOF")
	is(t, errOf(task.Handle(1).Result(ctx)), quorate.ErrNotFound)
	equal(t, must(task.Handle(1).State(ctx)), quorate.JobGone)
}

func TestVerdicts(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	is(t, topic.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{time.Hour}, MaxFailures: 3}), nil)
	for verdict, want := range map[error]string{
		io.EOF:                          "delayed 1",
		quorate.Postpone(math.MaxInt64): "delayed 0",
		quorate.RetryAfter(0, io.EOF):   "dead 3",
		fmt.Errorf("wrapped: %w", quorate.Reject(nil)): "dead 1",
	} {
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, func(context.Context, *job) error { return verdict }, untilEmpty), nil)
		equal(t, stateOf(topic, id), want)
	}
}

func TestOptionsOfJobsAndTopics(t *testing.T) {
	q := client(t)
	topic, lowest := quorate.NewTopic[int](q, "jobs"), 0
	must(q.Do(ctx, "GROUPADD", "jobs", "g"))
	is(t, topic.Configure(ctx, quorate.TopicSettings{MaxLength: 3, DeadLetters: "d", Dedup: time.Hour, KeyLimit: 2, Rate: -1, MaxLeased: -1}), nil)
	options := &quorate.PublishOptions{ID: "i", Unique: "u", Key: "k", Priority: &lowest, TTL: time.Hour}
	equal(t, must(topic.Publish(ctx, 1, options)), must(topic.Publish(ctx, 1, options)))
	must(topic.Publish(ctx, 2, nil))
	must(topic.Publish(ctx, 3, &quorate.PublishOptions{At: time.Now().Add(time.Hour)}))
	is(t, errOf(topic.Publish(ctx, 4, nil)), quorate.ErrFull)
	var seen string
	note := func(_ context.Context, j *job) error { seen += fmt.Sprint(j.Body, j.Key); return nil }
	is(t, topic.Pause(ctx), nil)
	is(t, topic.Work(ctx, note, untilEmpty), nil)
	is(t, topic.Resume(ctx), nil)
	is(t, topic.Work(ctx, note, &quorate.WorkOptions{Group: "g", UntilEmpty: true}), nil)
	equal(t, seen, "21k")
	says(t, topic.Work(ctx, note, &quorate.WorkOptions{Group: "none"}), "NOGROUP")
	is(t, topic.Work(ctx, note, &quorate.WorkOptions{Lease: 30}), quorate.ErrInvalid)
	is(t, errOf(quorate.NewTask[int, int](q, "a{}").Submit(ctx, 1, nil)), quorate.ErrInvalid, "needs a tag")
}

func TestALostJobIsToldAndCannotCommit(t *testing.T) {
	for _, fault := range []string{"removed", "connection", "lock is lost", "time limit", "stopped"} {
		t.Run(fault, func(t *testing.T) {
			q, direct, p := withProxy(t, nil)
			topic, cause := quorate.NewTopic[int](q, "jobs"), make(chan error)
			id := must(topic.Publish(ctx, 1, nil))
			options := &quorate.WorkOptions{Grace: -1, TimeLimit: map[string]time.Duration{"time limit": time.Millisecond}[fault]}
			running, stop := context.WithCancel(ctx)
			defer stop()
			wait := background(t, func(context.Context) error {
				return topic.Work(running, func(jobCtx context.Context, j *job) error {
					topic.Pause(ctx)
					j.Tx().Increment("n", 1)
					switch fault {
					case "removed":
						must(topic.Remove(ctx, j.ID))
						j.SetProgress(ctx, 1)
					case "connection":
						p.disconnect()
					case "lock is lost":
						must(j.Lock(ctx, "l"))
						must(direct.Do(ctx, "LOCKFORCE", "l"))
					case "stopped":
						stop()
					}
					<-jobCtx.Done()
					cause <- context.Cause(jobCtx)
					return nil
				}, options)
			})
			is(t, <-cause, quorate.ErrJobLost, fault)
			eventually(t, func() bool { return field(direct, "QINFO", "jobs", "unacknowledged") == 0 })
			stop()
			is(t, wait(), nil)
			equal(t, must(q.Exists(ctx, "n")), false)
			if fault == "stopped" || fault == "lock is lost" {
				equal(t, stateOf(topic, id), "ready 0")
			}
		})
	}
}

func TestADetachedJobOutlastsItsConnectionAndHasItsGrace(t *testing.T) {
	q, _, p := withProxy(t, nil)
	task := quorate.NewTask[int, int](q, "jobs")
	handle := must(task.Submit(ctx, 1, nil))
	running, stop := context.WithCancel(ctx)
	is(t, task.Work(running, func(ctx context.Context, j *job) (int, error) {
		stop()
		p.disconnect()
		return j.Attempt, j.SetProgress(ctx, "half")
	}, &quorate.WorkOptions{Detached: true}), nil)
	equal(t, must(handle.Result(within(t, patience))), 1)
}

func TestACancelledFetchGivesItsMessagesBack(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	topic := quorate.NewTopic[int](direct, "jobs")
	stop := background(t, func(ctx context.Context) error { return errOf(q.Do(ctx, "fetch", "jobs", "block", 600_000)) })
	eventually(t, func() bool { return field(direct, "QINFO", "jobs", "waiting") == 1 })
	p.replies.Lock()
	id := must(topic.Publish(ctx, 1, nil))
	is(t, stop(), context.Canceled)
	p.replies.Unlock()
	eventually(t, func() bool { return stateOf(topic, id) == "ready 0" })
}

func TestJobsDoNotWaitBehindASlowOne(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	publishMany(q, topic, 300)
	stop := background(t, func(ctx context.Context) error {
		return topic.Work(ctx, func(_ context.Context, j *job) error {
			if j.Body == 100 {
				<-ctx.Done()
			}
			return nil
		}, nil)
	})
	eventually(t, func() bool {
		return field(q, "QINFO", "jobs", "messages") == 200 && field(q, "QINFO", "jobs", "ready") == 199
	})
	is(t, stop(), nil)
	for info, err := range topic.Jobs(ctx, "") {
		equal(t, must(info, err).Failures, 0)
	}
}

func TestNoPrefetchUnderALimit(t *testing.T) {
	q := client(t)
	for name, limit := range map[string]quorate.TopicSettings{"rate": {Rate: 10_000}, "leased": {MaxLeased: 50}} {
		topic := quorate.NewTopic[int](q, name)
		is(t, topic.Configure(ctx, limit), nil)
		publishMany(q, topic, 50)
		is(t, topic.Work(ctx, func(_ context.Context, j *job) error {
			if ready := field(q, "QINFO", name, "ready"); ready != int64(49-j.Body) {
				t.Errorf("%d jobs are ready during job %d of %s", ready, j.Body, name)
			}
			return nil
		}, untilEmpty), nil)
	}
}

func TestACrowdOfCallersGetsItsResults(t *testing.T) {
	task := quorate.NewTask[int, int](client(t), "jobs")
	var submitted, sum atomic.Int64
	wait := background(t, func(context.Context) error {
		atOnce(1200, func(i int) {
			handle := must(task.Submit(ctx, i, nil))
			submitted.Add(1)
			sum.Add(int64(must(handle.Result(ctx)) - i))
		})
		return nil
	})
	eventually(t, func() bool { return submitted.Load() == 1200 })
	successor := func(_ context.Context, j *job) (int, error) { return j.Body + 1, nil }
	is(t, task.Work(ctx, successor, &quorate.WorkOptions{Concurrency: 64, UntilEmpty: true}), nil)
	wait()
	equal(t, sum.Load(), 1200)
}

func TestADeadlockOfJobsIsNoFailure(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	publishMany(q, topic, 2)
	holds := []chan bool{make(chan bool), make(chan bool)}
	background(t, func(ctx context.Context) error {
		return topic.Work(ctx, func(ctx context.Context, j *job) error {
			if must(j.Lock(ctx, fmt.Sprint(j.Body))); j.Attempt == 1 {
				close(holds[j.Body])
			}
			<-holds[1-j.Body]
			j.Tx().Increment("attempts", int64(j.Attempt))
			return errOf(j.Lock(ctx, fmt.Sprint(1-j.Body)))
		}, &quorate.WorkOptions{Concurrency: 2})
	})
	eventually(t, func() bool { return field(q, "QINFO", "jobs", "messages") == 0 })
	equal(t, string(must(q.Get(ctx, "attempts"))), "3")
}

func TestHooksPassAValueFromJobToJob(t *testing.T) {
	type tenant struct{}
	hook := quorate.Hook{
		Publish: func(ctx context.Context, _ string, headers map[string]string, next func(context.Context) error) error {
			headers["tenant"] = ctx.Value(tenant{}).(string)
			return next(ctx)
		},
		Handle: func(ctx context.Context, j *quorate.Delivery, next func(context.Context) error) error {
			return next(context.WithValue(ctx, tenant{}, j.Headers["tenant"]))
		},
	}
	q, _, _ := withProxy(t, &quorate.Options{Hooks: []quorate.Hook{{}, hook}})
	first, second := quorate.NewTopic[int](q, "first"), quorate.NewTopic[int](q, "second")
	for i := range 2 {
		must(first.Publish(context.WithValue(ctx, tenant{}, "shop"), i, nil))
	}
	is(t, first.Work(ctx, func(ctx context.Context, j *job) error {
		return second.PublishTx(ctx, j.Tx(), j.Body, nil)
	}, untilEmpty), nil)
	equal(t, pull(t, second.Jobs(ctx, ""))().Headers["tenant"], "shop")
}

func TestSchedules(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs[*]")
	work := func(ctx context.Context, s quorate.Schedule) error {
		return topic.Work(ctx, pass, &quorate.WorkOptions{Schedules: []quorate.Schedule{s}})
	}
	for _, wrong := range []quorate.Schedule{
		{Every: time.Hour}, {Name: "s"}, {Name: "s", Every: 5}, {Name: "s", Every: time.Hour, Cron: "@daily"},
		{Name: "s", Cron: "@daily", TimeZone: "BST"}, {Name: "s", Every: time.Hour, Body: "no int"},
	} {
		is(t, work(ctx, wrong), quorate.ErrInvalid)
	}
	// A clock that was ahead has left this time.
	ahead := fmt.Appendf(nil, `{"rule": {"every": 20}, "next": %d}`, time.Now().Add(24*time.Hour).UnixMilli())
	is(t, q.Set(ctx, "jobs[*]{jobs[*]}:schedule:s", ahead, nil), nil)
	is(t, topic.Pause(ctx), nil)
	background(t, func(ctx context.Context) error {
		return work(ctx, quorate.Schedule{Name: "s", Every: 20 * time.Millisecond, Body: 7, NoOverlap: true})
	})
	times := map[time.Time]bool{}
	eventually(t, func() bool { times[must(topic.Schedules(ctx))[0].Next] = true; return len(times) > 5 })
	equal(t, field(q, "QINFO", "jobs[*]", "messages"), 1)
	equal(t, string(pull(t, topic.Jobs(ctx, ""))().Body), "7")
	background(t, func(ctx context.Context) error { return work(ctx, quorate.Schedule{Name: "s", Cron: "@yearly"}) })
	eventually(t, func() bool { return must(topic.Schedules(ctx))[0].Cron == "0 0 1 1 *" })
}

func TestTheLockOfAJobOutlastsADeferredUnlock(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	publishMany(q, topic, 8)
	is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
		lock := must(j.Lock(ctx, "journal"))
		defer lock.Unlock(ctx)
		j.Tx().Set("journal", append(must(q.GetVersioned(ctx, "journal")).Value, 'x'), nil)
		return nil
	}, &quorate.WorkOptions{Concurrency: 4, UntilEmpty: true}), nil)
	equal(t, string(must(q.GetVersioned(ctx, "journal")).Value), "xxxxxxxx")
	equal(t, field(q, "LOCKINFO", "journal", "holding"), 0)
}

func TestOnlyTheWorkerCommitsTheTransactionOfAJob(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	publishMany(q, topic, 1)
	var refusal error
	is(t, topic.Work(ctx, func(ctx context.Context, j *job) error {
		j.Tx().Increment("n", 1)
		_, refusal = q.Commit(ctx, j.Tx())
		return nil
	}, untilEmpty), nil)
	equal(t, string(must(q.Get(ctx, "n"))), "1")
	is(t, refusal, quorate.ErrInvalid, "return nil")
}

func TestANilTransactionOrFenceIsRefused(t *testing.T) {
	q := client(t)
	is(t, errOf(q.Commit(ctx, nil)), quorate.ErrInvalid)
	is(t, quorate.NewTopic[int](q, "jobs").PublishTx(ctx, nil, 1, nil), quorate.ErrInvalid)
	var tx quorate.Tx
	tx.Fence(nil)
	tx.Increment("n", 1)
	is(t, errOf(q.Commit(ctx, &tx)), quorate.ErrInvalid, "Fence")
	equal(t, must(q.Exists(ctx, "n")), false)
}

func TestLargeIntegersStayExactInAnAny(t *testing.T) {
	type owner struct{ User any }
	type order struct {
		owner
		Owners map[string]*owner
		Values []any
		Typed  int64
	}
	const id = json.Number("1234567890123456789")
	sent := order{owner{id}, map[string]*owner{"a": {id}, "b": nil}, []any{
		map[string]any{"id": id, "none": nil}, json.Number("-9007199254740993"), json.Number("1152921504606846976"),
		7.0, float64(1 << 53), 1e18, 1e300, 0.12345678901234568, id.String(),
	}, math.MaxInt64}
	task := quorate.NewTask[order, order](client(t), "jobs")
	handle := must(task.Submit(ctx, sent, nil))
	is(t, task.Work(ctx, func(ctx context.Context, j *quorate.Job[order]) (order, error) {
		return j.Body, j.SetProgress(ctx, j.Body.User)
	}, untilEmpty), nil)
	equal(t, must(handle.Result(ctx)), sent)
	var progress any
	is(t, handle.Progress(ctx, &progress), nil)
	equal[any](t, progress, id)
}
