package quorate

// Invariants:
//   - A commit waits only until the goroutines that can run have had their turn, never for the cluster.
//   - If the cluster refuses a batch, each of its commits is sent again alone. So no job gets the error
//     of another one.

import (
	"context"
	"runtime"
	"slices"
	"sync"
)

const (
	// A full node admits a whole batch with the share of its most urgent job, so batches are small.
	batchedResultBytesMax = 1 << 10
	batchedJobsMax        = 64
	// With fewer slots, so few jobs end together that the wait for them costs more than it saves.
	batchingSlotsMin = 16
)

// commitBatches sends the commits of jobs that end together as one transaction, which costs the
// cluster less. The jobs must have one topic.
type commitBatches struct {
	mu   sync.Mutex
	open *commitBatch
	// If it is set, the first job of a batch calls it to let others join, in the place of runtime.Gosched.
	yield func()
}

// A commitBatch is sent by its first job. The others may read it when done is closed.
type commitBatch struct {
	request  request
	jobs     int
	commands int
	onQueued []func()
	done     chan struct{}
	replies  []any
	err      error
}

// exec has the effect and the replies of sending own, which is an EXEC of count commands without watched keys.
func (b *commitBatches) exec(ctx context.Context, c *Client, own *request, count int) ([]any, error) {
	batch, first := b.join(own, count)
	if first == 0 {
		b.gather(batch)
		batch.replies, batch.err = c.exec(ctx, &batch.request)
		close(batch.done)
	}
	<-batch.done
	own.mayHaveRun = batch.request.mayHaveRun
	switch err := batch.err; {
	case err == nil:
		return batch.replies[first : first+count], nil
	case batch.jobs > 1 && (lacksRoom(err) || codeOf(err) != "" && !isTransient(err)):
		return c.exec(ctx, own)
	default:
		return nil, err
	}
}

// join returns a batch with the commands of own, and the position of the first one.
func (b *commitBatches) join(own *request, count int) (*commitBatch, int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	batch := b.open
	if batch == nil || batch.jobs == batchedJobsMax {
		batch = &commitBatch{request: *own, done: make(chan struct{})}
		batch.request.words = slices.Clip(own.words)
		b.open = batch
	} else {
		batch.request.words = append(batch.request.words, own.words[2:]...) // Without "EXEC 0".
	}
	if own.onQueued != nil {
		batch.onQueued = append(batch.onQueued, own.onQueued)
	}
	first := batch.commands
	batch.jobs++
	batch.commands += count
	return batch, first
}

// gather lets other jobs join a batch, and then closes it.
func (b *commitBatches) gather(batch *commitBatch) {
	b.mu.Lock()
	yield := b.yield
	b.mu.Unlock()
	if yield == nil {
		yield = runtime.Gosched
	}
	yield()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == batch {
		b.open = nil
	}
	batch.request.onQueued = func() {
		for _, onQueued := range batch.onQueued {
			onQueued()
		}
	}
}
