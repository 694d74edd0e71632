package quorate

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const defaultGrace = 20 * time.Second

// App runs the handlers of tasks and plain topics in one process, with one limit and one stop. It needs no
// connection until it runs, so any package can add to it. Goroutines may share it.
type App struct {
	mu       sync.Mutex // Guards the registry, and the start of a run.
	registry registry
	run      atomic.Pointer[appRun]
}

// NewApp returns an app without handlers. See [AddHandler].
func NewApp() *App { return new(App) }

// NewAppWith is like [NewApp], with defaults for the zero fields in the options of each handler. They cannot
// have a Group or a Concurrency; see [RunOptions.Concurrency].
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
	return slices.Clone(a.registry.tasks)
}

// HandlerOptions are the options of one handler in an [App].
type HandlerOptions struct {
	// Concurrency limits this handler within [RunOptions.Concurrency]. By default, it may use all slots.
	Concurrency int
	// TimeLimit fails a longer job, ends its context and frees its slot. The wait for a slot or a lock does not
	// count. By default there is none. Beyond 32 handlers that still run after their limit, each takes a slot again.
	TimeLimit time.Duration
	// Lease is how long a job stays with a worker that is frozen or cut off. The worker renews it.
	// It must outlast the download of the jobs that are fetched together. The default is 30 s.
	Lease time.Duration
	// Detached lets jobs go on when the client changes to another node. In return, the jobs of a
	// dead worker wait for the end of their lease, and each counts as a failure.
	Detached bool
	// LockWait is how long a job waits in [Delivery.Lock] while the lock stays with one holder, unless the context
	// of that call has a deadline. Then the job runs again later, from the start of its handler and without a
	// failure. By default there is no limit.
	LockWait time.Duration
	// Group is a consumer group of a plain topic that GROUPADD has added. Each group gets every job.
	Group string
	// ResultsInHistory also puts the result of each job of a plain topic into its event, if the topic has a history.
	// There it takes no memory, and [Handle.Result] finds it after its ResultTTL. An event holds up to 64 KiB.
	ResultsInHistory bool
}

// RunOptions are the options of [App.Run] and [App.RunUntilEmpty].
type RunOptions struct {
	// Concurrency is how many jobs run at a time, of all handlers together. The default is 1.
	Concurrency int
	// Only has the topics to run, with their schedules; see [TaskDefinition.Topic]. With nil, all run.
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

// AddHandler gives a task its handler. A task has one handler.
//
// If the handler returns no error, the job commits with [Delivery.Tx] and its result. A result that cannot be
// encoded, or has more than about 8 MiB, makes the job a dead letter at once. An error or a panic is a failure,
// and its text is stored as the reason; so is a body that is no T. Once the app stops, such a job is returned
// without a failure. [Postpone], [RetryAfter] and [Reject] choose other outcomes.
//
// If a topic, the memory or a disk is full, the worker repeats the commit for up to a lease. Then
// the job runs again after a growing delay, without a failure.
//
// The handler's context has the values of the run's context. It ends with the cause [ErrJobLost] if the job
// can no longer commit: it was removed, or its lease, connection, lock, time limit or grace has ended.
//
// AddHandler returns [ErrInvalid] if the app runs. [App.Run] reports each other mistake, so a program that adds
// its handlers first need not check this error.
func AddHandler[T, R any](
	app *App, task TaskDefinition[T, R], handler func(context.Context, *Job[T]) (R, error), options *HandlerOptions,
) error {
	return app.add(task.topic, func(r *registry) {
		r.handlers = append(r.handlers, newHandler(task.topic, task.On, handler, orZero(options)))
		r.tasks = append(r.tasks, task.topic)
	})
}

// AddTopicHandler is like [AddHandler], for a plain topic or a dead-letter queue. A topic has one handler for
// each [HandlerOptions.Group]. Bodies and results are encoded as by [NewTask], and a body that is no JSON
// makes its job a dead letter at once. A handler without a result can return any(nil).
func AddTopicHandler[T, R any](app *App, topic string, handler func(context.Context, *Job[T]) (R, error), options *HandlerOptions) error {
	on := func(client *Client) *Task[T, R] { return NewTask[T, R](client, topic) }
	return app.add(topic, func(r *registry) { r.handlers = append(r.handlers, newHandler(topic, on, handler, orZero(options))) })
}

// AddSchedule submits a job at regular times, once in the whole cluster, while any app runs this task.
// [Delivery.ScheduledAt] has the planned time. Errors are reported as for [AddHandler].
func AddSchedule[T, R any](app *App, task TaskDefinition[T, R], schedule Schedule) error {
	return AddTopicSchedule(app, task.topic, schedule)
}

// AddTopicSchedule is like [AddSchedule], for a topic of [AddTopicHandler].
func AddTopicSchedule(app *App, topic string, schedule Schedule) error {
	return app.add(topic, func(r *registry) { r.addSchedule(topic, schedule) })
}

var errNilApp = invalid("the app is nil; use quorate.NewApp()")

func (a *App) add(topic string, change func(*registry)) error {
	if a == nil {
		return errNilApp
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if run := a.run.Load(); run != nil {
		err := invalid("add the handler and schedules of the topic %q before the app runs", topic)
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
//
// A job that was in several crashes runs alone in its process, so that only their cause becomes a dead letter.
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
	if err := checkUnit("Grace", o.Grace); err != nil {
		return nil, err
	}
	o.Concurrency = min(cmp.Or(o.Concurrency, 1), math.MaxInt32/2) // Lent slots are added to it.
	o.Grace = cmp.Or(o.Grace, defaultGrace)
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
