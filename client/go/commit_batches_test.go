package quorate_test

import (
	"context"
	"sync/atomic"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
)

func TestJobsThatEndTogetherShareACommitButNoError(t *testing.T) {
	const jobs, removed = 6, 2
	for trouble, wantExecs := range map[string]int{"none": 1, "a removed job": 1 + jobs, "a lost reply": 2 + jobs} {
		t.Run(trouble, func(t *testing.T) {
			q, direct, p := withProxy(t, nil)
			task := quorate.DefineTask[int, int]("doubles", forADay)
			var handles []*quorate.Handle[int]
			for number := range jobs {
				handles = append(handles, must(task.On(direct).Submit(ctx, number, nil)))
			}
			var execsBefore int
			isSending := make(chan struct{})
			beforeSending := func() {
				switch execsBefore = p.requests.count("EXEC"); trouble {
				case "a removed job":
					must(handles[removed].Cancel(ctx, nil))
				case "a lost reply":
					p.replies.Lock()
				}
				close(isSending)
			}
			var calls, outcomes atomic.Int64
			var hasFailed [jobs]atomic.Bool
			app := quorate.NewApp()
			quorate.AddHandler(app, task, func(_ context.Context, job intJob) (int, error) {
				calls.Add(1)
				job.GatherCommits(jobs, beforeSending)
				job.OnOutcome(func(err error) {
					hasFailed[job.Body].Store(err != nil)
					outcomes.Add(1)
				})
				return 2 * job.Body, nil
			}, nil)
			background(t, func(ctx context.Context) error { return app.Run(ctx, q, &quorate.RunOptions{Concurrency: 16}) })

			<-isSending
			if trouble == "a lost reply" {
				must(handles[0].Result(ctx))
				p.disconnect()
				p.replies.Unlock()
			}
			eventually(t, func() bool { return outcomes.Load() == jobs })
			equal(t, []int{p.requests.count("EXEC") - execsBefore, int(calls.Load())}, []int{wantExecs, jobs})
			for number, handle := range handles {
				isRemoved := trouble == "a removed job" && number == removed
				equal(t, hasFailed[number].Load(), isRemoved)
				if !isRemoved {
					equal(t, must(handle.Result(ctx)), 2*number)
				}
			}
		})
	}
}
