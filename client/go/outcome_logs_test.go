package quorate_test

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type tagKey struct{}

// taggingHandler reads the context of each record, as that of an error tracker does.
type taggingHandler struct{ slog.Handler }

func (h taggingHandler) WithAttrs([]slog.Attr) slog.Handler { return h }

func (h taggingHandler) Handle(ctx context.Context, record slog.Record) error {
	record.Add("tag", ctx.Value(tagKey{}))
	return h.Handler.Handle(ctx, record)
}

var errDeclined = errors.New("the card is declined")

// deaths are handlers that make their job a dead letter in its last attempt. Only "own rejection" is no error.
var deaths = map[string]func(context.Context, intJob) (any, error){
	"error":         func(context.Context, intJob) (any, error) { return nil, errDeclined },
	"retry":         func(context.Context, intJob) (any, error) { return nil, quorate.RetryAfter(0, nil) },
	"panic":         func(context.Context, intJob) (any, error) { panic("at the bank") },
	"goexit":        func(context.Context, intJob) (any, error) { runtime.Goexit(); return nil, nil },
	"wrong result":  func(context.Context, intJob) (any, error) { return make(chan int), nil },
	"own rejection": func(context.Context, intJob) (any, error) { return nil, quorate.Reject(errDeclined) },
	"repeated name": func(ctx context.Context, job intJob) (any, error) {
		work := func(context.Context) (any, error) { return 1, nil }
		must(quorate.Step(ctx, job.Delivery, "a", work))
		return quorate.Step(ctx, job.Delivery, "a", work)
	},
	"failed step": func(ctx context.Context, job intJob) (any, error) {
		return quorate.Step(ctx, job.Delivery, "a", func(context.Context) (any, error) { return nil, quorate.Reject(nil) })
	},
	"wait timeout": func(ctx context.Context, job intJob) (any, error) {
		return quorate.WaitFor[any](ctx, job.Delivery, "a", -time.Second)
	},
}

func TestAJobThatDiesOfAnErrorIsLoggedOnceInTheContextOfItsHooks(t *testing.T) {
	t.Parallel()
	tagging := quorate.Hook{Handle: func(ctx context.Context, _ *quorate.Delivery, next func(context.Context) error) error {
		return next(context.WithValue(ctx, tagKey{}, "of-the-job"))
	}}
	for name, handler := range deaths {
		log := new(output)
		logger := slog.New(taggingHandler{slog.NewTextHandler(log, nil)})
		q := connect(t, "", &quorate.Options{Logger: logger, Hooks: []quorate.Hook{tagging}})
		task := quorate.DefineTask[int, any](newTopic(t), forADay).On(q)
		is(t, task.Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
		handle := must(task.Submit(ctx, 1, nil))
		stop := background(t, func(ctx context.Context) error { return task.Work(ctx, handler, nil) })
		is(t, errOf(handle.Result(ctx)), quorate.ErrJobFailed)
		is(t, stop(), nil)
		wantErrors := map[bool]int{true: 1}[name != "own rejection"]
		equal(t, []any{name, log.count("level=ERROR"), log.count(`a job has failed" error=`)}, []any{name, wantErrors, 1})
		equal(t, log.count("tag=of-the-job"), log.count("level="))
	}
}

func TestAGoexitInOnOutcomeIsLoggedAndFreesTheSlot(t *testing.T) {
	q, log := onSharedNode(t)
	inJob(t, q, newTopic(t), func(_ context.Context, job intJob) error {
		job.OnOutcome(func(error) { runtime.Goexit() })
		return nil
	})
	equal(t, log.count("callback called runtime.Goexit"), 1)
}
