package quorate_test

// Names, history, idempotency keys, and the option Children.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

var removeChildren, retryChildren = &quorate.RemoveOptions{Children: true}, &quorate.RetryOptions{Children: true}

func named(name string) *quorate.PublishOptions { return &quorate.PublishOptions{Name: name} }

func whole(event quorate.JobEvent) quorate.JobEvent { return event }

func summary(event quorate.JobEvent) string { return event.Name + " " + string(event.Outcome) }

func lastError(events iter.Seq2[quorate.JobEvent, error]) (last error) {
	for _, err := range events {
		last = err
	}
	return last
}

func TestANameLastsAsLongAsItsJob(t *testing.T) {
	q := client(t)
	task := quorate.NewTask[int, int](q, "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{Dedup: time.Millisecond}), nil)
	first := must(task.Submit(ctx, 1, named("größe")))
	equal(t, fmt.Sprint(first.Duplicate()), "false true")
	// An ID that is younger than the name has outlasted the Dedup time.
	clock := &quorate.PublishOptions{ID: "clock", Delay: time.Hour}
	must(task.Publish(ctx, 0, clock))
	eventually(t, func() bool { return !must(task.PublishFull(ctx, 0, clock)).Duplicate })
	isRepetition := func() {
		t.Helper()
		again := must(task.Submit(ctx, 2, named("größe")))
		equal(t, fmt.Sprint(again.Duplicate()), "true true")
		var tx quorate.Tx
		is(t, task.PublishTx(ctx, &tx, 2, named("größe")), nil)
		equal(t, must(q.Commit(ctx, &tx)), []any{first.ID()})
		equal(t, must(task.PublishFull(ctx, 2, named("größe"))), quorate.Publication{ID: first.ID(), Duplicate: true})
		equal(t, must(must(task.Find(ctx, "größe")).Info(ctx)).Name, "größe")
	}
	isRepetition()
	is(t, task.Topic.Work(ctx, func(_ context.Context, j *job) error { return quorate.Reject(errors.New(j.Name)) }, untilEmpty), nil)
	is(t, errOf(first.Result(ctx)), quorate.ErrJobFailed, "größe")
	isRepetition()

	equal(t, must(first.Cancel(ctx, &quorate.RemoveOptions{ForgetID: true, Children: true})), true)
	is(t, errOf(task.Find(ctx, "größe")), quorate.ErrNotFound)
	equal(t, must(task.PublishFull(ctx, 3, named("größe"))).Duplicate, false)
}

func TestTheHistoryKnowsAJobAfterItsEnd(t *testing.T) {
	q := client(t)
	task := quorate.NewTask[string, int](q, "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{Dedup: time.Millisecond, History: 10, HistoryFor: time.Hour}), nil)
	options := &quorate.PublishOptions{Name: "order", Tenant: "acme", Key: "k", Headers: map[string]string{"a": "b"}}
	id := must(task.Publish(ctx, "Bäckerei <1>", options))
	worker := fmt.Sprint(must(os.Hostname()), ":", os.Getpid())
	is(t, task.Topic.Work(ctx, func(ctx context.Context, j *quorate.Job[string]) error {
		if seen := must(task.Job(ctx, j.ID)).Worker; j.Attempt == 1 {
			return quorate.RetryAfter(0, errors.New(seen))
		}
		return errOf(quorate.Step(ctx, j.Delivery, "pay", one))
	}, untilEmpty), nil)
	removed := must(task.Submit(ctx, "other", named("other")))
	must(removed.Cancel(ctx, nil))
	eventually(t, func() bool { return must(q.Do(ctx, "QFIND", "jobs", "order")) == nil })

	handle := must(task.Find(ctx, "order"))
	equal(t, []quorate.JobState{must(handle.State(ctx)), must(removed.State(ctx))}, []quorate.JobState{quorate.JobDone, quorate.JobGone})
	is(t, errOf(handle.Result(ctx)), quorate.ErrNotFound, "never stored")
	events := collect(handle.History(ctx), whole)
	for at, e := range events {
		if time.Since(e.PublishedAt).Abs() > patience || time.Since(e.StartedAt).Abs() > patience || e.EndedAt.Before(e.StartedAt) {
			t.Fatalf("wrong times: %v", e)
		}
		events[at].PublishedAt, events[at].StartedAt, events[at].EndedAt = time.Time{}, time.Time{}, time.Time{}
	}
	failed := quorate.JobEvent{
		Outcome: quorate.OutcomeFailed, FirstID: id, Name: "order", Tenant: "acme", Key: "k", Group: "default",
		Attempt: 1, Worker: worker, Reason: worker,
	}
	done := failed
	done.Outcome, done.Attempt, done.Reason, done.Headers = quorate.OutcomeDone, 2, "", options.Headers
	done.Body, done.Size, done.Steps = events[0].Body, len(events[0].Body), 1
	done.Entries = []quorate.JobEntry{{Kind: "step", Name: "pay", State: "done", Value: []byte("json:1"), Size: 6}}
	done.Entries[0].At = events[0].Entries[0].At
	equal(t, events, []quorate.JobEvent{done, failed})
	var body string
	is(t, json.Unmarshal(done.Body, &body), nil)
	equal(t, body, "Bäckerei <1>")
	equal(t, collect(removed.History(ctx), whole)[0].StartedAt.IsZero(), true)
	equal(t, len(collect(task.Handle(0).History(ctx), whole)), 0)
	equal(t, must(task.Handle(0).State(ctx)), quorate.JobGone)

	both := []string{"order done", "order failed"}
	for filter, want := range map[quorate.HistoryFilter][]string{
		{}:                               {"other removed", "order done", "order failed"},
		{Job: id}:                        both,
		{Tenant: "acme"}:                 both,
		{Key: "k"}:                       both,
		{Name: "other"}:                  {"other removed"},
		{Outcome: quorate.OutcomeFailed}: {"order failed"},
		{Contains: "bäckerei <"}:         {"order done"},
	} {
		equal(t, collect(task.History(ctx, filter), summary), want)
	}
	is(t, task.Configure(ctx, quorate.TopicSettings{History: -1}), nil)
	equal(t, must(handle.State(ctx)), quorate.JobGone)
	is(t, errOf(task.Find(ctx, "order")), quorate.ErrNotFound)
}

func TestTheErrorOfAGoneJobSaysHowItEnded(t *testing.T) {
	q := client(t)
	task := quorate.NewTask[string, int](q, "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{History: 10, HistoryFor: time.Hour}), nil)
	expired := must(task.Submit(ctx, "expired", &quorate.PublishOptions{TTL: time.Millisecond}))
	eventually(t, func() bool { return must(expired.State(ctx)) == quorate.JobGone })
	removed, dead := must(task.Submit(ctx, "removed", nil)), must(task.Submit(ctx, "dead", nil))
	must(removed.Cancel(ctx, nil))
	is(t, task.Topic.Work(ctx, func(context.Context, *quorate.Job[string]) error { return quorate.Reject(nil) }, untilEmpty), nil)
	must(dead.Cancel(ctx, nil))
	// One group does this job, and it is then removed from the other.
	must(q.Do(ctx, "GROUPADD", "jobs", "audit"))
	done := task.Handle(must(task.Publish(ctx, "done", nil)))
	is(t, task.Topic.Work(ctx, func(context.Context, *quorate.Job[string]) error { return nil }, untilEmpty), nil)
	equal(t, must(done.Cancel(ctx, nil)), true)

	for text, handle := range map[string]*quorate.Handle[int]{
		`" expired at 20`: expired, "was removed at 20": removed, "became a dead letter at 20": dead,
		"was done at 20": done, "has expired or is unknown": task.Handle(1),
	} {
		is(t, errOf(handle.Result(ctx)), quorate.ErrNotFound, text)
		is(t, errOf(handle.Signal(ctx, "go", nil)), quorate.ErrNotFound, text)
	}
}

func TestAHistoryHasManyPages(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	is(t, topic.Configure(ctx, quorate.TopicSettings{History: 1000, HistoryFor: time.Hour}), nil)
	publishMany(q, topic, 250)
	is(t, topic.Work(ctx, pass, untilEmpty), nil)
	events := topic.History(ctx, quorate.HistoryFilter{Outcome: quorate.OutcomeDone})
	for range 2 {
		equal(t, len(collect(events, summary)), 250)
	}
}

func TestABadNameOrHistoryChangesNothing(t *testing.T) {
	q := client(t)
	task := quorate.NewTask[int, any](q, "jobs")
	is(t, errOf(task.Submit(ctx, 1, &quorate.PublishOptions{Name: "a", ID: "b"})), quorate.ErrInvalid, "Name excludes")
	is(t, errOf(task.Publish(ctx, 1, &quorate.PublishOptions{Name: "a", Unique: "b"})), quorate.ErrInvalid, "Name excludes")
	is(t, errOf(task.Publish(ctx, 1, named(strings.Repeat("ä", 513)))), quorate.ErrTooLarge, "name of 1026 bytes")
	is(t, errOf(task.Find(ctx, "")), quorate.ErrInvalid)
	for _, wrong := range []quorate.TopicSettings{
		{History: 5}, {HistoryFor: time.Hour}, {History: -2}, {History: -1, HistoryFor: time.Hour},
		{History: 5, HistoryFor: -time.Hour}, {History: 5, HistoryFor: 86400},
		{History: 1 << 27, HistoryFor: time.Hour}, {History: 5, HistoryFor: 401 * 24 * time.Hour},
	} {
		wrong.MaxFailures = 3
		says(t, errors.New(strings.ToLower(fmt.Sprint(task.Configure(ctx, wrong)))), "history")
	}
	equal(t, must(q.Do(ctx, "QINFO", "jobs")), nil)
	says(t, lastError(task.History(ctx, quorate.HistoryFilter{Outcome: "lost"})), "failed, done, dead, removed or expired")

	parent := must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(ctx context.Context, j *job) (any, error) {
		return task.Spawn(ctx, j.Delivery, "child", 2, named("a"))
	}, untilEmpty), nil)
	is(t, errOf(parent.Result(ctx)), quorate.ErrJobFailed, "the option Name")
}

func TestIdempotencyKeysAreThoseOfAllLibraries(t *testing.T) {
	var shared struct{ Cases []map[string]string }
	is(t, json.Unmarshal(must(os.ReadFile("../../tests/data/idempotency_keys.json")), &shared), nil)
	equal(t, len(shared.Cases) > 0, true)
	for _, c := range shared.Cases {
		equal(t, quorate.IdempotencyKeyOf(c["salt"], c["topic"], c["group"], c["first_id"], c["label"]), c["key"])
	}
	is(t, errOf(new(quorate.Delivery).IdempotencyKey("")), quorate.ErrInvalid)
}

func TestAJobKeepsItsIdempotencyKey(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	must(q.Do(ctx, "GROUPADD", "jobs", "default"))
	must(q.Do(ctx, "GROUPADD", "jobs", "audit"))
	is(t, topic.Configure(ctx, quorate.TopicSettings{MaxFailures: 2}), nil)
	id := must(topic.Publish(ctx, 1, nil))
	salt := must(q.Do(ctx, "FETCH", "jobs", "GROUP", "audit", "FULL")).([]any)[0].(map[string]any)["salt"]
	must(q.Do(ctx, "NACK", "jobs", fmt.Sprint(id, "@1"), "KEEP", "GROUP", "audit"))
	keys := map[string]int{}
	fail := func(_ context.Context, j *job) error {
		keys[must(j.IdempotencyKey("charge"))]++
		return quorate.RetryAfter(0, io.EOF)
	}
	is(t, topic.Work(ctx, fail, untilEmpty), nil)
	equal(t, must(topic.Retry(ctx, id)), 1)
	is(t, topic.Work(ctx, fail, untilEmpty), nil)
	is(t, topic.Work(ctx, fail, &quorate.WorkOptions{Group: "audit", UntilEmpty: true}), nil)
	keyIn := func(group string) string {
		return quorate.IdempotencyKeyOf(fmt.Sprint(salt), "jobs", group, fmt.Sprint(id), "charge")
	}
	equal(t, keys, map[string]int{keyIn("default"): 4, keyIn("audit"): 2})
}

func TestOneRetryRevivesAPipeline(t *testing.T) {
	task := quorate.NewTask[string, int](client(t), "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{History: 100, HistoryFor: time.Hour}), nil)
	isBroken, runs, ids := true, map[string]int{}, map[string]int64{}
	handler := func(ctx context.Context, j *quorate.Job[string]) (sum int, err error) {
		if j.Body != "parent" {
			runs[j.Body], ids[j.Body] = runs[j.Body]+1, j.ID
			if isBroken && j.Body != "done" {
				return 0, quorate.Reject(io.EOF)
			}
			return 1, nil
		}
		var children []*quorate.Child[int]
		for _, name := range []string{"done", "dead", "removed"} {
			children = append(children, must(task.Spawn(ctx, j.Delivery, name, name, nil)))
		}
		for _, child := range children {
			value, err := child.Result(ctx)
			if err != nil {
				return 0, err
			}
			sum += value
		}
		return sum, nil
	}
	parent := must(task.Submit(ctx, "parent", nil))
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	is(t, errOf(parent.Result(ctx)), quorate.ErrJobFailed)
	death := collect(task.Handle(ids["dead"]).History(ctx), whole)[0]
	equal(t, []any{death.DLQ, *death.Parent}, []any{"jobs.dlq", quorate.JobParent{Topic: "jobs", ID: parent.ID(), Name: "dead"}})
	equal(t, must(task.Remove(ctx, ids["removed"])), 1)

	isBroken = false
	equal(t, must(parent.RetryWith(ctx, retryChildren)), true)
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	equal(t, must(parent.Result(ctx)), 3)
	equal(t, runs, map[string]int{"done": 1, "dead": 2, "removed": 2})
	equal(t, must(parent.RetryWith(ctx, retryChildren)), false)
}

func TestNoChildStaysIfItsParentIsCancelledWhileItSpawns(t *testing.T) {
	q := client(t)
	parents, children := quorate.NewTask[int, any](q, "parents"), quorate.NewTask[int, any](q, "children")
	parent := must(parents.Submit(ctx, 1, nil))
	var spawned atomic.Int64
	stop := background(t, func(ctx context.Context) error {
		return parents.Topic.Work(ctx, func(ctx context.Context, j *job) error {
			atOnce(8, func(int) {
				for errOf(children.Spawn(ctx, j.Delivery, fmt.Sprint(spawned.Add(1)), 1, nil)) == nil {
				}
			})
			return nil
		}, nil)
	})
	eventually(t, func() bool { return spawned.Load() > 50 })
	equal(t, must(parent.Cancel(ctx, removeChildren)), true)
	is(t, stop(), nil)
	equal(t, field(q, "QINFO", "children", "messages"), 0)
}

func TestARemovalDoesNotCountTheChildren(t *testing.T) {
	q := client(t)
	parents, children := quorate.NewTask[int, any](q, "parents"), quorate.NewTask[int, any](q, "children")
	publishMany(q, &parents.Topic, 3)
	ids := collect(parents.Jobs(ctx, ""), func(info quorate.JobInfo) int64 { return info.ID })
	is(t, parents.Work(ctx, func(ctx context.Context, j *job) (any, error) {
		return must(children.Spawn(ctx, j.Delivery, "child", 1, nil)).Result(ctx)
	}, untilEmpty), nil)
	for want, some := range [][]int64{nil, ids[:1], ids} {
		equal(t, must(parents.RemoveWith(ctx, removeChildren, some...)), want)
		equal(t, field(q, "QINFO", "children", "messages"), int64(3-len(some)))
	}
}

func TestAPipelineThatIsTooLargeForOneCommandIsCancelledInParts(t *testing.T) {
	q := client(t)
	task, leaves := quorate.NewTask[int, any](q, "jobs"), quorate.NewTask[[]byte, any](q, "leaves")
	// Each group gets an event with the large body, which adds to the work of the removal.
	for i := range 32 {
		must(q.Do(ctx, "GROUPADD", "leaves", i))
	}
	must(q.Do(ctx, "GROUPADD", "leaves", "default"))
	is(t, leaves.Configure(ctx, quorate.TopicSettings{History: 1, HistoryFor: time.Hour}), nil)
	parent := must(task.Submit(ctx, 0, nil))
	is(t, task.Work(ctx, func(ctx context.Context, j *job) (any, error) {
		if j.Body == 0 {
			atOnce(4, func(i int) { must(task.Spawn(ctx, j.Delivery, fmt.Sprint(i), 70, nil)) })
		}
		atOnce(j.Body, func(i int) { must(leaves.Spawn(ctx, j.Delivery, fmt.Sprint(i), make([]byte, 16_000), nil)) })
		return quorate.WaitFor[any](ctx, j.Delivery, "never", 0)
	}, untilEmpty), nil)
	is(t, errOf(q.Do(ctx, "QREMOVE", "jobs", parent.ID(), "CHILDREN")), quorate.ErrTooLarge)
	equal(t, must(parent.Cancel(ctx, removeChildren)), true)
	equal(t, field(q, "QINFO", "jobs", "messages")+field(q, "QINFO", "leaves", "messages"), 0)
}
