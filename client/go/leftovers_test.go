package quorate_test

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func TestARunningAppKeepsNoDataOfFinishedJobs(t *testing.T) {
	q, app := client(t), quorate.NewApp()
	definition := quorate.DefineTask[int, any](newTopic(t), forADay)
	var freed atomic.Int32
	quorate.AddHandler(app, definition, func(ctx context.Context, job intJob) (any, error) {
		data := new([1024]byte)
		runtime.SetFinalizer(data, func(*[1024]byte) { freed.Add(1) })
		job.OnOutcome(func(error) { data[0]++ })
		switch job.Body {
		case 0:
			return data, nil
		case 1:
			return nil, job.Sleep(ctx, "nap", time.Hour)
		}
		return quorate.Step(ctx, job.Delivery, "use", func(context.Context) (any, error) { return data, errDeclined })
	}, nil)
	is(t, definition.On(q).Configure(ctx, quorate.TopicSettings{MaxFailures: 1}), nil)
	for body := range 3 {
		must(definition.On(q).Submit(ctx, body, nil))
	}
	stop := startApp(t, app, q, nil)
	eventually(t, func() bool {
		runtime.GC()
		return freed.Load() == 3
	})
	is(t, stop(), nil)
}

func TestAWorkerSpendsNoGraceOnAJobThatOnlyWaitsForALock(t *testing.T) {
	q, name := client(t), newTopic(t)
	must(q.Lock(ctx, name, nil))
	task := quorate.DefineTask[int, any](name, forADay).On(q)
	handle := must(task.Submit(ctx, 1, nil))
	stop := background(t, func(ctx context.Context) error {
		return task.Work(ctx, func(ctx context.Context, job intJob) (any, error) {
			return nil, errOf(job.Lock(ctx, name))
		}, &quorate.WorkOptions{Grace: time.Hour})
	})
	eventually(t, func() bool { return field(q, "LOCKINFO", name, "waiting") == 1 })
	is(t, stop(), nil)
	info := must(handle.Info(ctx))
	equal(t, []any{info.State, info.Failures}, []any{quorate.JobReady, 0})
}
