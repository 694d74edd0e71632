package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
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
	// ErrDeadlock means that owners would wait for each other. Release the owner's other locks.
	ErrDeadlock = errors.New("quorate: deadlock")
	// ErrJobLost is the cause of a handler's context if its job can no longer commit.
	ErrJobLost = errors.New("quorate: the job is lost")
	// ErrJobFailed means that a job is a dead letter. The text of the error has the reason.
	ErrJobFailed = errors.New("quorate: the job has failed")
)

// ServerError is an error reply of a node.
type ServerError struct {
	Code    string // Such as "WRONGTYPE".
	Message string
}

func (e *ServerError) Error() string { return "quorate: " + e.Code + " " + e.Message }

// An aborted transaction has one code for all causes.
var (
	abortedAsFull  = regexp.MustCompile(`\(PUB\): (the topic|this shard) (holds|stores|has) |keys of this shard would exceed`)
	abortedAsLarge = regexp.MustCompile(`\): ([\w ]+ bytes exceeds the limit|a transaction can have at most|a message has at most)`)
	// A strict transaction also has the code of the command that has failed.
	abortedByCommand = regexp.MustCompile(`^nothing was done: command \d+ \(\w+\): ([A-Z]+) `)
)

// A node of version 0.3 refuses what level 4 adds with these words.
var unknownAtLevel3 = regexp.MustCompile(
	`unknown command 'STRICT'|'FORGET' is not a message id|unknown option ('FULL'; usage: PUB|'ONEXPIRY'; usage: QSET)` +
		`|(DELAY|BACKOFF|DEDUP|RATE) must be a number from \d to 2592000000, not \d{10}`)

const level4Text = "needs feature level 4"

// Is reports whether the reply is a case of target, such as [ErrFenced].
func (e *ServerError) Is(target error) bool {
	aborted := e.Code == "EXECABORT"
	code := cmp.Or(codeOfFailedCommand(e), e.Code)
	switch target {
	case ErrAuth:
		return e.Code == "NOAUTH" || e.Code == "NOPERM"
	case ErrDeadlock:
		return e.Code == "DEADLOCK"
	case ErrFenced:
		return code == "FENCED" || aborted && strings.Contains(e.Message, "): stale token")
	case ErrTooLarge:
		return code == "TOOBIG" || aborted && abortedAsLarge.MatchString(e.Message)
	case ErrFull:
		return code == "OOM" || code == "QFULL" || aborted && abortedAsFull.MatchString(e.Message)
	}
	return false
}

// errorIn returns nil unless the reply is an error.
func errorIn(reply any) error {
	if refusal, ok := reply.(wire.Error); ok {
		if unknownAtLevel3.MatchString(refusal.Message) {
			refusal.Message += "; this command " + level4Text + ", so upgrade all nodes"
		}
		return &ServerError{refusal.Code, refusal.Message}
	}
	return nil
}

func needsLevel4(err error) bool {
	return codeOf(err) != "" && strings.Contains(err.Error(), level4Text)
}

// codeOfFailedCommand returns "" unless a strict transaction was aborted because a command failed.
func codeOfFailedCommand(err error) string {
	var refusal *ServerError
	if errors.As(err, &refusal) && refusal.Code == "EXECABORT" {
		if match := abortedByCommand.FindStringSubmatch(refusal.Message); match != nil {
			return match[1]
		}
	}
	return ""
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

// isEndedNodeSession reports an ERR that passes: the node gets a new session, or closes the
// connection.
func isEndedNodeSession(err error) bool {
	return codeOf(err) == "ERR" && strings.HasPrefix(detail(err), "ERR the session of this connection's node has ended")
}

func isFullDisk(err error) bool {
	return codeOf(err) == "BUSY" && strings.Contains(err.Error(), "rejects writes: the disk of node")
}

// isTransient reports whether the same call may succeed later without the help of a person.
func isTransient(err error) bool { return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrFull) }

// isStale reports whether a transaction was aborted because the delivery of this command has ended.
func isStale(err error, command string) bool {
	return codeOf(err) == "EXECABORT" && strings.Contains(err.Error(), "("+command+"): the delivery")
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
