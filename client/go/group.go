package quorate

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"
)

// group counts running work. Unlike with a WaitGroup, work may begin during the wait.
type group struct {
	mu      sync.Mutex
	running int
	over    chan struct{} // Set by finish.
}

// enter returns false if the group has finished.
func (g *group) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.over != nil && g.running == 0 {
		return false
	}
	g.running++
	return true
}

func (g *group) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 && g.over != nil {
		close(g.over)
	}
}

// start runs work in a goroutine, unless the group has finished.
func (g *group) start(work func()) bool {
	if !g.enter() {
		return false
	}
	go func() {
		defer g.leave()
		work()
	}()
	return true
}

// finish returns a channel that is closed as soon as nothing runs. After that, nothing begins.
func (g *group) finish() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.over == nil {
		g.over = make(chan struct{})
		if g.running == 0 {
			close(g.over)
		}
	}
	return g.over
}

// await returns false if ctx ends first.
func await(ctx context.Context, event <-chan struct{}) bool {
	select {
	case <-event:
		return true
	case <-ctx.Done():
		return false
	}
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

func jitter(d time.Duration) time.Duration { return d + rand.N(d/4+1) }

func backoff(failures int) time.Duration { return jitter(12 * time.Millisecond << min(failures, 5)) }

// A turn is a mutex whose wait ends with a context. The zero value is free.
type turn struct {
	once  sync.Once
	taken chan struct{}
}

func (t *turn) take(ctx context.Context) error {
	t.once.Do(func() { t.taken = make(chan struct{}, 1) })
	if err := contextError(ctx); err != nil {
		return err
	}
	select {
	case t.taken <- struct{}{}:
		return nil
	case <-ctx.Done():
		return contextError(ctx)
	}
}

func (t *turn) give() { <-t.taken }

var errGoexitInHook = errors.New("a hook has called runtime.Goexit")

// together makes so many calls at the same time, and returns the first error. A panic of a hook goes on
// in the caller's goroutine, where it fails the job and not the process.
func together(count int, call func(at int) error) error {
	if count == 1 {
		return call(0)
	}
	var all group
	errs, panics := make([]error, count), make([]error, count)
	for at := range count {
		all.start(func() {
			defer func() {
				if cause := recover(); cause != nil {
					panics[at] = panicError(cause)
				}
			}()
			errs[at] = errGoexitInHook
			errs[at] = call(at)
		})
	}
	<-all.finish()
	if cause := cmp.Or(panics...); cause != nil {
		panic(cause)
	}
	return cmp.Or(errs...)
}
