package quorate

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// receiveCall is a wait for the rule Overlap, but has entries of its own kind.
const receiveCall rules.CallKind = "receive"

// Receive takes the oldest unread message of the job's inbox, or returns [ErrSuspended] until one has
// come. After the timeout, which is like that of [WaitFor], ok is false, and a later message goes to the
// next Receive. Each later delivery gets the same under this name. It needs feature level 6.
func Receive[M any](ctx context.Context, job *Delivery, name string, timeout time.Duration) (message M, ok bool, err error) {
	message, err = valueOf[M](ctx, job, receiveCall, name, false, func(s *stepCalls) ([]byte, error) {
		err := s.wait(ctx, receiveCall, with([]string{"INBOX", name}, timeout != 0, "TIMEOUT", millis(max(timeout, 0)))...)
		found := s.store.entry("receive", name)
		if ok = found.State == "done" && string(found.Value) != timedOut; !ok {
			return nil, err
		}
		return found.Value, err
	})
	return message, ok && err == nil, err
}

// SendOptions are the options of a message for a job.
type SendOptions struct {
	// ID makes a repetition add nothing, such as that of a web request. It has up to 256 bytes.
	ID string
}

// Send appends a message to the job's inbox, for [Receive], also before the job begins. The message is
// stored as JSON, and must not be null. Send returns false if the job has had this ID, [ErrNotFound] if
// it is done or gone, and [ErrTooLarge] if too much is unread. It needs feature level 6.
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
	isNew, err := h.signal(ctx, messageID(options), stored, "INBOX")
	if codeOf(err) == "ERR" && strings.Contains(err.Error(), "wrong number of arguments") {
		err = lackingLevel("an inbox", 6)
	}
	return isNew, err
}

// SendTx is like [Handle.Send]. Its reply is 1, 0 for a repeated ID, or nil if the job is gone. An error
// also makes the commit fail. A task of [DefineTask] makes the transaction strict.
func (t *Task[T, R]) SendTx(tx *Tx, jobID int64, message any, options *SendOptions) error {
	if tx == nil {
		return errNilTx
	}
	stored, err := t.Handle(jobID).storedMessage(message)
	if tx.fail(err); err == nil {
		words := []string{"QSIGNAL", t.name, decimal(jobID), messageID(options), stored, "INBOX"}
		tx.addCommand(txCommand{words: words, isOfTask: t.task != nil})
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
	text, err := h.codec().encodeJSON(subject{use: asMessage}, message)
	if text == "null" {
		return "", invalid("the message is null, which stands for no message; send another value")
	}
	return "json:" + text, err
}
