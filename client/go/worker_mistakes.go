package quorate

// Mistakes in a handler. One that would commit a wrong result makes the job a dead letter first.

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// locksOfHandlers maps each held lock of Client.Lock that a handler has taken to the value of handlerOf.
var locksOfHandlers sync.Map

// handlerOf returns the job of the caller. If its handler passes another context, it returns the name of the
// goroutine instead. Outside of handlers, it returns nil.
func handlerOf(ctx context.Context) any {
	if job := jobIn(ctx); job != nil {
		return job
	}
	if process.hasJobs() && isOnHandlersGoroutine() {
		return goroutineName()
	}
	return nil
}

func goroutineName() string {
	var stack [32]byte // It begins like "goroutine 17 [running]".
	name, _, _ := bytes.Cut(stack[:runtime.Stack(stack[:], false)], []byte("["))
	return string(name)
}

// addClientLocks adds those that the handler holds now.
func (d *Delivery) addClientLocks(locks []*Lock) []*Lock {
	var goroutine string
	for lock, taker := range locksOfHandlers.Range {
		if _, isGoroutine := taker.(string); isGoroutine && goroutine == "" {
			goroutine = goroutineName()
		}
		if (taker == d || taker == goroutine) && !slices.Contains(locks, lock.(*Lock)) {
			locks = append(locks, lock.(*Lock))
		}
	}
	return locks
}

// noteRead takes each request of the handler, and remembers under which locks a key was last read.
func (d *Delivery) noteRead(words []string) {
	if len(words) < 2 {
		return
	}
	keys := words[1:2]
	switch strings.ToUpper(words[0]) {
	case "MGET", "EXISTS":
		keys = words[1:]
	case "GET", "GETV", "HGET", "HMGET", "HGETALL", "HGETV":
	default:
		return
	}
	locks := d.addClientLocks(nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, key := range keys {
		if locks == nil {
			delete(d.readUnder, key)
		} else if d.readUnder == nil {
			d.readUnder = map[string][]*Lock{key: locks}
		} else {
			d.readUnder[key] = locks
		}
	}
}

// checkReleased rejects the job if a lock of the client was to guard the transaction, but has ended too early.
func (d *Delivery) checkReleased(draft txDraft) error {
	locks := slices.Clip(draft.clientLocks)
	d.mu.Lock()
	for _, command := range draft.commands {
		if words := command.words; len(words) > 1 && d.readUnder[words[1]] != nil && !slices.Contains(draft.watched, words[1]) {
			locks = append(locks, d.readUnder[words[1]]...)
		}
	}
	d.mu.Unlock()
	for _, lock := range locks {
		if lock.isReleased.Load() {
			return d.guard.reject("job.Tx depends on the lock %q, which was released before the commit; "+
				"take it with job.Lock, which holds it until then", lock.name)
		}
	}
	return nil
}

// isOwnTopic reports whether the job holds its name in this topic. A dead letter does so where it has died.
func (d *Delivery) isOwnTopic(topic string) bool {
	return topic == cmp.Or(orZero(d.DeadLetter).Topic, d.lease.topic)
}

// checkOwnName rejects the job if a transaction would publish it again. Its chain of jobs would end there.
func (d *Delivery) checkOwnName(ctx context.Context, words []string) error {
	if !isPub(words) || !d.isOwnTopic(words[1]) {
		return nil
	}
	name, own := cmp.Or(pubOption(words, "NAME"), pubOption(words, "ID")), d.lease.row.Text("name")
	isOwn := name != "" && name == own
	if name != "" && own == "" && pubOption(words, "ID") != "" { // A delivery does not show the ID of its job.
		id, _ := call[int64](ctx, d.worker.client, read("QFIND", words[1], name))
		isOwn = id == d.lease.row.Int("first_id")
	}
	if isOwn {
		return d.rejectOwnName(name)
	}
	return nil
}

func (d *Delivery) rejectOwnName(name string) error {
	return d.guard.reject("the job publishes a job with its own name %q, which would be dropped as a duplicate; "+
		"give each successor a name of its own, for example with a sequence number", name)
}

// checkNotLate refuses a use of the job after its handler has returned. Most calls of a transaction cannot
// return that error, so the first one is logged.
func (d *Delivery) checkNotLate(what string) error {
	if !d.hasSucceeded.Load() {
		return nil
	}
	err := fmt.Errorf("%s came after the handler had returned, and has no effect; wait for each goroutine that uses the job", what)
	if !d.hasWarned.Swap(true) {
		d.lease.log().ErrorContext(d.lease.logContext(), "quorate: "+err.Error())
	}
	return invalid("%w", err)
}

// checkUnsent reports a job that may wait for the answer to a request that it has not sent.
func (d *Delivery) checkUnsent(wait error) {
	if topic := d.tx.firstRecipient(); topic != "" {
		const text = "a job waits, but job.Tx has a message that is sent only when the job finishes. " +
			"To send it before the wait, add it inside a step: " +
			`quorate.Step(ctx, job.Delivery, "send", func(ctx context.Context) (any, error) { ` +
			"return nil, topic.PublishTx(ctx, job.Tx(), body, nil) })"
		d.worker.warnOnce(text, "job", d.ID, "wait", detail(wait), "message_for", topic)
	}
}
