package quorate

import (
	"cmp"
	"context"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const workerBytesMax = 128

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

// workerName is what leases and events show of this process.
var workerName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	pid := ":" + decimal(os.Getpid())
	return strings.ToValidUTF8(host[:min(len(host), workerBytesMax-len(pid))], "") + pid
})

// fetch sends a FETCH. If the caller leaves, work in cleanups gives late messages back.
func (c *Client) fetch(ctx context.Context, r *request, from source, cleanups *group) (any, error) {
	if !cleanups.enter() {
		return nil, ErrClosed
	}
	defer cleanups.leave()
	reply, err := c.send(ctx, r)
	if r.abandoned != nil {
		cleanups.start(func() {
			late, _ := r.lateReply()
			for _, row := range wire.As[[]any](late) {
				c.giveBack(from, row, cleanups)
			}
		})
	}
	return reply, err
}

// giveBack returns a message to its topic, without a failure.
func (c *Client) giveBack(to source, row any, cleanups *group) {
	cleanups.start(func() { _ = c.nack(to, row, nack{keeps: true}) }) // Otherwise its lease ends.
}
