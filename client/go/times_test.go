package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const unitAdvice = "write its unit"

var bareNumbers = []time.Duration{5, 30, 300, 1500, 3600, 30_000, 60_000, 86_400, 604_800, 2_592_000, 1_800_000, 3_600_000, 86_400_000, 604_800_000}

type timedCall = func(time.Duration) error

// callsForRemainders can get a time that is about to end.
func callsForRemainders(q *quorate.Client, name string) map[string]timedCall {
	topic := quorate.NewTopic[int](q, name)
	commit := func(add func(*quorate.Tx)) error {
		var tx quorate.Tx
		add(&tx)
		return errOf(q.Commit(ctx, &tx))
	}
	publish := func(o quorate.PublishOptions) error { return errOf(topic.Publish(ctx, 1, &o)) }
	return map[string]timedCall{
		"Set":    func(d time.Duration) error { return q.Set(ctx, name, nil, &quorate.SetOptions{TTL: d}) },
		"Expire": func(d time.Duration) error { return errOf(q.Expire(ctx, name, d)) },
		"Tx.Set": func(d time.Duration) error {
			return commit(func(tx *quorate.Tx) { tx.Set(name, nil, &quorate.SetOptions{TTL: d}) })
		},
		"Tx.Expire":    func(d time.Duration) error { return commit(func(tx *quorate.Tx) { tx.Expire(name, d) }) },
		"GetOrCompute": func(d time.Duration) error { return errOf(q.GetOrCompute(ctx, name, d, computing("v"))) },
		"Delay":        func(d time.Duration) error { return publish(quorate.PublishOptions{Delay: d}) },
		"TTL":          func(d time.Duration) error { return publish(quorate.PublishOptions{TTL: d}) },
		"ResultTTL":    func(d time.Duration) error { return publish(quorate.PublishOptions{ResultTTL: d}) },
		"RetryFor":     func(d time.Duration) error { return errOf(quorate.New("", &quorate.Options{RetryFor: d})) },
		"Backoff": func(d time.Duration) error {
			return topic.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{time.Second, d}})
		},
		"Grace": func(d time.Duration) error {
			return quorate.NewTopic[int](q, name+"idle").Work(ctx, pass, &quorate.WorkOptions{Grace: d, UntilEmpty: true})
		},
	}
}

func callsForSettings(q *quorate.Client, name string) map[string]timedCall {
	topic := quorate.NewTopic[int](q, name)
	configure := func(s quorate.TopicSettings) error { return topic.Configure(ctx, s) }
	run := func(o quorate.HandlerOptions, schedules ...quorate.Schedule) error {
		app := quorate.NewAppWith(&o)
		quorate.AddTopicHandler(app, name, func(context.Context, *job) (any, error) { return nil, nil }, nil)
		for _, schedule := range schedules {
			quorate.AddTopicSchedule(app, name, schedule)
		}
		return app.RunUntilEmpty(ctx, q, nil)
	}
	return map[string]timedCall{
		"Lock":       func(d time.Duration) error { return errOf(q.Lock(ctx, name, &quorate.LockOptions{TTL: d})) },
		"Campaign":   func(d time.Duration) error { return errOf(q.Campaign(ctx, name, "a", &quorate.MemberOptions{TTL: d})) },
		"Join":       func(d time.Duration) error { return errOf(q.Join(ctx, name, "a", &quorate.MemberOptions{TTL: d})) },
		"RateLimit":  func(d time.Duration) error { return errOf(q.RateLimit(ctx, name, 1, d, nil)) },
		"Dedup":      func(d time.Duration) error { return configure(quorate.TopicSettings{Dedup: d}) },
		"RatePer":    func(d time.Duration) error { return configure(quorate.TopicSettings{Rate: 1, RatePer: d}) },
		"HistoryFor": func(d time.Duration) error { return configure(quorate.TopicSettings{History: 1, HistoryFor: d}) },
		"DeadTTL":    func(d time.Duration) error { return configure(quorate.TopicSettings{DeadTTL: d}) },
		"Lease":      func(d time.Duration) error { return run(quorate.HandlerOptions{Lease: d}) },
		"TimeLimit":  func(d time.Duration) error { return run(quorate.HandlerOptions{TimeLimit: d}) },
		"LockWait":   func(d time.Duration) error { return run(quorate.HandlerOptions{LockWait: d}) },
		"Every": func(d time.Duration) error {
			return run(quorate.HandlerOptions{}, quorate.Schedule{Name: "s", Every: d})
		},
		"RatePer of a tenant": func(d time.Duration) error {
			return topic.ConfigureTenant(ctx, "a", quorate.TenantSettings{Rate: 1, RatePer: d})
		},
		"Keep": func(d time.Duration) error {
			return errOf(quorate.DefineTask[int, int](name, quorate.TaskOptions{Keep: d}).On(q).Submit(ctx, 1, nil))
		},
	}
}

