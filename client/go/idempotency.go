package quorate

// All libraries make the same keys. docs/reference/commands/queues.md has the format.

import (
	"crypto/sha1"
	"fmt"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const idempotencyNamespace = "\x6f\x1d\x3c\x52\x8a\x47\x4b\x9e\x9c\x15\x2e\x7a\x0d\x5b\x84\xf3"

// IdempotencyKey returns a UUID for a call to another system, such as a payment, so that a repetition
// has no second effect there. It is the same in each attempt, in each language, and after a retry of
// the dead letter or the restore of this job. It differs for each other job, group, label and cluster.
//
// A job that this one spawns or publishes can be a new job after a restore. So make its key here, and
// pass that in its body.
//
// It needs feature level 5. Below it, the handler gets an error to return, and the job waits for the
// upgrade without a failure.
func (d *Delivery) IdempotencyKey(label string) (string, error) {
	if d == nil || d.worker == nil {
		return "", errNoWorker
	}
	row := wire.As[wire.Map](d.row)
	if salt, ok := row.Get("salt").(int64); ok {
		return idempotencyKey(decimal(salt), d.worker.topic, d.worker.groupName(), decimal(row.Int("first_id")), label), nil
	}
	if err := d.admit(); err != nil {
		return "", err
	}
	return "", d.ending.decide(d.afterLackOfRoom(&ServerError{
		Code:    "ERR",
		Message: "an idempotency key needs feature level 5, so upgrade all nodes",
		Cause:   CauseNeedsLevel,
	}))
}

// idempotencyKey returns a UUID of version 5.
func idempotencyKey(parts ...string) string {
	name := []byte(idempotencyNamespace)
	for _, part := range parts {
		name = fmt.Appendf(name, "%d:%s", len(part), part)
	}
	id := sha1.Sum(name)
	id[6] = id[6]&0x0f | 0x50 // The version.
	id[8] = id[8]&0x3f | 0x80 // The variant.
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:16])
}
