package quorate_test

// Strict commits, duplicates, and the TTL and delays of jobs.

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func clientWithLog(t *testing.T, flags ...string) (*quorate.Client, *output) {
	t.Parallel()
	log := new(output)
	options := &quorate.Options{Logger: slog.New(slog.NewTextHandler(log, nil))}
	return connect(t, quoratetest.Start(t, flags...), options), log
}

func says(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("the error %v lacks %q", err, text)
	}
}

func addPayment(tx *quorate.Tx) *quorate.Tx {
	tx.Do("PUB", "receipts", "paid")
	tx.Increment("balance", 1)
	return tx
}

func pay(_ context.Context, j *job) error {
	addPayment(j.Tx())
	return nil
}

func TestAStrictTransactionCommitsWhole(t *testing.T) {
	q, _ := clientWithLog(t)
	is(t, q.Set(ctx, "balance", []byte("10.50"), nil), nil)
	says(t, errOf(q.Commit(ctx, addPayment(new(quorate.Tx)))), "nothing was done: command 2 (INCRBY): ERR ")
	equal(t, field(q, "QINFO", "receipts", "messages"), 0)

	var ofRedis quorate.Tx
	ofRedis.Increment("n", 5)
	ofRedis.Increment("balance", 1)
	says(t, errOf(q.Commit(ctx, &ofRedis)), "nothing was done: command 2 (INCRBY): ERR ")

	var tx quorate.Tx
	tx.Do("SET", "balance", 1, "NX")
	tx.Increment("n", 2)
	equal(t, must(q.Commit(ctx, &tx)), []any{nil, int64(2)})
	tx.Watch("n", 0)
	is(t, errOf(q.Commit(ctx, &tx)), quorate.ErrConflict)
}

func TestAJobFailsWithItsCommand(t *testing.T) {
	q, _ := clientWithLog(t)
	task := quorate.NewTask[int, any](q, "jobs")
	is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 2, Backoff: []time.Duration{time.Hour}}), nil)
	is(t, q.Set(ctx, "balance", []byte("10.50"), nil), nil)
	handle := must(task.Submit(ctx, 1, nil))
	for _, state := range []string{"delayed 1", "dead 2"} {
		must(task.Retry(ctx, handle.ID()))
		is(t, task.Topic.Work(ctx, pay, untilEmpty), nil)
		equal(t, stateOf(&task.Topic, handle.ID()), state)
	}
	is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed, "command 2 (INCRBY): ERR ")
	equal(t, field(q, "QINFO", "receipts", "messages"), 0)

	is(t, q.Set(ctx, "balance", []byte("10"), nil), nil)
	must(task.Retry(ctx, handle.ID()))
	is(t, task.Topic.Work(ctx, pay, untilEmpty), nil)
	is(t, errOf(handle.Result(ctx)), nil)
	equal(t, string(must(q.Get(ctx, "balance"))), "11")
	equal(t, field(q, "QINFO", "receipts", "messages"), 1)
}

func TestADuplicateIsReportedUntilItsIDIsForgotten(t *testing.T) {
	task := quorate.NewTask[int, int](client(t), "jobs")
	for _, forgets := range []bool{false, true} {
		options := &quorate.PublishOptions{ID: fmt.Sprint(forgets)}
		first := must(task.Submit(ctx, 1, options))
		equal(t, fmt.Sprint(first.Duplicate()), "false true")
		equal(t, must(task.RemoveWith(ctx, &quorate.RemoveOptions{ForgetID: forgets}, first.ID())), 1)
		second := must(task.Submit(ctx, 2, options))
		equal(t, fmt.Sprint(second.Duplicate()), fmt.Sprint(!forgets, true))
		equal(t, must(second.State(ctx)) == quorate.JobReady, forgets)
	}
	unique := &quorate.PublishOptions{Unique: "report"}
	id := must(task.Publish(ctx, 1, unique))
	equal(t, must(task.PublishFull(ctx, 1, unique)), quorate.Publication{ID: id, Duplicate: true})
	equal(t, fmt.Sprint(task.Handle(id).Duplicate()), "false false")
}

func TestAWorkerWarnsOnlyOfJobsThatTheirTTLDrops(t *testing.T) {
	q, log := clientWithLog(t)
	const late = 2 * time.Hour
	for name, c := range map[string]struct {
		settings quorate.TopicSettings
		err      error
		warnings int
	}{
		"postponed":    {err: quorate.Postpone(late), warnings: 1},
		"retried":      {err: quorate.RetryAfter(late, nil), warnings: 1},
		"long backoff": {quorate.TopicSettings{Backoff: []time.Duration{late}}, io.EOF, 1},
		"in time":      {quorate.TopicSettings{Backoff: []time.Duration{time.Minute, late}}, io.EOF, 0},
		"last failure": {quorate.TopicSettings{MaxFailures: 1}, quorate.RetryAfter(late, nil), 0},
		"kept":         {quorate.TopicSettings{OnExpiry: quorate.OnExpiryDead}, quorate.Postpone(late), 0},
	} {
		topic, before := quorate.NewTopic[int](q, name), log.count("OnExpiryDead")
		is(t, topic.Configure(ctx, c.settings), nil)
		must(topic.Publish(ctx, 1, &quorate.PublishOptions{TTL: time.Hour}))
		is(t, topic.Work(ctx, func(context.Context, *job) error { return c.err }, untilEmpty), nil)
		if warnings := log.count("OnExpiryDead") - before; warnings != c.warnings {
			t.Errorf("%s: %d warnings", name, warnings)
		}
	}
	is(t, quorate.NewTopic[int](q, "jobs").Configure(ctx, quorate.TopicSettings{OnExpiry: "keep"}), quorate.ErrInvalid)
}

func TestAJobThatAStopReturnsAfterItsTTLIsLoggedOrKept(t *testing.T) {
	q, log := clientWithLog(t)
	const ttl = 2 * time.Second
	returnLate := func(action quorate.OnExpiry) (quorate.JobInfo, error) {
		topic := quorate.NewTopic[int](q, string(action))
		is(t, topic.Configure(ctx, quorate.TopicSettings{OnExpiry: action}), nil)
		id := must(topic.Publish(ctx, 1, &quorate.PublishOptions{TTL: ttl}))
		running, stop := context.WithTimeout(ctx, patience)
		defer stop()
		is(t, topic.Work(running, func(ctx context.Context, _ *job) error {
			stop()
			<-ctx.Done()
			return nil
		}, &quorate.WorkOptions{Grace: ttl + ttl/4}), nil)
		return topic.Job(ctx, id)
	}
	equal(t, must(returnLate(quorate.OnExpiryDead)).State, quorate.JobDead)
	is(t, errOf(returnLate(quorate.OnExpiryDrop)), quorate.ErrNotFound)
	equal(t, log.count("will be dropped"), 1)
}

func TestAHandlerDelaysItsJobBy400Days(t *testing.T) {
	const long = 400 * 24 * time.Hour
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	must(topic.Publish(ctx, 1, &quorate.PublishOptions{Delay: long}))
	for _, verdict := range []error{quorate.Postpone(long), quorate.RetryAfter(long, nil)} {
		id := must(topic.Publish(ctx, 1, nil))
		is(t, topic.Work(ctx, func(context.Context, *job) error { return verdict }, untilEmpty), nil)
		group := must(q.Do(ctx, "QGET", "jobs", id)).(map[string]any)["groups"].([]any)[0]
		dueIn := time.Duration(group.(map[string]any)["due_in"].(int64)) * time.Millisecond
		equal(t, dueIn.Round(time.Hour), long)
	}
}
