package quorate_test

import (
	"context"
	"errors"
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
		"removed without a trace": func(q *quorate.Client, id string) {
			must(q.Do(ctx, "QSET", topic, "HISTORY", "OFF"))
			must(q.Do(ctx, "QREMOVE", topic, id))
		},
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
			err := <-outcomes
			equal(t, err == nil, end == "committed")
			equal(t, errors.Is(err, quorate.ErrInDoubt), end == "removed without a trace")
		})
	}
}

func TestAPlainJobThatWasRemovedBeforeItsAckDoesNotSucceed(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	id := must(quorate.NewTopic[int](direct, "jobs").Publish(ctx, 1, nil))
	outcomes := make(chan error, 1)
	background(t, func(running context.Context) error {
		return quorate.NewTopic[int](q, "jobs").Work(running, func(_ context.Context, job intJob) error {
			job.OnOutcome(func(err error) { outcomes <- err })
			p.replies.Lock() // The news of the removal does not arrive.
			return errOf(direct.Do(ctx, "QREMOVE", "jobs", id))
		}, nil)
	})
	eventually(t, func() bool { return p.requests.count("ACK") > 0 })
	p.replies.Unlock()
	is(t, <-outcomes, quorate.ErrJobLost)
}
