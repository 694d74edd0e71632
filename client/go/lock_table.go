package quorate

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// lockTable has the locks of a client that are not released yet.
type lockTable struct {
	mu   sync.Mutex
	held map[grant]*Lock
	// The cluster gives an owner the same token again, so one release would end two holds.
	// Therefore an owner has one request for a lock at a time, with its clean-up.
	claims map[claim]chan struct{}
}

type grant struct {
	name  string
	token int64
}

type claim struct{ name, owner string }

func (t *lockTable) add(l *Lock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held[grant{l.name, l.token}] = l
}

func (t *lockTable) remove(l *Lock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.held, grant{l.name, l.token})
}

func (t *lockTable) all() []*Lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.held))
}

func (t *lockTable) onPush(push any) {
	t.mu.Lock()
	l := t.held[grant{wire.Text(wire.At(push, 1)), wire.As[int64](wire.At(push, 2))}]
	t.mu.Unlock()
	if l != nil && wire.Text(wire.At(push, 0)) == "lost" {
		l.lease.lose("its lease expired, or another client released it")
	}
}

func (c *Client) claim(ctx context.Context, key claim, mayWait bool) error {
	for t := &c.locks; ; {
		t.mu.Lock()
		ended := t.claims[key]
		if ended == nil {
			t.claims[key] = make(chan struct{})
		}
		t.mu.Unlock()
		switch {
		case ended == nil:
			return nil
		case !mayWait:
			return ErrLocked
		case !c.wait(ctx, &request{}, ended, nil):
			return c.interruption(ctx, &request{})
		}
	}
}

func (t *lockTable) unclaim(key claim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ended := t.claims[key]; ended != nil {
		close(ended)
		delete(t.claims, key)
	}
}
