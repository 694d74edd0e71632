package quorate

import (
	"context"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	backoffMax     = 5 * time.Minute
	delayMax       = 400 * 24 * time.Hour
	level3DelayMax = 30 * 24 * time.Hour
)

// nack says how a message returns to its topic.
type nack struct {
	keeps, isDead bool
	backsOff      bool // The cluster chooses the delay.
	isNeedless    bool // The delivery has ended already.
	hasDelay      bool
	delay         time.Duration
	reason        string
}

func (n nack) after(delay time.Duration) nack {
	n.hasDelay, n.delay = true, max(delay, 0)
	return n
}

func (n nack) words(to source, row any) []string {
	words := with(to.command("NACK", receiptOf(row)), n.hasDelay, "DELAY", millis(n.delay))
	words = with(with(words, n.keeps, "KEEP"), n.isDead, "DEAD")
	return with(with(words, n.reason != "", "REASON", n.reason), n.backsOff, "BACKOFF")
}

// nack returns a row of FETCH, in the form that the cluster knows.
func (c *Client) nack(to source, row any, n nack) error {
	ctx, full := context.Background(), wire.As[wire.Map](row)
	warn := func(text string) { c.log().Warn("quorate: "+text, "topic", to.topic, "job", full.Int("first_id")) }
	if n.delay > delayMax {
		warn("a job is delayed by only 400 days")
		n.delay = delayMax
	}
	atLevel4 := func() error {
		reply, err := call[wire.Map](ctx, c, cleanup(append(n.words(to, row), "FULL")...))
		if reply.Int("dropped") == 1 {
			warn("a job will be dropped, because its TTL ends before it can run again; " +
				"to keep such jobs as dead letters, set TopicSettings.OnExpiry to OnExpiryDead")
		}
		return err
	}
	// Level 3 has no BACKOFF, and shorter delays.
	atLevel3 := func() error {
		if n.backsOff {
			n.backsOff = false
			info, _ := call[wire.Map](ctx, c, cleanup("QINFO", to.topic))
			if len(wire.As[[]any](info.Get("backoff"))) == 0 {
				n = n.after(doubledDelay(int(full.Int("failures"))))
			}
		} else if n.delay > level3DelayMax {
			warn("a job is delayed by only 30 days; a longer delay needs feature level 4")
			n.delay = level3DelayMax
		}
		_, err := c.send(ctx, cleanup(n.words(to, row)...))
		return err
	}
	if n.backsOff || n.delay > level3DelayMax || full.Get("expires_in") != nil {
		return c.level4.choose(atLevel4, atLevel3)
	}
	return atLevel3()
}

func doubledDelay(times int) time.Duration {
	return min(jitter(time.Second<<min(max(times, 0), 10)), backoffMax)
}
