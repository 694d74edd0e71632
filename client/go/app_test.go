package quorate_test

// tests/libraries/apps has the rules that all libraries share.

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

var (
	mails  = quorate.DefineTask[int, string]("mails", forADay)
	orders = quorate.DefineTask[int, string]("orders", forADay)
)

func appOf[R any](handler func(context.Context, intJob) (R, error), tasks ...quorate.TaskDefinition[int, R]) *quorate.App {
	app := quorate.NewApp()
	for _, task := range tasks {
		quorate.AddHandler(app, task, handler, nil)
	}
	return app
}

// startApp returns when the app is ready.
func startApp(t *testing.T, app *quorate.App, q *quorate.Client, options *quorate.RunOptions) (stop func() error) {
	stop = background(t, func(ctx context.Context) error { return app.Run(ctx, q, options) })
	eventually(t, func() bool { return app.Health(ctx).Ready })
	return stop
}

func TestAnAppRefusesBadInputAtItsStart(t *testing.T) {
	q, _ := onSharedNode(t)
	type change = func(*quorate.App)
	handler := func(o quorate.HandlerOptions) change {
		return func(app *quorate.App) { quorate.AddHandler(app, orders, repeatX, &o) }
	}
	schedule := func(s quorate.Schedule) change { return func(app *quorate.App) { quorate.AddSchedule(app, orders, s) } }
	good := handler(quorate.HandlerOptions{})
	daily := schedule(quorate.Schedule{Name: "daily", Every: day, Body: 1})
	withoutKeep := quorate.DefineTask[int, string]("orders", quorate.TaskOptions{})
	for text, changes := range map[string][]change{
		"two handlers":   {good, good},
		"but no handler": {daily},
		"two schedules":  {daily, good, daily},
		"expected int":   {good, schedule(quorate.Schedule{Name: "a", Every: day, Body: "text"})},
		"either Cron":    {good, schedule(quorate.Schedule{Name: "a", Body: 1})},
		"is negative":    {handler(quorate.HandlerOptions{Concurrency: -1})},
		"60*time.Second": {handler(quorate.HandlerOptions{TimeLimit: 60})},
		"handler is nil": {func(app *quorate.App) { quorate.AddHandler(app, orders, nil, nil) }},
		"Keep":           {func(app *quorate.App) { quorate.AddHandler(app, withoutKeep, repeatX, nil) }},
	} {
		app := appOf(repeatX, mails)
		for _, change := range changes {
			change(app)
		}
		is(t, app.Run(within(t, patience), q, &quorate.RunOptions{Only: []string{"mails"}}), quorate.ErrInvalid, `"orders"`, text)
	}
	app := appOf(repeatX, mails)
	for text, options := range map[string]quorate.RunOptions{
		`the topic "orders"`: {Only: []string{"orders"}},
		"option is empty":    {Only: []string{}},
		"is negative":        {Concurrency: -1},
		`such as ":8080"`:    {HealthAddress: "8080"},
	} {
		is(t, app.Run(within(t, patience), q, &options), quorate.ErrInvalid, text)
	}
	is(t, app.Run(ctx, nil, nil), quorate.ErrInvalid, "client is nil")
	is(t, quorate.NewApp().RunUntilEmpty(ctx, q, nil), quorate.ErrInvalid, "no handler")
	is(t, quorate.AddHandler(nil, mails, repeatX, nil), quorate.ErrInvalid, "NewApp")
}

func TestAnAppRunsOnceAtATimeAndAgainWithAnotherClient(t *testing.T) {
	q, log := onSharedNode(t)
	task := quorate.DefineTask[int, string](newTopic(t), forADay)
	app := appOf(func(_ context.Context, job intJob) (string, error) { return job.Client().String(), nil }, task)
	for _, q := range []*quorate.Client{q, quoratetest.Client(t)} {
		handle := must(task.On(q).Submit(ctx, 1, nil))
		stop := startApp(t, app, q, &quorate.RunOptions{Concurrency: math.MaxInt})
		is(t, app.Run(ctx, q, nil), quorate.ErrInvalid, "already running")
		is(t, quorate.AddHandler(app, orders, repeatX, nil), quorate.ErrInvalid, `"orders" before the app runs`)
		is(t, quorate.AddSchedule(app, orders, quorate.Schedule{}), quorate.ErrInvalid, "before the app runs")
		equal(t, must(handle.Result(ctx)), q.String())
		is(t, stop(), nil)
		equal(t, app.Health(ctx), quorate.Health{Reason: "the app is not running"})
	}
	equal(t, log.count("cannot add to an app"), 2)
}

