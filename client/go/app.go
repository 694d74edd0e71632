package quorate

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// App runs the handlers of many tasks in one process, with one limit and one stop. It needs no
// connection until it runs, so any package can add to it. Goroutines may share it.
type App struct {
	mu       sync.Mutex // Guards the registry, and the start of a run.
	registry registry
	run      atomic.Pointer[appRun]
}

// NewApp returns an app without handlers. See [AddHandler].
func NewApp() *App { return new(App) }

// NewAppWith is like [NewApp], with defaults for the zero fields in the options of each handler. They cannot
// have a Concurrency; see [RunOptions.Concurrency].
func NewAppWith(defaults *HandlerOptions) *App {
	return &App{registry: registry{defaults: orZero(defaults)}}
}

// Topics returns the topic of each task that has a handler, for example to [Topic.Configure] them all.
func (a *App) Topics() []string {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	var topics []string
	for _, h := range a.registry.handlers {
		topics = append(topics, h.topic)
	}
	return topics
}

// HandlerOptions are the options of one task in an [App].
type HandlerOptions struct {
	// Concurrency limits this task within [RunOptions.Concurrency]. By default, it may use all slots.
	Concurrency int
	// TimeLimit fails a longer job, ends its context and frees its slot. The wait for a slot does not
	// count. By default there is none.
	TimeLimit time.Duration
	// Lease is like [WorkOptions.Lease]. The default is 30 s.
	Lease time.Duration
	// Detached is like [WorkOptions.Detached].
	Detached bool
	// LockWait is how long a job keeps its slot in [Delivery.Lock], unless the context of that call has a
	// deadline. Then the job runs again later, from the start of its handler and without a failure. By
	// default there is no limit.
	LockWait time.Duration
}

// RunOptions are the options of [App.Run] and [App.RunUntilEmpty].
type RunOptions struct {
	// Concurrency is how many handlers run at a time, of all tasks together. The default is 1.
	Concurrency int
	// Only has the topics of the tasks to run, with their schedules; see [TaskDefinition.Topic]. With nil,
	// all tasks run.
	Only []string
	// Grace is how long running jobs may go on when the app stops. The default is 20 s, and a negative
	// time means none. Their answers then get up to 3 s more.
	Grace time.Duration
	// HealthAddress, such as ":8080", serves [App.Health] over HTTP while the app runs. The paths /livez
	// and /readyz answer with the status 200 or 503.
	HealthAddress string
	// IgnoreJobErrors keeps RunUntilEmpty from returning the errors of jobs. Run never returns them.
	IgnoreJobErrors bool
}

// AddHandler gives a task its handler, which [Topic.Work] and [Task.Work] describe. A task has one handler.
//
// It returns [ErrInvalid] if the app runs. [App.Run] reports each other mistake, so a program that adds
// its handlers first need not check this error.
func AddHandler[T, R any](
	app *App, task TaskDefinition[T, R], handler func(context.Context, *Job[T]) (R, error), options *HandlerOptions,
) error {
	o := orZero(options)
	newWorker := func(client *Client, concurrency int, schedules []Schedule) (*workerContext, error) {
		defaults := app.registry.defaults
		lockWait := cmp.Or(o.LockWait, defaults.LockWait)
		if lockWait != 0 && lockWait < time.Millisecond {
			return nil, invalid("LockWait is %v; give a time such as 2*time.Second", lockWait)
		}
		w, err := task.On(client).newWorker(handler, WorkOptions{
			Concurrency: cmp.Or(o.Concurrency, concurrency),
			TimeLimit:   cmp.Or(o.TimeLimit, defaults.TimeLimit),
			Lease:       cmp.Or(o.Lease, defaults.Lease),
			Detached:    o.Detached || defaults.Detached,
			Schedules:   schedules,
		})
		if err != nil {
			return nil, err
		}
		w.lockWait = lockWait
		return w, nil
	}
	return app.add(task.topic, func(r *registry) { r.handlers = append(r.handlers, taskHandler{task.topic, newWorker}) })
}

// AddSchedule submits a job at regular times, once in the whole cluster, while any app runs this task.
// [Delivery.ScheduledAt] has the planned time. Errors are reported as for [AddHandler].
func AddSchedule[T, R any](app *App, task TaskDefinition[T, R], schedule Schedule) error {
	return app.add(task.topic, func(r *registry) { r.addSchedule(task.topic, schedule) })
}

var errNilApp = invalid("the app is nil; use quorate.NewApp()")

func (a *App) add(topic string, change func(*registry)) error {
	if a == nil {
		return errNilApp
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if run := a.run.Load(); run != nil {
		err := invalid("add the handler and schedules of the task %q before the app runs", topic)
		run.client.log().Error("quorate: cannot add to an app", "error", err) // Most callers do not check the error.
		return err
	}
	change(&a.registry)
	return nil
}

// Run handles jobs until the context ends, and outlasts outages. It then gives running jobs their grace,
// returns all others without a failure, and returns nil. An error that needs a person, such as [ErrAuth],
// stops all tasks and is returned, and so does [Client.Close]. Afterwards the app can run again.
//
// Tasks with work take turns for free slots. A handler that waits in [Handle.Result] keeps its slot, which
// the other job may need, so use [Task.Spawn] instead.
//
// A slot does not wait for the commit of a job that has only a result. So a crash can repeat up to 256
// handlers that had returned. A job with a transaction, a lock or an earlier failure keeps its slot.
func (a *App) Run(ctx context.Context, client *Client, options *RunOptions) error {
	return a.withRun(ctx, client, orZero(options), (*appRun).untilStopped)
}

// RunUntilEmpty is for tests: it handles jobs until no task has one to run now, including children and
// follow-up jobs. It runs no schedule, and waits neither for a pause nor for delayed jobs.
//
// It returns the error of the first job that has died, or that waits for a retry after an unexpected error.
// A handler's own [Reject] does not count. If the context ends first, it returns the context's error.
func (a *App) RunUntilEmpty(ctx context.Context, client *Client, options *RunOptions) error {
	return a.withRun(ctx, client, orZero(options), (*appRun).untilEmpty)
}

func (a *App) withRun(ctx context.Context, client *Client, o RunOptions, use func(*appRun) error) error {
	run, err := a.newRun(ctx, client, o)
	if err != nil {
		return err
	}
	defer a.run.Store(nil)
	defer run.cancel()
	if o.HealthAddress != "" {
		stopServing, err := run.serveProbes(o.HealthAddress)
		if err != nil {
			return err
		}
		defer stopServing()
	}
	return use(run)
}

func (a *App) newRun(ctx context.Context, client *Client, o RunOptions) (*appRun, error) {
	switch {
	case a == nil:
		return nil, errNilApp
	case client == nil:
		return nil, invalid("the client is nil; check the error of Connect")
	case o.Concurrency < 0:
		return nil, invalid("Concurrency is negative")
	}
	o.Concurrency = cmp.Or(o.Concurrency, 1)
	o.Grace = cmp.Or(o.Grace, taskGrace)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.run.Load() != nil {
		return nil, invalid("the app is already running")
	}
	workers, err := a.registry.workers(client, o)
	if err != nil {
		return nil, err
	}
	run := newAppRun(ctx, client, workers, o)
	a.run.Store(run)
	return run, nil
}
