package quorate_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

type chain = quorate.Task[int, any]

// logOf runs the jobs "a" and "b" of a topic, and returns what their worker has logged.
func logOf(t *testing.T, url, topic string, handler func(context.Context, *chain, *quorate.Job[int]) error) *output {
	log := new(output)
	q := connect(t, url, &quorate.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	task := quorate.NewTask[int, any](q, topic)
	for _, name := range []string{"a", "b"} {
		must(task.Publish(ctx, 0, &quorate.PublishOptions{Name: name}))
	}
	run := func(ctx context.Context, job *quorate.Job[int]) error { return handler(ctx, task, job) }
	is(t, quorate.NewTopic[int](q, topic).Work(ctx, run, untilEmpty), nil)
	return log
}

func TestAWaitWithAnUnsentMessageWarnsOnce(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t)
	mails := quorate.NewTopic[int](connect(t, url, nil), "mails")
	for kind, warnings := range map[string]int{"job": 1, "signal": 1, "key": 0, "step": 0} {
		log := logOf(t, url, kind, func(ctx context.Context, _ *chain, job *quorate.Job[int]) error {
			send := func(ctx context.Context) (any, error) { return nil, mails.PublishTx(ctx, job.Tx(), 1, nil) }
			switch kind {
			case "job":
				must(send(ctx))
			case "signal":
				job.Tx().Signal("mails", 1, "question", nil)
			case "key":
				job.Tx().Increment("orders", 1)
			case "step":
				must(quorate.Step(ctx, job.Delivery, "send", send))
			}
			return errOf(quorate.WaitFor[any](ctx, job.Delivery, "approval", time.Hour))
		})
		for _, text := range []string{"sent only when the job finishes", "quorate.Step(", "approval", "message_for=mails"} {
			equal(t, []any{kind, text, log.count(text)}, []any{kind, text, warnings})
		}
	}
	equal(t, field(connect(t, url, nil), "QINFO", "mails", "messages"), 2)
}

func TestProgressThatDoesNotFitWarnsOnce(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t, "--store-max-memory=1m")
	log := logOf(t, url, "copies", func(ctx context.Context, _ *chain, job *quorate.Job[int]) error {
		if err := job.SetProgress(ctx, strings.Repeat("x", 1<<20)); err != nil {
			t.Error(err)
		}
		return nil
	})
	equal(t, log.count("the progress of a job is not stored"), 1)
}