func TestADurationWithoutAUnitIsRefused(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	is(t, q.Set(ctx, name, []byte("kept"), nil), nil)
	for _, calls := range []map[string]timedCall{callsForRemainders(q, name), callsForSettings(q, name)} {
		for what, call := range calls {
			for _, number := range bareNumbers {
				is(t, fmt.Errorf("%s: %w", what, call(number)), quorate.ErrInvalid, fmt.Sprintf("%d*time.Second", number))
			}
		}
	}
	for what, call := range callsForSettings(q, name) {
		is(t, fmt.Errorf("%s: %w", what, call(3599)), quorate.ErrInvalid, unitAdvice)
		is(t, fmt.Errorf("%s: %w", what, call(-time.Second)), quorate.ErrInvalid)
	}
	equal(t, string(must(q.Get(ctx, name))), "kept")
	equal(t, must(q.TTL(ctx, name)), 0)
	equal(t, field(q, "QINFO", name, "messages"), 0)
}

func TestAComputedDurationIsAccepted(t *testing.T) {
	q, _ := onSharedNode(t)
	for what, call := range callsForRemainders(q, newTopic(t)) {
		for _, d := range []time.Duration{
			1, 731, 3617, 86_411, 437_000, 999_999, 3_600_001, 500 * time.Microsecond, 3 * time.Millisecond / 2,
			18 * time.Millisecond, time.Second / 3, time.Second / 400, time.Until(time.Now().Add(time.Hour)),
		} {
			if err := call(d); err != nil {
				t.Errorf("%s refuses %v: %v", what, d, err)
			}
		}
	}
}

func TestAWaitWithoutAUnitFailsItsJob(t *testing.T) {
	q, _ := onSharedNode(t)
	for what, call := range map[string]func(context.Context, *job) error{
		"Postpone":   func(context.Context, *job) error { return quorate.Postpone(30) },
		"RetryAfter": func(context.Context, *job) error { return quorate.RetryAfter(30, errors.New("busy")) },
		// The other handlers ignore the error.
		"Sleep": func(ctx context.Context, j *job) error { _ = j.Sleep(ctx, "a", 3600); return nil },
		"WaitFor": func(ctx context.Context, j *job) error {
			_, _ = quorate.WaitFor[int](ctx, j.Delivery, "a", 86_400_000)
			return nil
		},
		"Receive": func(ctx context.Context, j *job) error {
			_, _, _ = quorate.Receive[int](ctx, j.Delivery, "a", 60)
			return nil
		},
	} {
		topic := quorate.NewTopic[int](q, newTopic(t))
		is(t, topic.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{time.Hour}}), nil)
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, call, untilEmpty), nil)
		equal(t, what+" "+stateOf(topic, id), what+" delayed 1")
		says(t, errors.New(must(topic.Job(ctx, id)).Reason), unitAdvice)
	}
}

func TestATimeFromTheWrongUnitIsRefusedButAPastOneMeansNow(t *testing.T) {
	q, _ := onSharedNode(t)
	topic, tomorrow := quorate.NewTopic[int](q, newTopic(t)), time.Now().Add(day)
	for _, at := range []time.Time{time.UnixMilli(tomorrow.Unix()), time.Unix(0, tomorrow.Unix()), time.Unix(0, tomorrow.UnixMilli())} {
		is(t, errOf(topic.Publish(ctx, 1, &quorate.PublishOptions{At: at})), quorate.ErrInvalid, "1970", "seconds")
		is(t, firstError(topic.History(ctx, quorate.HistoryFilter{Until: at})), quorate.ErrInvalid, "Until")
	}
	for _, at := range []time.Time{time.Unix(0, 0), time.Unix(-5, 0), time.Now().AddDate(-20, 0, 0)} {
		// The job is delayed until the next tick of its shard's clock.
		id := must(topic.Publish(ctx, 1, &quorate.PublishOptions{At: at}))
		eventually(t, func() bool { return stateOf(topic, id) == "ready 0" })
		is(t, firstError(topic.History(ctx, quorate.HistoryFilter{Since: at})), nil)
	}
}
