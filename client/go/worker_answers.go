package quorate

import (
	"context"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const delayMax = 400 * 24 * time.Hour

// sendAcks acknowledges jobs in batches. The jobs that end during one ACK form the next batch.
func (s *supply) sendAcks() {
	count := min(len(s.unacknowledged), rules.IDsMax)
	holdsUpFetch := s.prefetch.HasTenants && !s.fetchesAhead
	if count == 0 || s.acknowledging > 0 && !holdsUpFetch {
		return
	}
	receipts := slices.Clone(s.unacknowledged[:count])
	s.unacknowledged = append(s.unacknowledged[:0], s.unacknowledged[count:]...)
	s.acknowledging += count
	s.requests.start(func() {
		s.acknowledge(receipts)
		s.slots.update(func(time.Time) {
			s.acknowledging -= count
			s.sendAcks()
		})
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
