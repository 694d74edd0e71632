package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Test for these errors with [errors.Is]. A call that its context has ended also matches the error
// and the cause of that context, but not what the cause says about another call.
var (
	// ErrUnavailable means that the cluster did not serve the call in time. It had no effect.
	ErrUnavailable = errors.New("quorate: the cluster is unavailable")
	// ErrInDoubt means that a write may have taken effect, or still may. Read before you repeat it.
	ErrInDoubt = errors.New("quorate: the write may have taken effect")
	// ErrAuth means that the login, the node's certificate or a right was refused.
	ErrAuth = errors.New("quorate: access is refused")
	// ErrInvalid means that the client has refused a URL, an option or an argument.
	ErrInvalid = errors.New("quorate: invalid argument")
	// ErrClosed means that the client is closed.
	ErrClosed = errors.New("quorate: the client is closed")
	// ErrNotFound means that there is no such key, field, leader or job.
	ErrNotFound = errors.New("quorate: not found")
	// ErrConflict means that the condition of a write does not hold, or a watched key has changed.
	ErrConflict = errors.New("quorate: the key is not in the expected state")
	// ErrTooLarge means that a name, a value or a transaction exceeds its limit.
	ErrTooLarge = errors.New("quorate: too large")
	// ErrFull means that a topic or the memory of the cluster is full.
	ErrFull = errors.New("quorate: no room")
	// ErrLocked means that [Client.TryLock] would have to wait.
	ErrLocked = errors.New("quorate: the lock is held")
	// ErrLockLost means that another owner may have the lock.
	ErrLockLost = errors.New("quorate: the lock is lost")
	// ErrFenced means that a write was refused, because its lock is not held any more.
	ErrFenced = errors.New("quorate: the fencing token is stale")
	// ErrDeadlock means that holders of locks would wait for each other. Release the outer locks, and start again.
	ErrDeadlock = errors.New("quorate: deadlock")
	// ErrJobLost is the cause of a handler's context if its job can no longer commit.
	ErrJobLost = errors.New("quorate: the job is lost to this worker")
	// ErrPostponed matches the error of [Postpone], which is no failure.
	ErrPostponed = errors.New("quorate: the job is postponed")
	// ErrJobFailed means that a job is a dead letter. The text of the error has the reason.
	ErrJobFailed = errors.New("quorate: the job has failed")
	// ErrSuspended means that a job waits, which is no failure. Its handler returns this error.
	ErrSuspended = errors.New("quorate: the job is suspended")
	// ErrStepFailed means that a step or a child has failed for good. If the handler returns this
	// error, its job becomes a dead letter.
	ErrStepFailed = errors.New("quorate: no value")
	// ErrWaitTimeout means that a signal has not come in time. It ends a job as ErrStepFailed does.
	ErrWaitTimeout = errors.New("quorate: the signal has not come in time")
)

// Cause says why a node has refused a call. A later server may name further causes.
type Cause string

// ServerError is an error reply of a node.
type ServerError struct {
	Code    string // Such as "WRONGTYPE".
	Message string
	Cause   Cause // It is "" if the code says all.
	Command int   // The number of the command that has aborted a transaction, from 1 on; or 0.
}

func (e *ServerError) Error() string { return "quorate: " + e.Code + " " + e.Message }

// Is reports whether the reply is a case of target, such as [ErrFenced].
func (e *ServerError) Is(target error) bool {
	cause := e.Cause
	if cause == "" {
		cause = causesOfCodes[e.Code] // A program may have built the error.
	}
	switch target {
	case ErrAuth:
		return e.Code == "NOAUTH" || e.Code == "NOPERM"
	case ErrDeadlock:
		return e.Code == "DEADLOCK"
	case ErrFenced:
		return cause == CauseStaleToken
	case ErrTooLarge:
		return cause == CauseTooLarge
	case ErrFull:
		return e.Code == "QFULL" || cause == CauseTopicFull || cause == CauseTenantFull || cause == CauseShardFull || cause == CauseMemoryFull
	}
	return false
}

// causesOfCodes explains an error without fields, as inside the reply to EXEC or a script.
var causesOfCodes = map[string]Cause{
	"TOOBIG":   CauseTooLarge,
	"OOM":      CauseMemoryFull,
	"FENCED":   CauseStaleToken,
	"NOTOWNER": CauseLockNotHeld,
}

// errorIn returns nil unless the reply is an error.
func errorIn(reply any) error {
	if e, ok := reply.(wire.Error); ok {
		return &ServerError{Code: e.Code, Message: e.Message, Cause: causesOfCodes[e.Code]}
	}
	return nil
}

// errorOf also takes an error that the node has explained (CLIENT CAUSES).
func errorOf(frame wire.Frame) error {
	if frame.Kind != wire.KindError {
		return errorIn(frame.Reply)
	}
	fields := wire.As[wire.Map](frame.Reply)
	return &ServerError{
		Code:    cmp.Or(fields.Text("code"), "ERR"),
		Message: fields.Text("text"),
		Cause:   Cause(fields.Text("cause")),
		Command: int(fields.Int("command")),
	}
}

// causeOf also returns the number of the command.
func causeOf(err error) (Cause, int) {
	if err == nil {
		return "", 0 // errors.As would allocate.
	}
	var refusal *ServerError
	if errors.As(err, &refusal) {
		return refusal.Cause, refusal.Command
	}
	return "", 0
}

func hasCause(err error, cause Cause) bool {
	found, _ := causeOf(err)
	return found == cause
}

func codeOf(err error) string {
	var refusal *ServerError
	if errors.As(err, &refusal) {
		return refusal.Code
	}
	return ""
}

func isPassing(code string) bool {
	return code == "CLUSTERDOWN" || code == "TRYAGAIN" || code == "BUSY" || code == "LOADING"
}

// isTransient reports whether the same call may succeed later without the help of a person.
func isTransient(err error) bool { return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrFull) }

func lacksRoom(err error) bool { return errors.Is(err, ErrFull) || hasCause(err, CauseDiskFull) }

// isRefusedClient reports whether a node has refused the login, or is too old. Only a person can help.
func isRefusedClient(err error) bool {
	return errors.Is(err, ErrAuth) || hasCause(err, CauseNeedsLevel)
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}

// detail returns the text of an error for use within another one.
func detail(err error) string { return strings.TrimPrefix(err.Error(), "quorate: ") }

func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		return nil
	}
	if cause := context.Cause(ctx); cause != err {
		return fmt.Errorf("%w: %w", err, contextCause{cause})
	}
	return err
}

// A contextCause is often the error of another call, as in an errgroup. Its ErrNotFound or
// ErrInDoubt would be wrong for the call that the context has ended.
type contextCause struct{ error }

func (c contextCause) Is(target error) bool {
	switch target {
	case ErrUnavailable, ErrInDoubt, ErrAuth, ErrInvalid, ErrClosed, ErrNotFound, ErrConflict, ErrTooLarge,
		ErrFull, ErrLocked, ErrFenced, ErrDeadlock, ErrJobFailed:
		return false
	}
	return errors.Is(c.error, target)
}

func (c contextCause) As(target any) bool {
	_, isReply := target.(**ServerError)
	return !isReply && errors.As(c.error, target)
}
