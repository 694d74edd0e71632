package quorate

import (
	"context"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const delayMax = 400 * 24 * time.Hour

// answers acknowledges jobs in batches. The jobs that end during one ACK form the next batch.
type answers struct {
	consumer
	unsent []string // Receipts.
	sent   int      // The number of jobs in the ACKs that are under way.
	acked  chan int // Gets the number of jobs of each ACK that has ended.
}

func (a *answers) ack(receipt string) { a.unsent = append(a.unsent, receipt) }

func (a *answers) sendAcks(isUrgent bool) {
	count := min(len(a.unsent), rules.IDsMax)
	if count == 0 || a.sent > 0 && !isUrgent {
		return
	}
	receipts := slices.Clone(a.unsent[:count])
	a.unsent, a.sent = append(a.unsent[:0], a.unsent[count:]...), a.sent+count
	a.requests.start(func() {
		defer func() { a.acked <- count }()
		a.acknowledge(receipts)
	})
}

func (c consumer) acknowledge(receipts []string) {
	r := cleanup(c.command("ACK", receipts...)...)
	count := len(receipts)
	if settled, err := asCount(c.client.send(context.Background(), r)); err != nil {
		c.client.log().Warn("quorate: jobs may run again", "topic", c.topic, "count", count, "error", err)
	} else if settled < count && !r.mayHaveRun {
		const text = "quorate: jobs were acknowledged too late: they were removed, or their leases had expired"
		c.client.log().Warn(text, "topic", c.topic, "count", count-settled)
	}
}

func nackWords(to source, row any, n rules.Nack) []string {
	words := with(to.command("NACK", receiptOf(row)), n.HasDelay, "DELAY", millis(n.Delay))
	words = with(with(words, n.Keep, "KEEP"), n.Dead, "DEAD")
	return with(with(words, n.Reason != "", "REASON", n.Reason), n.Backoff, "BACKOFF")
}

// nack returns a fetched message to its topic.
func (c *Client) nack(to source, row any, n rules.Nack) error {
	ctx, full := context.Background(), wire.As[wire.Map](row)
	warn := func(text string) { c.log().Warn("quorate: "+text, "topic", to.topic, "job", full.Int("first_id")) }
	if n.Delay > delayMax {
		warn("a job is delayed by only 400 days")
		n.Delay = delayMax
	}
	reply, err := call[wire.Map](ctx, c, cleanup(append(nackWords(to, row, n), "FULL")...))
	if reply.Int("dropped") == 1 {
		warn("a job will be dropped, because its TTL expires before it can run again; " +
			"to keep such jobs as dead letters, set TopicSettings.OnExpiry to OnExpiryDead")
	}
	return err
}
