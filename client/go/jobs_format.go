package quorate

// Clients in other languages share these formats. docs/coding/writing-a-library.md describes them.

import (
	"crypto/sha1"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	resultHeader    = "quorate-result"
	identityHeader  = "quorate-identity"
	scheduledHeader = "quorate-scheduled"
	unreadHeader    = "quorate-unread"
	unreadJobHeader = "quorate-unread-job"
	resultTTL       = time.Hour
	keyBytesMax     = 1024
	timedOut        = "timeout:" // The value of a signal that ends its wait as a timeout.
	failedPrefix    = "error:"   // Begins the value of a step that has failed for good.

	eventResultBytesMax  = 64 << 10
	idempotencyNamespace = "\x6f\x1d\x3c\x52\x8a\x47\x4b\x9e\x9c\x15\x2e\x7a\x0d\x5b\x84\xf3"
)

// beside returns a name that has the shard of a topic, and the prefix of its user.
func beside(topic, kind, name string) string {
	if wire.Tag(topic) == topic {
		topic += "{" + wire.TopicName(topic) + "}"
	}
	return topic + ":" + kind + ":" + name
}

// checkBeside refuses a name that could not commit with the jobs of its topic.
func checkBeside(topic, name string) error {
	if wire.Tag(name) != wire.Tag(wire.TopicName(topic)) {
		return invalid("a topic with results or schedules needs a tag such as {shop}, or a name without braces")
	}
	if len(name) > keyBytesMax {
		return fmt.Errorf("%w: the name %.40q… has %d bytes; shorten the topic or schedule", ErrTooLarge, name, len(name))
	}
	return nil
}

func checkResults(topic string) error {
	return checkBeside(topic, beside(topic, "progress", decimal[int64](math.MaxInt64)))
}

func lifetimeMsIn(headers map[string]string) int64 {
	if ms, err := strconv.ParseUint(headers[resultHeader], 10, 64); err == nil && ms > 0 && ms < 1e15 {
		return int64(ms)
	}
	return resultTTL.Milliseconds()
}

// scheduledTimeIn returns the zero time if the header is missing or unreadable.
func scheduledTimeIn(headers map[string]string) time.Time {
	const year10000Ms = 253_402_300_800_000
	if text, isSet := headers[scheduledHeader]; isSet {
		if ms, err := strconv.ParseUint(text, 10, 64); err == nil && ms < year10000Ms {
			return time.UnixMilli(int64(ms)).UTC()
		}
	}
	return time.Time{}
}

func headersIn(row wire.Map) map[string]string {
	fields := wire.As[wire.Map](row.Get("headers"))
	if len(fields) == 0 {
		return nil
	}
	headers := make(map[string]string, len(fields))
	for _, field := range fields {
		headers[string(field.Name)] = wire.Text(field.Value)
	}
	return headers
}

// idempotencyKey returns a UUID of version 5, as docs/reference/commands/jobs.md describes it.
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
