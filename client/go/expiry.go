package quorate

import (
	"log/slog"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// OnExpiry says what happens to a job at the end of [PublishOptions.TTL].
type OnExpiry string

// The values of [TopicSettings.OnExpiry].
const (
	OnExpiryDrop OnExpiry = "drop" // The job is deleted.
	OnExpiryDead OnExpiry = "dead" // The job becomes a dead letter.
)

// expiry has the time from which a topic drops a job that returns to it. The time is zero if the
// topic never does, and below feature level 4, where a delivery does not have it.
type expiry struct{ droppedAt time.Time }

func expiryOf(row wire.Map, receivedAt time.Time) expiry {
	if OnExpiry(row.Text("on_expiry")) != OnExpiryDrop {
		return expiry{}
	}
	return expiry{receivedAt.Add(fromMillis(row.Int("expires_in")))}
}

// warn logs the loss of a job that has returned with this delay, if its TTL ends first.
func (e expiry) warn(log *slog.Logger, delay time.Duration) {
	if !e.droppedAt.IsZero() && time.Until(e.droppedAt) <= delay {
		log.Warn("quorate: a job will be dropped, because its TTL ends before it can run again; " +
			"to keep such jobs as dead letters, set TopicSettings.OnExpiry to OnExpiryDead")
	}
}
