package quorate

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// These are waits for the rule Overlap, but have entries of their own kind.
const (
	receiveCall rules.CallKind = "receive"
	closeCall   rules.CallKind = "close"
)

// Receive takes the oldest unread message of the job's inbox, or returns [ErrSuspended] until one has
// come. After the timeout, which is like that of [WaitFor], ok is false, and a later message goes to the
// next Receive. Each later delivery gets the same under this name.
func Receive[M any](ctx context.Context, job *Delivery, name string, timeout time.Duration) (message M, ok bool, err error) {
	message, found, err := receive[M](ctx, job, receiveCall, name, timeout)
	return message, err == nil && found.hasMessage(), err
}

// ReceiveOrClose is like [Receive], but does not wait if the timeout is 0. After the timeout, it takes any
// unread message, or else closes the inbox, and ok is false. So no accepted message is left, and senders
// then get [ErrNotFound].
func ReceiveOrClose[M any](ctx context.Context, job *Delivery, name string, timeout time.Duration) (message M, ok bool, err error) {
	message, found, err := receive[M](ctx, job, closeCall, name, timeout)
	// TimeOutReceive ends the wait, but leaves the inbox open.
	for repetitions := 1; err == nil && !found.hasMessage() && !found.InboxClosed; repetitions++ {
		message, found, err = receive[M](ctx, job, closeCall, fmt.Sprintf("%s (close %d)", name, repetitions), 0)
	}
	return message, err == nil && found.hasMessage(), err
}

func (e *JobEntry) hasMessage() bool { return e.State == "done" && string(e.Value) != timedOut }

func receive[M any](
	ctx context.Context, job *Delivery, kind rules.CallKind, name string, timeout time.Duration,
) (message M, found *JobEntry, err error) {
	awaited := with([]string{"INBOX", name}, timeout != 0, "TIMEOUT", millis(max(timeout, 0)))
	err = job.callSteps(ctx, kind, []string{name}, func(s *stepCalls) error {
		if err := s.checkUnit(name, timeout); err != nil {
			return err
		}
		err := s.wait(ctx, kind, with(awaited, kind == closeCall, "CLOSE")...)
		if found = s.store.entry("receive", name); err != nil || !found.hasMessage() {
			return err
		}
		if message, err = decodeResult[M](job.lease.codec(), bytes.Clone(found.Value)); err == nil {
			return nil
		}
		// The advice has its own line, because `quorate job reasons` counts equal first lines.
		err = fmt.Errorf("%w\nto discard the message, run: quorate job reopen %s %d %s", err, shellWord(job.Topic), job.ID, shellWord(name))
		return unreadableEntry(job, name, err)
	})
	return message, found, err
}

func shellWord(text string) string { return "'" + strings.ReplaceAll(text, "'", `'"'"'`) + "'" }

// SendOptions are the options of a message for a job.
type SendOptions struct {
	// ID makes a repetition add nothing, such as that of a web request. It has up to 256 bytes.
	ID string
}

// Send appends a message to the job's inbox, for [Receive], also before the job begins. The message is
// stored as JSON, and must not be null. Send returns false if the job has had this ID, [ErrNotFound] if
// it is done or gone or has closed its inbox, and [ErrTooLarge] if that is full.
func (h *Handle[R]) Send(ctx context.Context, message any, options *SendOptions) (bool, error) {
	stored, err := h.storedMessage(message)
	if err != nil {
		return false, err
	}
	return h.toInbox(ctx, stored, options)
}

// TimeOutReceive is like [Handle.Send], but the [Receive] ends as at its timeout. So a test need not wait.
func (h *Handle[R]) TimeOutReceive(ctx context.Context) error {
	_, err := h.toInbox(ctx, timedOut, nil)
	return err
}

func (h *Handle[R]) toInbox(ctx context.Context, stored string, options *SendOptions) (bool, error) {
	return h.signal(ctx, messageID(options), stored, "INBOX")
}

// SendTx is like [Handle.Send]. Its reply is 1, 0 for a repeated ID, or nil if the job is gone or has closed
// its inbox. The message is then a dead letter of this topic, with the header quorate-unread. An error also
// makes the commit fail.
func (t *Task[T, R]) SendTx(tx *Tx, jobID int64, message any, options *SendOptions) error {
	if tx == nil {
		return errNilTx
	}
	stored, err := t.Handle(jobID).storedMessage(message)
	if tx.fail(err); err == nil {
		words := []string{"QSIGNAL", t.name, decimal(jobID), messageID(options), stored, "INBOX"}
		err = tx.addCommand(txCommand{words: words})
	}
	return err
}

func messageID(options *SendOptions) string {
	return cmp.Or(orZero(options).ID, fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()))
}

func (h *Handle[R]) storedMessage(message any) (string, error) {
	if h.task != nil && h.task.message != nil {
		if given, declared := reflect.TypeOf(message), h.task.message; given != declared && given != reflect.PointerTo(declared) {
			return "", invalid("the message is a %T, but the task %q takes a %v", message, h.topic, declared)
		}
	}
	text, err := encodeJSON(subject{use: asMessage}, message)
	if text == "null" {
		return "", invalid("the message is null, which stands for no message; send another value")
	}
	return "json:" + text, err
}
