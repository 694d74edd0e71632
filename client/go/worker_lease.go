package quorate

import (
	"fmt"
	"log/slog"

	"github.com/quorate/quorate/client/go/internal/wire"
)

var errDeliveryEnded = fmt.Errorf("%w: it was removed, or its lease has ended", ErrJobLost)

// A jobLease is the lease of one delivery, and what FETCH has said about it. Its context is the handler's.
type jobLease struct {
	lease
	source
	row     wire.Map
	headers map[string]string
	receipt string
}

func (l *jobLease) isDeadLetter() bool { return l.row.Get("max_deliver") == nil }

// isAmongDeadLetters also holds for a job that was published straight to a topic of dead letters.
func (l *jobLease) isAmongDeadLetters() bool {
	return l.isDeadLetter() || wire.TopicName(l.topic) != l.topic
}

func (l *jobLease) isChild() bool { return l.row.Get("parent") != nil }

func (l *jobLease) hasResult() bool {
	_, hasHeader := l.headers[resultHeader]
	return (hasHeader || l.isChild()) && !l.isDeadLetter()
}

// presentID differs from the first id after the job was a dead letter.
func (l *jobLease) presentID() int64 { return l.row.Int("id") }

func (l *jobLease) key(kind string) string {
	return beside(l.topic, kind, decimal(l.row.Int("first_id")))
}

// boundToJob returns a SET that also binds its key to the job. It needs feature level 6.
func (l *jobLease) boundToJob(set ...string) []string {
	return append(set, "JOB", l.topic, decimal(l.presentID()))
}

func (l *jobLease) extend() []string { return l.command("EXTEND", l.receipt, "LEASE", millis(l.ttl)) }

func (l *jobLease) log() *slog.Logger {
	return l.client.log().With("topic", l.topic, "job", l.row.Int("first_id"), "attempt", l.row.Int("attempt"))
}
