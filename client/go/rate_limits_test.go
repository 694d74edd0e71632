package quorate_test

import (
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func TestARateLimitCountsCostsAndSaysWhenToRetry(t *testing.T) {
	q, _ := onSharedNode(t)
	key := newTopic(t)
	take := func(cost int) quorate.RateLimitResult {
		turn := must(q.RateLimit(ctx, key, 24, day, &quorate.RateLimitOptions{Cost: &cost, Burst: new(5)}))
		turn.RetryAfter = turn.RetryAfter.Round(time.Hour)
		return turn
	}
	equal(t, take(4), quorate.RateLimitResult{Allowed: true, Remaining: 1})
	equal(t, take(3), quorate.RateLimitResult{Remaining: 1, RetryAfter: 2 * time.Hour})
	equal(t, take(1), quorate.RateLimitResult{Allowed: true})
	equal(t, take(1), quorate.RateLimitResult{RetryAfter: time.Hour})
}

func TestARateLimitRefusesZerosAndACostThatNeverFits(t *testing.T) {
	key := newTopic(t)
	for _, o := range []quorate.RateLimitOptions{{Cost: new(0)}, {Cost: new(-1)}, {Burst: new(0)}, {Cost: new(11)}, {Cost: new(3), Burst: new(2)}} {
		is(t, errOf(q.RateLimit(ctx, key, 10, time.Minute, &o)), quorate.ErrInvalid)
	}
	is(t, errOf(q.RateLimit(ctx, key, 0, time.Minute, nil)), quorate.ErrInvalid, "at least 1")
	is(t, errOf(q.RateLimit(ctx, key, 10, 0, nil)), quorate.ErrInvalid, "period")
	equal(t, must(q.Exists(ctx, key)), false)
}

func TestARateLimitIsExactThroughLostConnections(t *testing.T) {
	q, _, p := withProxy(t, nil)
	var allowed atomic.Int64
	atOnce(800, func(int) {
		if must(q.RateLimit(ctx, "api", 500, 300*day, nil)).Allowed && allowed.Add(1)%100 == 1 {
			p.disconnect()
		}
	})
	equal(t, allowed.Load(), 500)
}
