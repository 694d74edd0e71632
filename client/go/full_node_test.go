package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestAFullNodeStillReportsADuplicateAndStartsAWorker(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t, "--max-memory=128m"), nil)
	task := quorate.NewTask[[]byte, any](q, "orders")
	ids := map[*quorate.PublishOptions]int64{{Name: "order:7"}: 0, {ID: "order:8"}: 0}
	for options := range ids {
		ids[options] = must(task.Submit(ctx, nil, options)).ID()
	}
	body := make([]byte, 1<<20)
	number := 0
	eventually(t, func() bool {
		number++
		name := fmt.Sprint("filler", number)
		return q.Set(ctx, name, body, nil) != nil &&
			errors.Is(errOf(task.Submit(ctx, body, &quorate.PublishOptions{Name: name})), quorate.ErrFull)
	})
	for options, id := range ids {
		handle := must(task.Submit(ctx, body, options))
		isDuplicate, isKnown := handle.Duplicate()
		equal(t, []any{handle.ID(), isDuplicate, isKnown}, []any{id, true, true})
		equal(t, must(task.Publish(ctx, body, options)), id)
		equal(t, must(task.PublishFull(ctx, body, options)), quorate.Publication{ID: id, Duplicate: true})
	}
	handler := func(context.Context, *quorate.Job[int]) (any, error) { return nil, nil }
	is(t, quorate.DefineTask[int, any]("new", forADay).On(q).Work(ctx, handler, untilEmpty), nil)
	again := must(quorate.DefineTask[[]byte, any]("orders", forADay).On(q).Submit(ctx, body, &quorate.PublishOptions{Name: "order:7"}))
	equal(t, again.ID(), must(task.Find(ctx, "order:7")).ID())
}
