package quorate

// This file finds the node that leads shard 0. Each node is asked for its own role, on a connection
// that serves nothing else. So the names that the nodes announce do not matter, and a failure here
// never fails a request.

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const nearWithin = time.Millisecond

var errSeveralShards = errors.New("the cluster has several shards")

type searchEffort struct {
	limit time.Duration
	// A busy machine only makes a round trip longer, so the shortest of several counts.
	pings int
}

var (
	searchBeforeConnecting = searchEffort{limit: 300 * time.Millisecond, pings: 8}
	searchInBackground     = searchEffort{limit: 3 * time.Second, pings: 32}
)

// A nodeProbe asks one node for its role, and measures its round trip. Its results may be read
// after done is closed.
type nodeProbe struct {
	node      int // The index of its address.
	done      chan struct{}
	err       error
	leads     bool
	roundTrip time.Duration
}

func isLeader(status any) bool { return wire.As[wire.Map](status).Text("role") == "leader" }

// searchLeader asks count addresses, from the index first on. It returns the index of the leader's
// address, or false if no leader is near.
func (c *Client) searchLeader(effort searchEffort, first, count, round int) (int, bool) {
	ctx, cancel := context.WithTimeout(c.connected, effort.limit)
	defer cancel()
	probes, ended := make([]*nodeProbe, count), make(chan struct{}, count)
	for i := range probes {
		p := &nodeProbe{node: (first + i) % len(c.target.addresses), done: make(chan struct{})}
		probes[i] = p
		started := c.io.start(func() {
			p.err = c.runProbe(ctx, p, round, effort.pings)
			if p.err == errSeveralShards || codeOf(p.err) == "NOPERM" {
				c.leaderWatch.isFutile.Store(true)
			}
			close(p.done)
			ended <- struct{}{}
		})
		if !started {
			return 0, false
		}
	}
	for {
		isLate := !await(ctx, ended)
		if !c.seeksLeader() {
			return 0, false
		}
		if leader, isDecided := nearLeader(probes, isLate); leader != nil {
			return leader.node, true
		} else if isDecided {
			return 0, false
		}
	}
}

func nearLeader(probes []*nodeProbe, isLate bool) (leader *nodeProbe, isDecided bool) {
	// Without a search, the client would use the first node that answers.
	var usual *nodeProbe
	isDecided = true
	for _, p := range probes {
		hasEnded := isClosed(p.done)
		switch {
		case hasEnded && p.err == nil:
			usual = cmp.Or(usual, p)
			if p.leads && p.roundTrip > usual.roundTrip+nearWithin {
				return nil, true
			} else if p.leads {
				return p, true
			}
		case !hasEnded && !isLate:
			if usual == nil {
				return nil, false
			}
			isDecided = false
		}
	}
	return nil, isDecided
}

func (c *Client) runProbe(ctx context.Context, p *nodeProbe, round, pings int) error {
	return c.visit(ctx, p.node, round, func(ask asker) error {
		// STATUS lists only the shards that this node holds.
		if c.target.preference == preferAutomatic {
			shards, err := ask("SHARDS")
			if err != nil {
				return err
			}
			if len(wire.As[[]any](shards)) > 1 {
				return errSeveralShards
			}
		}
		return p.measure(ask, pings)
	})
}

func (p *nodeProbe) measure(ask asker, pings int) error {
	status, err := ask("STATUS")
	if err != nil {
		return err
	}
	p.leads, p.roundTrip = isLeader(status), math.MaxInt64
	for range pings {
		sentAt := time.Now()
		if _, err := ask("PING"); err != nil {
			return err
		}
		p.roundTrip = min(p.roundTrip, time.Since(sentAt))
	}
	return nil
}

// An asker sends a command to one node, and returns its reply.
type asker func(words ...string) (any, error)

// visit logs in at a node, on a connection that lasts until talk returns or ctx ends.
func (c *Client) visit(ctx context.Context, node, round int, talk func(asker) error) error {
	address := c.target.addresses[node]
	socket, err := dialTCP(ctx, address, round)
	if err != nil {
		return err
	}
	defer socket.Close()
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	defer stop()
	stream, err := c.secure(socket, address)
	if err != nil {
		return err
	}
	in := bufio.NewReader(stream)
	ask := func(words ...string) (any, error) {
		if _, err := stream.Write((&wire.Request{Words: words}).Append(nil)); err != nil {
			return nil, err
		}
		frame, err := wire.Read(in)
		return frame.Reply, cmp.Or(err, errorIn(frame.Reply))
	}
	if c.target.password != "" {
		if _, err := ask("AUTH", c.target.user, c.target.password); err != nil {
			return err
		}
	}
	return talk(ask)
}
