package quorate

import (
	"cmp"
	"context"
	"strconv"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// source is where a consumer gets its messages.
type source struct{ topic, group string }

func (s source) command(name string, args ...string) []string {
	return with(append([]string{name, s.topic}, args...), s.group != "", "GROUP", s.group)
}

func (s source) groupName() string { return cmp.Or(s.group, "default") }

// receiptOf returns id@attempt for a row of FETCH. An answer that names it is safe to repeat.
func receiptOf(row any) string {
	id, attempt := wire.At(row, 0), wire.At(row, 1)
	if full, ok := row.(wire.Map); ok {
		id, attempt = full.Get("id"), full.Get("attempt")
	}
	var buffer [48]byte // Each job needs a receipt, so only the result is allocated.
	text := append(strconv.AppendInt(buffer[:0], wire.As[int64](id), 10), '@')
	return string(strconv.AppendInt(text, wire.As[int64](attempt), 10))
}

// A consumer fetches messages, for a worker, a schedule or [Client.Do].
type consumer struct {
	source
	client   *Client
	requests *group // Runs what goes on in the background.
}

// fetch sends a FETCH. If the caller leaves, messages that come later are given back.
func (c consumer) fetch(ctx context.Context, r *request) (any, error) {
	if !c.requests.enter() {
		return nil, ErrClosed
	}
	defer c.requests.leave()
	reply, err := c.client.send(ctx, r)
	if r.abandoned != nil {
		c.requests.start(func() {
			late, _ := r.lateReply()
			for _, row := range wire.As[[]any](late) {
				c.giveBack(row)
			}
		})
	}
	return reply, err
}

// giveBack returns a message to its topic, without a failure.
func (c consumer) giveBack(row any) {
	c.requests.start(func() { _ = c.client.nack(c.source, row, rules.Nack{Keep: true}) }) // Otherwise its lease ends.
}
