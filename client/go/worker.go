package quorate

import (
	"context"
	"errors"
	"time"
)

// WorkOptions are the options of [Topic.Work]. [HandlerOptions] and [RunOptions] describe most of them.
type WorkOptions struct {
	// Concurrency is how many handlers run at a time. The default is 1.
	Concurrency      int
	Group            string
	Lease            time.Duration
	TimeLimit        time.Duration
	Grace            time.Duration
	Detached         bool
	ResultsInHistory bool
	// RetryWrongShape asks that a job be retried if its body is JSON, but no T. That also holds without it.
	RetryWrongShape bool
	// Schedules publish jobs to the topic.
	Schedules []Schedule
	// UntilEmpty is for tests: the worker runs like [App.RunUntilEmpty], but returns no error of a job.
	UntilEmpty bool
}

// Work runs an [App] that has only this handler, until the context ends. See [AddHandler] and [App.Run].
func (t *Topic[T]) Work(ctx context.Context, handler func(context.Context, *Job[T]) error, options *WorkOptions) error {
	if handler == nil {
		return invalid("the handler is nil")
	}
	withResult := func(ctx context.Context, job *Job[T]) (any, error) { return nil, handler(ctx, job) }
	return (&Task[T, any]{*t}).Work(ctx, withResult, options)
}

// Work is like [Topic.Work], for a handler with a result.
func (t *Task[T, R]) Work(ctx context.Context, handler func(context.Context, *Job[T]) (R, error), options *WorkOptions) error {
	o := orZero(options)
	app := NewApp()
	app.registry.handlers = append(app.registry.handlers, newHandler(t.name, func(*Client) *Task[T, R] { return t }, handler, HandlerOptions{
		Group: o.Group, Lease: o.Lease, TimeLimit: o.TimeLimit, Detached: o.Detached, ResultsInHistory: o.ResultsInHistory,
	}))
	for _, schedule := range o.Schedules {
		app.registry.addSchedule(t.name, schedule)
	}
	run := &RunOptions{Concurrency: o.Concurrency, Grace: o.Grace, IgnoreJobErrors: true}
	if !o.UntilEmpty {
		return app.Run(ctx, t.client, run)
	}
	if err := app.RunUntilEmpty(ctx, t.client, run); !errors.Is(err, ctx.Err()) {
		return err
	}
	return nil
}
