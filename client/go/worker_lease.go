package quorate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/quorate/quorate/client/go/internal/wire"
)

var errDeliveryEnded = fmt.Errorf("%w: it was removed, or its lease has ended", ErrJobLost)

// A jobLease is the lease of one delivery, and what FETCH has said about it. Its context is the handler's.
type jobLease struct {
	lease
	source
	row       wire.Map
	headers   map[string]string
	receipt   string
	task      *topicSetup                     // It is nil for a plain topic.
	identity  string                          // The header that its parent has given the job, or "".
	fromHooks atomic.Pointer[context.Context] // What the hooks have given the handler.
}

func (l *jobLease) codec() codec { return codec{isTask: l.task != nil} }

// identityParts name the job among those of all clusters.
func (l *jobLease) identityParts() []string {
	if l.identity != "" {
		return []string{l.identity, l.topic, l.groupName()}
	}
	return []string{decimal(l.row.Int("salt")), l.topic, l.groupName(), decimal(l.row.Int("first_id"))}
}

func (l *jobLease) childIdentity(name string) string {
	return idempotencyKey("child", cmp.Or(l.identity, idempotencyKey(l.identityParts()...)), name)
}

// followUpIdentity is that of a job in a transaction. The number counts the earlier ones with this topic and name.
func (l *jobLease) followUpIdentity(step, topic, name string, number int, body ...string) string {
	parentKey := idempotencyKey(append(l.identityParts(), "")...)
	return idempotencyKey(append([]string{"follow-up", parentKey, step, topic, name, decimal(number)}, body...)...)
}

// keyLifetimeMs is that of a result or of the progress. A task keeps it short if an event has the result.
func (l *jobLease) keyLifetimeMs(resultBytes int) int64 {
	switch {
	case l.task == nil:
		return lifetimeMsIn(l.headers)
	case l.fitsEvent(resultBytes):
		return min(l.task.keep, resultTTL).Milliseconds()
	}
	return l.task.keep.Milliseconds()
}

// fitsEvent says whether the event of a task's job can have its result, as far as the delivery shows.
func (l *jobLease) fitsEvent(resultBytes int) bool {
	return l.task != nil && l.task.hasHistory && resultBytes <= eventResultBytesMax && retentionIn(l.row).history > 0
}

// rejectionForShards returns nil unless a commit has names of several shards. No retry could help it.
func (l *jobLease) rejectionForShards(err error) error {
	if err == nil || codeOf(err) != "CROSSSLOT" {
		return nil
	}
	return rejection(fmt.Errorf("%w; put {%s} into each name of the job's transaction", err, wire.Tag(l.topic)))
}

func (l *jobLease) isDeadLetter() bool { return l.row.Get("max_deliver") == nil }

// isAmongDeadLetters also holds for a job that was published straight to a topic of dead letters.
func (l *jobLease) isAmongDeadLetters() bool {
	return l.isDeadLetter() || wire.TopicName(l.topic) != l.topic
}

func (l *jobLease) isChild() bool { return l.row.Get("parent") != nil }

func (l *jobLease) hasResult() bool {
	_, hasHeader := l.headers[resultHeader]
	return (hasHeader || l.task != nil || l.isChild()) && !l.isDeadLetter()
}

// presentID differs from the first id after the job was a dead letter.
func (l *jobLease) presentID() int64 { return l.row.Int("id") }

func (l *jobLease) key(kind string) string {
	return beside(l.topic, kind, decimal(l.row.Int("first_id")))
}

// boundToJob returns a SET that also binds its key to the job.
func (l *jobLease) boundToJob(set ...string) []string {
	return append(set, "JOB", l.topic, decimal(l.presentID()))
}

func (l *jobLease) extend() []string { return l.command("EXTEND", l.receipt, "LEASE", millis(l.ttl)) }

// isAtRiskInCrash reports whether a crash of this process could make the job a dead letter.
func (l *jobLease) isAtRiskInCrash() bool {
	failures := l.row.Int("failures")
	isLastAttempt := failures+1 >= l.row.Int("max_deliver")
	return failures > 0 || isLastAttempt
}

func (l *jobLease) log() *slog.Logger {
	return l.client.log().With("topic", l.topic, "job", l.row.Int("first_id"), "attempt", l.row.Int("attempt"))
}

// logContext has the values that the hooks have added, such as the job's tags for an error tracker.
func (l *jobLease) logContext() context.Context { return *cmp.Or(l.fromHooks.Load(), &l.ctx) }
