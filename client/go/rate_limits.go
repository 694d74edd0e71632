package quorate

import (
	"context"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// RateLimitOptions are the options of [Client.RateLimit]. Write them as in Cost: new(5). Each is at least 1.
type RateLimitOptions struct {
	// Cost is how many calls this one counts for. The default is 1, and the maximum is Burst.
	Cost *int
	// Burst is how many calls may come at once. The default is the limit.
	Burst *int
}

// RateLimitResult is the decision of [Client.RateLimit].
type RateLimitResult struct {
	Allowed    bool
	Remaining  int           // How many further calls would be allowed now.
	RetryAfter time.Duration // The time until this call would be allowed, or 0 if it is.
}

// RateLimit counts a call against a rate of limit calls per period, which all clients share through the key.
// The allowance returns evenly during the period. A call that is not allowed is no error, and does not count.
// The key expires by itself.
func (c *Client) RateLimit(
	ctx context.Context, key string, limit int, per time.Duration, options *RateLimitOptions,
) (RateLimitResult, error) {
	o := orZero(options)
	cost, burst := 1, limit
	if o.Cost != nil {
		cost = *o.Cost
	}
	if o.Burst != nil {
		burst = *o.Burst
	}
	switch err := checkSetting("the period", per); {
	case err != nil:
		return RateLimitResult{}, err
	case per == 0:
		return RateLimitResult{}, invalid("the period is 0; give a time such as time.Minute")
	case min(limit, cost, burst) < 1:
		return RateLimitResult{}, invalid("the limit is %d, Cost is %d and Burst is %d; each must be at least 1", limit, cost, burst)
	case cost > burst:
		return RateLimitResult{}, invalid("a Cost of %d would never be allowed; raise Burst, which is %d", cost, burst)
	}
	words := with([]string{"RATELIMIT", key, decimal(limit), millis(per) + "ms"}, cost != 1, "COST", decimal(cost))
	reply, err := c.send(ctx, write(with(words, burst != limit, "BURST", decimal(burst))...))
	return RateLimitResult{
		Allowed:    wire.At(reply, 0) == int64(1),
		Remaining:  int(wire.As[int64](wire.At(reply, 1))),
		RetryAfter: fromMillis(wire.As[int64](wire.At(reply, 2))),
	}, err
}
