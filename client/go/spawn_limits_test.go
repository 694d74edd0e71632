package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestNoChildIsPublishedUnlessAllFit(t *testing.T) {
	t.Parallel()
	errFits := errors.New("the children fit")
	// This hook stands in for 10,000 publications.
	hook := quorate.Hook{Publish: func(context.Context, string, map[string]string, func(context.Context) error) error { return errFits }}
	url := quoratetest.Start(t)
	q := connect(t, url, nil)
	children := quorate.NewTask[[]byte, any](connect(t, url, &quorate.Options{Hooks: []quorate.Hook{hook}}), "children")
	for at, c := range []struct {
		steps, stepBytes, children, lastBodyBytes int
		name, reason                              string
	}{
		// The sleep and the single child are entries too.
		{children: 9998, reason: errFits.Error()},
		{children: 9999, reason: "at most 10000 steps, signals and children, and this one would have 10001"},
		{steps: 16, children: 9982, reason: errFits.Error()},
		{steps: 16, children: 9983, reason: "would have 10001"},
		{steps: 4, stepBytes: 1_000_000, children: 9000, name: strings.Repeat("n", 240), reason: "at most 8388608 bytes"},
		{children: 300, lastBodyBytes: 8<<20 + 1, name: "photo", reason: `the body of "photo 299" has 8388609 bytes`},
		{children: 1001, name: strings.Repeat("n", 252), reason: "not 257"},
		{children: 400, name: "single", reason: `"single 300" is used twice`},
	} {
		parents := quorate.NewTask[int, any](q, fmt.Sprint("parents", at))
		parent := must(parents.Submit(ctx, 0, nil))
		handler := func(ctx context.Context, job *quorate.Job[int]) (any, error) {
			for step := range c.steps {
				must(quorate.Step(ctx, job.Delivery, fmt.Sprint(step), func(context.Context) ([]byte, error) {
					return make([]byte, c.stepBytes), nil
				}))
			}
			if err := job.Sleep(ctx, "pause", time.Hour); err != nil {
				return nil, err
			}
			must(quorate.NewTask[int, any](q, "singles").Spawn(ctx, job.Delivery, "single 300", 0, nil))
			bodies := append(make([][]byte, c.children-1), make([]byte, c.lastBodyBytes))
			_, err := children.SpawnMany(ctx, job.Delivery, c.name, bodies, nil)
			if err == errFits { // Children that were not published take no room.
				_, err = children.SpawnMany(ctx, job.Delivery, "others", bodies, nil)
			}
			return nil, quorate.Reject(err)
		}
		is(t, parents.Work(ctx, handler, untilEmpty), nil)
		must(parent.Signal(ctx, "pause", nil))
		is(t, parents.Work(ctx, handler, untilEmpty), nil)
		is(t, errOf(parent.Result(within(t, patience))), quorate.ErrJobFailed, c.reason)
	}
}
