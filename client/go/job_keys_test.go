package quorate_test

// The keys that belong to a job: its progress, and the copy of a child's long result.

import (
	"context"
	"fmt"
	"regexp"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

// hoursLeft returns -1 for a key that does not expire, and -2 for none.
func hoursLeft(q *quorate.Client, kind string, id int64) int64 {
	left := must(q.Do(ctx, "PTTL", fmt.Sprint("jobs{jobs}:", kind, ":", id))).(int64)
	if left < 0 {
		return left
	}
	return (left + 1_800_000) / 3_600_000
}

func dieWithProgress(ctx context.Context, j *job) (any, error) {
	return nil, quorate.Reject(j.SetProgress(ctx, "half"))
}

// runFamilies runs parents that each read a result of this length, and returns the id of one child.
func runFamilies(t *testing.T, q *quorate.Client, count, length int, inChild func(context.Context, *job) error) (id int64) {
	task, children := quorate.NewTask[int, []byte](q, "jobs"), make(chan int64, 2*count)
	for range count {
		must(task.Publish(ctx, 0, nil))
	}
	stop := background(t, func(ctx context.Context) error {
		return task.Work(ctx, func(ctx context.Context, j *job) ([]byte, error) {
			if j.Body > 0 {
				return make([]byte, j.Body), inChild(ctx, j)
			}
			child := must(task.Spawn(ctx, j.Delivery, "child", length, nil))
			result, err := child.Result(ctx)
			if len(result) == length {
				children <- child.ID()
			}
			return nil, err
		}, &quorate.WorkOptions{Concurrency: 4})
	})
	eventually(t, func() bool { return len(children) >= count })
	is(t, stop(), nil)
	return <-children
}

func TestEachEndOfAJobGivesItsProgressTheLifetimeOfTheResult(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t)
	q := connect(t, url, nil)
	task := quorate.NewTask[int, any](connect(t, url+"/1", nil), "jobs")
	for _, end := range []func(id int64){
		func(id int64) { must(task.Remove(ctx, id)) },
		func(int64) { must(q.Do(ctx, "PURGE", "jobs.dlq")) },
		func(int64) { must(q.Do(ctx, "QDEL", "jobs.dlq")) },
		func(id int64) {
			must(task.Retry(ctx, id))
			is(t, task.Topic.Work(ctx, pass, untilEmpty), nil)
		},
	} {
		handle := must(task.Submit(ctx, 1, nil))
		is(t, task.Work(ctx, dieWithProgress, untilEmpty), nil)
		equal(t, hoursLeft(q, "progress", handle.ID()), -1)
		end(handle.ID())
		eventually(t, func() bool { return hoursLeft(q, "progress", handle.ID()) == 1 })
		var progress string
		is(t, handle.Progress(ctx, &progress), nil)
		equal(t, progress, "half")
	}
}

func TestTheLongResultOfAChildLastsAnHour(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t)
	q := connect(t, url, nil)
	for _, worker := range []*quorate.Client{q, connect(t, url+"/1", nil)} {
		id := runFamilies(t, worker, 1, 2000, pass)
		equal(t, must(quorate.NewTask[int, []byte](q, "jobs").Handle(id).Result(ctx)), make([]byte, 2000))
		equal(t, hoursLeft(q, "result", id), 1)
	}
}

func TestACommitThatIsTooLargeWithTheCopyGoesWithout(t *testing.T) {
	q := client(t)
	id := runFamilies(t, q, 1, 1_000_000, func(_ context.Context, j *job) error {
		j.Tx().Set("large", make([]byte, 7_000_000), nil)
		return nil
	})
	equal(t, hoursLeft(q, "result", id), -2)
}

func TestAChildNeedsNoRightToTheCopy(t *testing.T) {
	t.Parallel()
	_, url, trusting := startSecureNode(t)
	ops := connect(t, url, trusting)
	for kind, hours := range map[string]int64{"result": 1, "progress": -2} {
		must(ops.Do(ctx, "ACL", "SETUSER", kind, "on", ">a-long-password-too", "~jobs", "~jobs{jobs}:"+kind+":*", "+@read", "+@write"))
		narrow := connect(t, regexp.MustCompile("ops:[^@]+").ReplaceAllString(url, kind+":a-long-password-too"), trusting)
		id := runFamilies(t, narrow, 1, 2000, func(_ context.Context, j *job) error {
			if j.Attempt == 1 {
				return quorate.Postpone(0)
			}
			return nil
		})
		equal(t, hoursLeft(ops, "result", id), hours)
	}
}

func TestABacklogDrainsAlthoughItsCopiesDoNotFit(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t, "--store-max-memory=1m"), nil)
	runFamilies(t, q, 30, 100_000, pass)
	is(t, q.Set(ctx, "large", make([]byte, 500_000), nil), nil)
}
