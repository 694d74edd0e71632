package quorate

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// A shard refuses a sequence number that is so far above the lowest one.
const sessionWindow = 1024

var errSessionEnded = errors.New("the client session ended before the reply arrived")

// sessions make writes safe to repeat. Each shard has one, on the first link of the data lane.
type sessions struct {
	mu      sync.Mutex
	shards  int // 0 until the first session has revealed it.
	ofShard map[int]*session
}

type session struct {
	shard        int
	id           uint64 // 0 until it is open.
	last, lowest uint64
	finished     map[uint64]bool // The sequence numbers above lowest.
	// The session is known to exist as long as these two stay the same.
	conn    *conn
	freezes int
	opening *opening
}

type opening struct {
	done chan struct{}
	err  error
}

// stamp gives the request its place in a session, which it opens or resumes if necessary.
func (c *Client) stamp(ctx context.Context, r *request, cn *conn) (wire.Stamp, error) {
	for {
		stamp, o, err := c.tryStamp(r, cn, cn.countFreezes())
		if o == nil {
			return stamp, err
		}
		if !c.wait(ctx, r, o.done, nil) {
			return stamp, fmt.Errorf("%s has not opened a client session", c.target.addresses[cn.node])
		}
		if o.err != nil {
			return stamp, o.err
		}
	}
}

func (c *Client) tryStamp(r *request, cn *conn, freezes int) (wire.Stamp, *opening, error) {
	all := &c.sessions
	all.mu.Lock()
	defer all.mu.Unlock()
	shard := wire.Shard(r.name, all.shards)
	s := all.ofShard[shard]
	if s == nil {
		s = &session{shard: shard, lowest: 1, finished: map[uint64]bool{}}
		all.ofShard[shard] = s
	}
	if r.session != s && r.mayHaveRun {
		return wire.Stamp{}, nil, errSessionEnded
	}
	if s.conn != cn || s.freezes < freezes {
		// In a goroutine of its own, because a caller that leaves would lose the new session.
		if s.opening == nil {
			if !c.io.start(func() { c.openSession(s, shard, cn, freezes) }) {
				return wire.Stamp{}, nil, ErrClosed
			}
			s.opening = &opening{done: make(chan struct{})}
		}
		return wire.Stamp{}, s.opening, nil
	}
	if r.session != s {
		s.last++
		r.session, r.sequence = s, s.last
	}
	return wire.Stamp{Session: s.id, Sequence: r.sequence, Lowest: s.lowest}, nil, nil
}

func (c *Client) openSession(s *session, shard int, cn *conn, freezes int) {
	words := []string{"SESSION", "OPEN", decimal(shard)}
	if s.id != 0 {
		words = []string{"SESSION", "RESUME", decimal(int64(s.id))}
	}
	x := cn.command(words...)
	<-x.done
	all := &c.sessions
	all.mu.Lock()
	defer all.mu.Unlock()
	switch {
	case x.err == nil:
		s.conn, s.freezes = cn, freezes
		if s.id == 0 {
			s.id, all.shards = uint64(wire.As[int64](wire.At(x.reply, 0))), int(wire.As[int64](wire.At(x.reply, 1)))
		}
	case s.id != 0 && codeOf(x.err) == "ERR":
		delete(all.ofShard, shard)
	case hasCause(x.err, CauseSessionsFull):
		s.opening.err = &ServerError{Code: "BUSY", Message: detail(x.err), Cause: CauseSessionsFull}
	default:
		s.opening.err = x.err
	}
	close(s.opening.done)
	s.opening = nil
}

// doubt makes the next write find out whether the session still exists.
func (all *sessions) doubt(s *session) {
	all.mu.Lock()
	defer all.mu.Unlock()
	s.conn = nil
}

// isBeyondWindow takes the fields of a request, which may have no session.
func (all *sessions) isBeyondWindow(s *session, sequence uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return s != nil && sequence >= s.lowest+sessionWindow
}

// shardOf returns 0 while the number of shards is unknown.
func (all *sessions) shardOf(name string) int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return wire.Shard(name, all.shards)
}

// finish lets the cluster forget the reply to a request.
func (all *sessions) finish(s *session, sequence uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for s.finished[sequence] = true; s.finished[s.lowest]; s.lowest++ {
		delete(s.finished, s.lowest)
	}
}

// shardCount opens a session if necessary, because SHARDS needs all rights.
func (c *Client) shardCount(ctx context.Context) (int, error) {
	known := func() int {
		c.sessions.mu.Lock()
		defer c.sessions.mu.Unlock()
		return c.sessions.shards
	}
	if shards := known(); shards != 0 {
		return shards, nil
	}
	_, err := c.send(ctx, &request{resend: inSession})
	return known(), err
}

func (c *Client) closeSessions(ctx context.Context) {
	var closing []*exchange
	c.sessions.mu.Lock()
	for _, s := range c.sessions.ofShard {
		if s.conn != nil {
			closing = append(closing, s.conn.command("SESSION", "CLOSE", decimal(int64(s.id))))
		}
	}
	c.sessions.mu.Unlock()
	for _, x := range closing {
		await(ctx, x.done)
	}
}
