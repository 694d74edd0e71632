package quorate_test

import (
	"testing"
	"time"
)

func TestCallsThatTimeOutDoNotFillTheConnection(t *testing.T) {
	q, _, p := withProxy(t, nil)
	must(q.Do(ctx, "EXISTS", "first"))
	p.replies.Lock()
	for range 4 {
		atOnce(400, func(int) { q.Do(within(t, 100*time.Millisecond), "EXISTS", "abandoned") })
	}
	p.replies.Unlock()
	must(q.Do(ctx, "EXISTS", "last"))
	if count := p.requests.count("abandoned"); count > 448 {
		t.Fatalf("%d requests were at the node at a time", count)
	}
}
