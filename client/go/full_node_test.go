package quorate_test

import (
	"errors"
	"fmt"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestAFullNodeStillReportsADuplicateAtLevel5(t *testing.T) {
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
}