func TestRunUntilEmptyReturnsTheErrorOfAJob(t *testing.T) {
	q, _ := onSharedNode(t)
	for name, handler := range deaths {
		task := quorate.DefineTask[int, any](newTopic(t), forADay)
		app := appOf(handler, task)
		is(t, task.On(q).Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
		must(task.On(q).Submit(ctx, 1, nil))
		err := app.RunUntilEmpty(ctx, q, nil)
		for err == nil && field(q, "QINFO", task.Topic(), "messages") > 0 { // A wait can outlast a run.
			err = app.RunUntilEmpty(ctx, q, nil)
		}
		equal(t, []any{name, err == nil}, []any{name, name == "own rejection"})
		if name == "error" {
			is(t, err, errDeclined, task.Topic())
			must(task.On(q).Submit(ctx, 1, nil))
			is(t, app.RunUntilEmpty(ctx, q, &quorate.RunOptions{IgnoreJobErrors: true}), nil)
		}
	}
}

func TestRunUntilEmptyForgetsARepairedFailureAndReportsACancellation(t *testing.T) {
	q := client(t)
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	failing := must(orders.On(q).Submit(ctx, 0, nil))
	must(orders.On(q).Submit(ctx, 1, nil))
	app := appOf(func(ctx context.Context, job intJob) (string, error) {
		switch {
		case job.Body == 1:
			return "", errOf(failing.Retry(ctx))
		case job.Body == 2:
			cancel()
		case job.Failures == 0:
			return "", errDeclined
		}
		return "", nil
	}, orders)
	is(t, app.RunUntilEmpty(running, q, nil), nil)
	must(orders.On(q).Submit(ctx, 2, nil))
	is(t, app.RunUntilEmpty(running, q, nil), context.Canceled)
}

func TestASlowListenerOfAPendingResultDelaysNoOtherJobButTheStop(t *testing.T) {
	q := client(t)
	var outcomes atomic.Int64
	held, release := context.WithCancel(ctx)
	defer release()
	stop := startApp(t, appOf(func(_ context.Context, job intJob) (string, error) {
		job.OnOutcome(func(err error) {
			if <-held.Done(); err == nil {
				outcomes.Add(1)
			}
		})
		return "", nil
	}, orders), q, &quorate.RunOptions{Grace: -1})
	for range 3 {
		must(must(orders.On(q).Submit(ctx, 1, nil)).Result(within(t, patience)))
	}
	release()
	is(t, stop(), nil)
	equal(t, outcomes.Load(), 3)
}

func TestAnAppCancelsARemovedJobAndAcknowledgesOneThatAHookSkips(t *testing.T) {
	t.Parallel()
	skipping := quorate.Hook{Handle: func(ctx context.Context, job *quorate.Delivery, next func(context.Context) error) error {
		if job.Name == "skipped" {
			return nil
		}
		return next(ctx)
	}}
	q := connect(t, "", &quorate.Options{Hooks: []quorate.Hook{skipping}})
	task := quorate.DefineTask[int, string](newTopic(t), forADay)
	handle := must(task.On(q).Submit(ctx, 1, nil))
	must(task.On(q).Submit(ctx, 1, &quorate.PublishOptions{Name: "skipped"}))
	app := quorate.NewApp()
	var cause error
	quorate.AddHandler(app, task, func(ofJob context.Context, _ intJob) (string, error) {
		must(handle.Cancel(ctx, nil))
		<-ofJob.Done()
		cause = context.Cause(ofJob)
		return "", cause
	}, &quorate.HandlerOptions{Lease: time.Hour})
	is(t, app.RunUntilEmpty(within(t, patience), q, nil), nil)
	is(t, cause, quorate.ErrJobLost, "it was removed")
	equal(t, field(q, "QINFO", task.Topic(), "messages"), 0)
}

// It is not parallel, because its jobs become suspects, which hold up all jobs of the process.
func TestTheJobsOfAnAppCommitOnceThroughLostConnections(t *testing.T) {
	url := quoratetest.Start(t)
	p := startProxy(t, url)
	q, direct := connect(t, p.url, nil), connect(t, url, nil)
	const jobs = 600
	var tasks []quorate.TaskDefinition[int, int]
	for number := range 6 {
		tasks = append(tasks, quorate.DefineTask[int, int](fmt.Sprint("task", number), forADay))
	}
	var runs atomic.Int64
	stop := startApp(t, appOf(func(_ context.Context, job intJob) (int, error) {
		if count := runs.Add(1); count < jobs && count%200 == 0 {
			p.disconnect()
		}
		if job.Body%5 == 0 {
			job.Tx().Increment("commits", 1)
		}
		return job.Body, nil
	}, tasks...), q, &quorate.RunOptions{Concurrency: 4})
	handles := make([]*quorate.Handle[int], jobs)
	atOnce(jobs, func(n int) { handles[n] = must(tasks[n%len(tasks)].On(direct).Submit(ctx, n, nil)) })
	for n, handle := range handles {
		equal(t, must(handle.Result(within(t, patience))), n)
	}
	is(t, stop(), nil)
	equal(t, string(must(direct.Get(ctx, "commits"))), fmt.Sprint(jobs/5))
}

// It is not parallel, because it looks at all goroutines.
func TestAnAppLeavesNoGoroutineAndNoPort(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	address := listener.Addr().String()
	listener.Close()
	prober := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	url := quoratetest.Start(t)
	direct := connect(t, url, nil)
	handle := must(orders.On(direct).Submit(ctx, 1, nil))
	started := make(chan struct{}, 2)
	app := appOf(func(ctx context.Context, _ intJob) (string, error) {
		started <- struct{}{}
		<-ctx.Done()
		return "", nil
	}, orders, mails)
	quorate.AddSchedule(app, mails, quorate.Schedule{Name: "rare", Cron: "@yearly", Body: 1})
	for _, want := range []error{nil, quorate.ErrClosed} {
		q := connect(t, url, nil)
		stop := startApp(t, app, q, &quorate.RunOptions{Concurrency: 2, Grace: -1, HealthAddress: address})
		<-started
		silent := must(net.Dial("tcp", address))
		defer silent.Close()
		for method, answer := range map[string]string{"GET": "200 ok\n", "HEAD": "200 ", "POST": "405 use GET or HEAD\n"} {
			reply := must(prober.Do(must(http.NewRequest(method, "http://"+address+"/livez", nil))))
			equal(t, fmt.Sprintf("%d %s", reply.StatusCode, must(io.ReadAll(reply.Body))), answer)
			reply.Body.Close()
		}
		if want != nil {
			q.Close()
		}
		is(t, stop(), want)
		eventually(t, func() bool {
			buffer := make([]byte, 1<<20)
			for _, stack := range strings.Split(string(buffer[:runtime.Stack(buffer, true)]), "\n\n") {
				isOfLibrary := strings.Contains(stack, "quorate/client/go.") || strings.Contains(stack, "net/http.")
				if isOfLibrary && !strings.Contains(stack, ".startConn.") {
					return false
				}
			}
			return true
		})
		info := must(handle.Info(ctx))
		equal(t, []any{info.State, info.Failures}, []any{quorate.JobReady, 0})
	}
}

func TestAHandlerLendsItsSlotWhileItWaitsForResults(t *testing.T) {
	q := client(t)
	app := appOf(repeatX, mails)
	quorate.AddHandler(app, orders, func(ctx context.Context, _ intJob) (string, error) {
		results := make([]string, 8)
		var waits sync.WaitGroup
		for at := range results {
			mail := must(mails.On(q).Submit(ctx, 1, &quorate.PublishOptions{Key: "in turn"}))
			waits.Go(func() { results[at], _ = mail.Result(ctx) })
		}
		waits.Wait()
		return strings.Join(results, ""), nil
	}, nil)
	startApp(t, app, q, nil)
	result, err := must(orders.On(q).Submit(ctx, 1, nil)).Result(within(t, patience))
	is(t, err, nil)
	equal(t, result, "xxxxxxxx")
}
