package quorate

import "sync"

const (
	pendingCountMax = 256
	pendingBytesMax = 4 << 20
)

// pendingResults counts the results of an app that are committing while their slots run the next jobs.
type pendingResults struct {
	mu        sync.Mutex
	count     int
	sizeBytes int
	refused   int // So many have found no room. Later jobs must then wait in their slots.
}

// A pendingResult belongs to the goroutine that answers its delivery.
type pendingResult struct {
	all       *pendingResults
	sizeBytes int
	freeSlot  func() // Follows the sending of the commit, so that the next FETCH cannot pass it.
	isRefused bool
}

// tryStart returns nil if the job must keep its slot.
func (p *pendingResults) tryStart(sizeBytes int, freeSlot func()) *pendingResult {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.refused > 0 || p.count >= pendingCountMax || p.sizeBytes+sizeBytes > pendingBytesMax {
		return nil
	}
	p.count++
	p.sizeBytes += sizeBytes
	return &pendingResult{all: p, sizeBytes: sizeBytes, freeSlot: freeSlot}
}

func (r *pendingResult) noteRefusal() {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	if !r.isRefused {
		r.isRefused = true
		r.all.refused++
	}
}

func (r *pendingResult) end() {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.all.count--
	r.all.sizeBytes -= r.sizeBytes
	if r.isRefused {
		r.all.refused--
	}
}
