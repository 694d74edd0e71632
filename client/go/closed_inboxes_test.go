package quorate_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func TestNoMessageMeansAClosedInbox(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := newTopic(t)
	task := quorate.DefineTask[int, []string](topic, forADay).On(q)
	handler := func(ctx context.Context, job intJob) (got []string, _ error) {
		for round, timeout := range []time.Duration{day, 0, day} {
			message, ok, err := quorate.ReceiveOrClose[string](ctx, job.Delivery, fmt.Sprint(round), timeout)
			if err != nil {
				return nil, err
			}
			got = append(got, fmt.Sprint(message, ok))
		}
		return got, job.Sleep(ctx, "closed", day)
	}
	handle := must(task.Submit(ctx, 0, nil))
	// The first receive has timed out before its message comes.
	receipt := fmt.Sprint(handle.ID(), "@1")
	must(q.Do(ctx, "FETCH", topic))
	must(q.Do(ctx, "QWAIT", topic, receipt, "INBOX", "0", "TIMEOUT", 0))
	must(q.Do(ctx, "NACK", topic, receipt, "DELAY", 0))
	for _, id := range []string{"a", "b"} {
		must(handle.Send(ctx, id, &quorate.SendOptions{ID: id}))
		is(t, handle.TimeOutReceive(ctx), nil)
	}
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	equal(t, must(handle.Info(ctx)).InboxClosed, true)
	is(t, errOf(handle.Send(ctx, "late", nil)), quorate.ErrNotFound)
	equal(t, must(handle.Send(ctx, "a", &quorate.SendOptions{ID: "a"})), false)
	must(handle.Signal(ctx, "closed", nil))
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	equal(t, must(handle.Result(ctx)), []string{"atrue", "btrue", "false"})

	handle = must(task.Submit(ctx, 0, nil))
	must(handle.Send(ctx, true, nil))
	is(t, task.Work(ctx, handler, untilEmpty), nil)
	advice := fmt.Sprintf("quorate job reopen '%s' %d '0'", topic, handle.ID())
	equal(t, strings.Contains(must(handle.Info(ctx)).Reason, advice), true)
}
