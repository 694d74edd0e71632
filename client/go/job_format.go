package quorate

// Clients in other languages share these formats. docs/coding/writing-a-library.md describes them.

import (
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	resultHeader = "quorate-result"
	resultTTL    = time.Hour
	keyBytesMax  = 1024
	timedOut     = "timeout:" // The value of a signal that ends its wait as a timeout.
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
		return invalid("a topic with results or schedules needs a proper {tag}, or a name without braces")
	}
	if len(name) > keyBytesMax {
		return fmt.Errorf("%w: the name %.40q… has %d bytes; shorten the topic or schedule", ErrTooLarge, name, len(name))
	}
	return nil
}

func checkResults(topic string) error {
	return checkBeside(topic, beside(topic, "progress", decimal[int64](math.MaxInt64)))
}

func lifetimeIn(headers map[string]string) string {
	if ms, err := strconv.ParseUint(headers[resultHeader], 10, 64); err == nil && ms > 0 && ms < 1e15 {
		return decimal(int64(ms))
	}
	return millis(resultTTL)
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
