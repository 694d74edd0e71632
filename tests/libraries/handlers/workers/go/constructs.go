package main

// What the generated handlers call.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const stallTime = 500 * time.Millisecond

type work = func(context.Context) error

var raised sync.Map

func nothing(context.Context) error { return nil }

// bare removes the numbers of rounds from a name.
func bare(name string) string {
	name, _, _ = strings.Cut(name, ".")
	return name
}

func resultOf(child string) string {
	name := bare(child)
	size := []int{1017, 10, 2000, 1018, 70_000}[(name[len(name)-1]-'0')%5]
	return name + strings.Repeat("_", size-len(name))
}

func expect(job *quorate.Delivery, expected, value string, err error) error {
	if err == nil && value != expected {
		report("wrong", job, fmt.Sprintf("%q instead of %q", value, expected))
	}
	return err
}

func step(ctx context.Context, job *quorate.Delivery, name string, body work) error {
	value, err := quorate.Step(ctx, job, name, func(ctx context.Context) (string, error) {
		return bare(name), body(ctx)
	})
	return expect(job, bare(name), value, err)
}

func waitFor(ctx context.Context, job *quorate.Delivery, name string, timeout time.Duration) error {
	value, err := quorate.WaitFor[string](ctx, job, name, timeout)
	return expect(job, bare(name), value, err)
}

type family struct {
	parent   *quorate.Delivery
	names    []string
	children []*quorate.Child[string]
}

func newFamily(parent *quorate.Delivery, names ...string) *family {
	return &family{parent, names, make([]*quorate.Child[string], len(names))}
}

func (f *family) spawns() []work {
	return spawnsOf(f, quorate.NewTask[[]byte, string](client, f.parent.Topic+":children"))
}

func (f *family) taskSpawns() []work { return spawnsOf(f, taskOf(f.parent.Topic+":children")) }

func spawnsOf[T string | []byte](f *family, task *quorate.Task[T, string]) (calls []work) {
	for at, name := range f.names {
		calls = append(calls, func(ctx context.Context) (err error) {
			f.children[at], err = task.Spawn(ctx, f.parent, name, T(name), nil)
			return err
		})
	}
	return calls
}

func (f *family) spawned() (children []quorate.Spawned) {
	for _, child := range f.children {
		children = append(children, child)
	}
	return children
}

func (f *family) results() (calls []work) {
	for at, child := range f.children {
		calls = append(calls, func(ctx context.Context) error {
			value, err := child.Result(ctx)
			return expect(f.parent, resultOf(f.names[at]), value, err)
		})
	}
	return calls
}

func firstTime(job *quorate.Delivery, name string) bool {
	_, wasRaised := raised.LoadOrStore([2]string{job.Topic, name}, true)
	return !wasRaised
}

func rounds(job *quorate.Delivery) iter.Seq[int] {
	return func(yield func(int) bool) {
		for number := 0; yield(number); number++ {
			switch number {
			case 50:
				report("loops", job, "")
			case 12_000:
				report("spins", job, "")
			}
		}
	}
}

func stall(ctx context.Context, job *quorate.Delivery) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	report("stalls", job, "")
	defer report("stalled", job, "")
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(stallTime):
	}
	if _, isOver := ended.Load(job); !isOver {
		report("outlasted", job, "")
	}
	return nil
}

func hang(ctx context.Context, job *quorate.Delivery) error {
	if ctx.Err() == nil {
		report("hangs", job, "")
	}
	<-ctx.Done()
	return ctx.Err()
}

func start(ctx context.Context, branches []work) <-chan error {
	results := make(chan error, len(branches))
	for _, branch := range branches {
		go func() {
			// Like a deferred Done of a WaitGroup, this also runs after runtime.Goexit.
			err := errors.New("a goroutine has ended without a result")
			defer func() { results <- err }()
			err = branch(ctx)
		}()
	}
	return results
}

func eachOf(ctx context.Context, calls ...work) error {
	for _, call := range calls {
		if err := call(ctx); err != nil {
			return err
		}
	}
	return nil
}

func allOf(ctx context.Context, branches ...work) (err error) {
	results := start(ctx, branches)
	for range branches {
		err = errors.Join(err, <-results)
	}
	return err
}

func firstOf(ctx context.Context, branches ...work) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return <-start(ctx, branches)
}

// groupOf works like the package errgroup.
func groupOf(ctx context.Context, branches ...work) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := start(ctx, branches)
	for range branches {
		if err = cmp.Or(err, <-results); err != nil {
			cancel()
		}
	}
	return err
}

func inBackground(ctx context.Context, body work) error {
	start(ctx, []work{body})
	return nil
}

func withDeferred(ctx context.Context, body, cleanup work) (err error) {
	defer func() { err = cmp.Or(cleanup(ctx), err) }()
	return body(ctx)
}

func withTimeout(ctx context.Context, timeout time.Duration, body work) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return body(ctx)
}

func withCancelAfter(ctx context.Context, delay time.Duration, body work) error {
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(delay, cancel)
	return body(ctx)
}

func withCancelled(ctx context.Context, body work) error {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return body(ctx)
}

func withoutCancel(ctx context.Context, body work) error {
	return body(context.WithoutCancel(ctx))
}
