package quorate

import (
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// removals passes the news of removed jobs (CLIENT REMOVALS) to the workers of a client.
type removals struct {
	mu      sync.Mutex
	inboxes map[*removalInbox]struct{}
}

type removalInbox struct {
	source
	arrived  chan struct{}
	receipts []string
}

func (r *removals) listen(from source) *removalInbox {
	inbox := &removalInbox{source: from, arrived: make(chan struct{}, 1)}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.inboxes == nil {
		r.inboxes = map[*removalInbox]struct{}{}
	}
	r.inboxes[inbox] = struct{}{}
	return inbox
}

func (r *removals) leave(inbox *removalInbox) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.inboxes, inbox)
}

// take returns id@attempt of each job that was removed since the last call.
func (r *removals) take(inbox *removalInbox) (receipts []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	receipts, inbox.receipts = inbox.receipts, nil
	return receipts
}

func (r *removals) onPush(push any) {
	words := wire.As[[]any](push)
	if len(words) < 5 || wire.Text(words[0]) != "removed" {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for inbox := range r.inboxes {
		if inbox.topic == wire.Text(words[1]) && inbox.groupName() == wire.Text(words[2]) {
			inbox.receipts = append(inbox.receipts, receiptOf(words[3:]))
			select {
			case inbox.arrived <- struct{}{}:
			default:
			}
		}
	}
}
