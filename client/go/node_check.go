package quorate

// This file finds out whether the client should leave a node that answers, but does not serve a
// request. To leave ends the deliveries of all shards. So a client leaves only if another node
// serves it, and its own node still does not a second later. READY shows whether a node is cut off,
// and SESSION OPEN whether it reaches the leader of a shard. Neither needs a permission.

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	// After an election, one node learns of the leader before the other.
	confirmAfter = time.Second
	// A check takes a second and begins at a refusal, so it begins before the patience ends.
	checkEarlyBy = 1500 * time.Millisecond
	checkPause   = 2 * time.Second
	// wholeNode takes the place of a shard.
	wholeNode = -1
	// Each node that has used a lost shard answers READY so, although it serves the other shards.
	lacksSession = "not ready: this node has no session"
)

// A nodeCheck belongs to one connection, and runs one check at a time.
type nodeCheck struct {
	isRunning atomic.Bool
	// Only the running check uses these.
	rounds      int
	pausedUntil map[int]time.Time // By shard.
}

// suspect checks, in the background, a node that has not served this shard for a while.
func (cn *conn) suspect(shard int) {
	c := cn.link.client
	if c.hasOtherNodes() && cn.check.isRunning.CompareAndSwap(false, true) {
		c.io.start(func() {
			defer cn.check.isRunning.Store(false)
			cn.checkNode(shard)
		})
	}
}

func (cn *conn) checkNode(shard int) {
	c := cn.link.client
	if whyUnserved(cn.ask, wholeNode) != nil {
		shard = wholeNode
	}
	if !cn.isAlive() || time.Now().Before(cn.check.pausedUntil[shard]) {
		return
	}
	if node, found := cn.findServingNode(shard); found {
		if why := whyUnserved(cn.ask, shard); why != nil && cn.isAlive() {
			// The search for the leader must begin directly behind the node that it leaves out.
			if !c.seeksLeader() {
				c.pool.node.Store(int64(node))
			}
			cn.end(why)
		}
	}
	cn.check.pausedUntil[shard] = time.Now().Add(checkPause)
}

// findServingNode returns the next node that serves the shard, confirmAfter behind the first one
// that says so.
func (cn *conn) findServingNode(shard int) (node int, found bool) {
	c := cn.link.client
	ctx, cancel := context.WithTimeout(cn.ctx, patience)
	defer cancel()
	// One name may stand for several nodes. So the own address is asked too, and each round begins
	// with another of its IP addresses.
	cn.check.rounds++
	count, round := len(c.target.addresses), cn.check.rounds
	nodeAt := func(i int) int { return (cn.node + 1 + i) % count }
	serves, results := make([]atomic.Bool, count), make(chan bool, count)
	for i := range count {
		started := c.io.start(func() {
			serves[i].Store(c.serves(ctx, nodeAt(i), round, shard))
			results <- serves[i].Load()
		})
		if !started {
			return 0, false
		}
	}
	for i := 0; i < count && !found; i++ {
		found = <-results
	}
	if found && sleep(cn.ctx, confirmAfter) {
		for i := range count {
			if serves[i].Load() {
				return nodeAt(i), true
			}
		}
	}
	return 0, false
}

func (c *Client) serves(ctx context.Context, node, round, shard int) bool {
	return c.visit(ctx, node, round, func(ask asker) error {
		if err := whyUnserved(ask, wholeNode); err != nil || shard == wholeNode {
			return err
		}
		return whyUnserved(ask, shard)
	}) == nil
}

// whyUnserved returns nil if the node serves the shard.
func whyUnserved(ask asker, shard int) error {
	words := []string{"READY"}
	if shard != wholeNode {
		words = []string{"SESSION", "OPEN", decimal(shard)}
	}
	reply, err := ask(words...)
	if err == nil && shard != wholeNode {
		// If this fails, the session ends after its timeout.
		ask("SESSION", "CLOSE", decimal(wire.As[int64](wire.At(reply, 0))))
	}
	switch codeOf(err) {
	case "", "CLUSTERDOWN", "TRYAGAIN", "INDOUBT":
		return err
	case "LOADING":
		if !strings.Contains(err.Error(), lacksSession) {
			return err
		}
	}
	return nil // The shard is full.
}

func (cn *conn) ask(words ...string) (any, error) {
	x := cn.command(words...)
	<-x.done
	return x.reply, x.err
}
