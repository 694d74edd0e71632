package quorate_test

import (
	"context"
	"fmt"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
)

func TestAfterALostReplyOnlyACommittedJobSucceeds(t *testing.T) {
	const topic = "doubles"
	redeliver := func(q *quorate.Client, id string) {
		must(q.Do(ctx, "NACK", topic, id+"@1", "KEEP", "DELAY", 0))
		must(q.Do(ctx, "FETCH", topic))
	}
	for end, interfere := range map[string]func(q *quorate.Client, id string){
		"committed": func(*quorate.Client, string) {},
		"removed":   func(q *quorate.Client, id string) { must(q.Do(ctx, "QREMOVE", topic, id)) },
		"waiting": func(q *quorate.Client, id string) {
			redeliver(q, id)
			must(q.Do(ctx, "NACK", topic, id+"@2", "KEEP", "DELAY", 600_000))
		},
		"finished by another delivery": func(q *quorate.Client, id string) {
			redeliver(q, id)
			must(q.Do(ctx, "ACK", topic, id+"@2"))
		},
	} {
		t.Run(end, func(t *testing.T) {
			q, direct, p := withProxy(t, nil)
			task := quorate.DefineTask[int, int](topic, forADay)
			handle := must(task.On(direct).Submit(ctx, 1, nil))
			execsBefore, outcomes := make(chan int, 1), make(chan error, 1)
			app := quorate.NewApp()
			quorate.AddHandler(app, task, func(_ context.Context, job intJob) (int, error) {
				job.OnOutcome(func(err error) { outcomes <- err })
				p.replies.Lock()
				interfere(direct, fmt.Sprint(handle.ID()))
				execsBefore <- p.requests.count("EXEC")
				return 2, nil
			}, nil)
			background(t, func(ctx context.Context) error { return app.Run(ctx, q, nil) })

			before := <-execsBefore
			eventually(t, func() bool { return p.requests.count("EXEC") > before })
			if end == "committed" {
				must(handle.Result(ctx))
			}
			p.disconnect()
			p.replies.Unlock()
			equal(t, <-outcomes == nil, end == "committed")
		})
	}
}
