package quorate

import (
	"context"
	"sync"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// workerContext is what the deliveries of one handler in a run share.
type workerContext struct {
	HandlerOptions
	source
	client *Client
	task   *topicSetup     // It is nil for a plain topic.
	values context.Context // The parent of each handler's context. It does not end at a stop.
	// handler returns the result to store, or "".
	handler    func(context.Context, *Delivery, []byte) (string, error)
	supply     *supply
	stopping   <-chan struct{}
	requests   *group // The goroutines that talk to the cluster. A stop waits for them.
	committer  committer
	entryCache *entryCache
	tickers    []*ticker
	pending    *pendingResults
	onOutcome  func(*Delivery, rules.Outcome) // It may be nil.
	woken      sync.Map                       // The ids of the jobs that Delivery.wake has made ready.
	warned     sync.Map                       // The texts of warnOnce.
}

// joinRun takes a context that ends at the stop, and what all workers of the run share.
func (w *workerContext) joinRun(ctx context.Context, requests *group, cache *entryCache) {
	// A lock around the run can be released while a handler goes on, so it is no outer lock.
	w.values = withOuterLocks(context.WithoutCancel(ctx), nil)
	w.stopping = ctx.Done()
	w.requests = requests
	w.entryCache = cache
	w.committer = committer{client: w.client, stopping: w.stopping, resultsInHistory: w.ResultsInHistory}
	w.committer.hasBatches = w.Concurrency >= batchingSlotsMin
}

func (w *workerContext) report(event slotEvent) { w.supply.slots.report(event) }

// warnOnce reports a mistake in the handler's code, which each job would repeat.
func (w *workerContext) warnOnce(text string, args ...any) {
	if _, isKnown := w.warned.LoadOrStore(text, nil); !isKnown {
		w.client.log().With("topic", w.topic).Warn("quorate: "+text, args...)
	}
}
