package quorate

import (
	"context"
	"sync"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// A replay holds back the progress that a handler reports while it repeats stored calls.
// Otherwise the progress would begin again at each delivery.
type replay struct {
	mu       sync.Mutex
	isOver   bool
	held     string      // The last report, or "".
	toReplay []*JobEntry // The stored calls that the handler may not have reached. It is nil before a report.
	joined   map[string]bool
}

func (r *replay) noteJoin(children []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range children {
		r.joined[name] = true
	}
}

// holdBack returns false if the report must be written now.
func (r *replay) holdBack(report string, store *stepStore, guard *callGuard) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isOver {
		return false
	}
	if r.toReplay == nil {
		r.toReplay = store.all()
	}
	guard.withOverlap(func(o *rules.Overlap) {
		for len(r.toReplay) > 0 && r.hasReached(r.toReplay[0], o) {
			r.toReplay = r.toReplay[1:]
		}
	})
	if len(r.toReplay) == 0 {
		r.isOver, r.held = true, ""
		return false
	}
	r.held = report
	return true
}

func (r *replay) hasReached(stored *JobEntry, calls *rules.Overlap) bool {
	if stored.Kind == "child" && stored.isClosed() {
		return r.joined[stored.Name]
	}
	return stored.Kind == "message" || calls.IsClaimed(stored.Name)
}

// end writes the last report. It precedes new work, and follows the handler. Without a replay, r is nil.
func (r *replay) end(ctx context.Context, p *progress) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock() // A newer report must not overtake this one.
	if r.held != "" {
		if err := p.store(ctx, r.held); err != nil && ctx.Err() == nil {
			p.lease.log().Warn("quorate: the progress of a job is not stored", "error", err)
		}
	}
	r.isOver, r.held = true, ""
}
