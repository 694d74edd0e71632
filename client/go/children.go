package quorate

// The removal of jobs together with their children.

import (
	"context"
	"errors"
	"slices"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// removeWithChildren returns how many of the ids it has found. Their children do not count.
func (t *Topic[T]) removeWithChildren(ctx context.Context, forgetsID bool, ids []int64) (count int, err error) {
	walk := func() (err error) {
		count, err = t.removeOneByOne(ctx, forgetsID, ids)
		return err
	}
	atOnce := func() (err error) {
		if count, err = t.removeAtOnce(ctx, forgetsID, ids); errors.Is(err, ErrTooLarge) {
			return walk()
		}
		return err
	}
	err = t.client.level5.choose(atOnce, walk)
	return count, err
}

// removeAtOnce needs one command for each job, because a reply also counts the children.
func (t *Topic[T]) removeAtOnce(ctx context.Context, forgetsID bool, ids []int64) (int, error) {
	// Before FORGET, CHILDREN is the word that an older node refuses.
	options := with([]string{"CHILDREN"}, forgetsID, "FORGET")
	if len(ids) <= 1 {
		count, err := t.changeJobs(ctx, "QREMOVE", ids, options...)
		return min(count, 1), err
	}
	var tx Tx
	// A parent has a lower id than its children, so it does not see them fail.
	for _, id := range slices.Sorted(slices.Values(ids)) {
		tx.add(append([]string{"QREMOVE", t.name, decimal(id)}, options...)...)
	}
	replies, err := t.client.Commit(ctx, &tx)
	count := 0
	for _, reply := range replies {
		if wire.As[int64](reply) > 0 {
			count++
		}
	}
	return count, err
}

// removeOneByOne removes each job before its children, so that it does not see them fail. It misses
// a child that is spawned meanwhile.
func (t *Topic[T]) removeOneByOne(ctx context.Context, forgetsID bool, ids []int64) (int, error) {
	var children []entry
	for _, id := range ids {
		rows, err := call[[]any](ctx, t.client, read("QSTEPS", t.name, decimal(id), "MAXBODY", "0"))
		if err != nil {
			return 0, err
		}
		for _, row := range rows {
			if found := entryOf(row); found.kind == "child" && found.state == "open" {
				children = append(children, found)
			}
		}
	}
	count, err := t.RemoveWith(ctx, &RemoveOptions{ForgetID: forgetsID}, ids...)
	for _, child := range children {
		if err == nil {
			_, err = NewTopic[[]byte](t.client, child.topic).removeWithChildren(ctx, false, []int64{child.id})
		}
	}
	return count, err
}
