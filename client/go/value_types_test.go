package quorate_test

import (
	"context"
	"sync"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

// tryType runs two jobs with a step of the type R, and two with such a result. It checks how many
// functions have run, and that the one warning with this text, if any, came before them.
func tryType[R any](t *testing.T, wantRuns int, text string) {
	t.Run("", func(t *testing.T) { runWithType[R](t, wantRuns, text) })
}

func runWithType[R any](t *testing.T, wantRuns int, text string) {
	q, log := onSharedNode(t)
	runs, wantWarnings := 0, min(len(text), wantRuns, 1)
	work := func(context.Context) (zero R, err error) {
		runs++
		equal(t, log.count("may make its job a dead letter: "+text), wantWarnings)
		return zero, nil
	}
	options := quorate.TaskOptions{Keep: time.Hour}
	steps, results := quorate.DefineTask[int, int](newTopic(t), options).On(q), quorate.DefineTask[int, R](newTopic(t)+"r", options).On(q)
	for range 2 {
		ofStep, ofResult := must(steps.Submit(ctx, 0, nil)), must(results.Submit(ctx, 0, nil))
		is(t, steps.Work(ctx, func(ctx context.Context, job intJob) (int, error) {
			return 0, errOf(quorate.Step(ctx, job.Delivery, "charge", work))
		}, untilEmpty), nil)
		is(t, results.Work(ctx, func(ctx context.Context, _ intJob) (R, error) { return work(ctx) }, untilEmpty), nil)
		for _, err := range []error{errOf(ofStep.Result(ctx)), errOf(ofResult.Result(ctx))} {
			if wantRuns == 0 {
				is(t, err, quorate.ErrJobFailed, text)
			} else {
				is(t, err, nil)
			}
		}
	}
	equal(t, runs, wantRuns)
}

func TestATypeIsCheckedBeforeItsFunctionRuns(t *testing.T) {
	t.Parallel()
	type sound struct {
		sync.Mutex
		At     time.Time
		Next   map[int]*sound
		Extra  any
		Cancel func() `json:"-"`
	}
	tryType[*sound](t, 4, "")
	tryType[struct{ Done chan int }](t, 0, "at .Done, json: unsupported type: chan int")
	tryType[*struct{ Cancel func() }](t, 4, "at .Cancel, json: unsupported type: func()")
	tryType[struct{ Cause error }](t, 4, "at .Cause, the interface error")
	tryType[[]map[[2]int]int](t, 4, "JSON cannot hold the keys")
	tryType[parcel](t, 4, "the field secret")
}
