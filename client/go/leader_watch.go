package quorate

// This file leads the connections of a client to the leader.
//
// Invariant: a connection is left only while it has no request, and only if the client has never
// asked for anything that ends with a connection.

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const firstLeaderPause, leaderPauseMax = time.Second, time.Minute

var (
	errMoved = errors.New("the client moves to the leader")
	// A lock with an owner would survive a move, but the message about its loss could be missed.
	bindingWords = []string{"LOCK", "RENEW", "FETCH", "QSERVE", "SUB", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "FILL"}
)

type leaderWatch struct {
	isBound atomic.Bool
	// isFutile is true if no search can succeed: the cluster has several shards, or the user lacks a
	// right. Each further refusal would appear in the node's ACL LOG.
	isFutile atomic.Bool

	// choosing is held during the search before a connection, so that all links use its result.
	choosing  sync.Mutex
	hasChosen bool
	losses    int64 // The value of pool.losses at the last such search.

	mu      sync.Mutex
	pause   time.Duration
	checkAt time.Time
	toLeave *conn // The connection whose node does not lead, while pool.node names the leader.
}

func (c *Client) seeksLeader() bool {
	return c.target.preference != preferFirst && !c.leaderWatch.isFutile.Load()
}

// chooseNode searches for the leader before the first connection, and again after the loss of one.
func (c *Client) chooseNode(round int) {
	w := &c.leaderWatch
	w.choosing.Lock()
	defer w.choosing.Unlock()
	count, losses := len(c.target.addresses), c.pool.losses.Load()
	if w.hasChosen {
		if losses == w.losses {
			return
		}
		count-- // The last address is that of the lost node, which may lead and still fail this client.
	}
	w.hasChosen, w.losses = true, losses
	if count > 1 && c.seeksLeader() {
		if leader, found := c.searchLeader(searchBeforeConnecting, int(c.pool.node.Load()), count, round); found {
			c.pool.node.Store(int64(leader))
		}
	}
}

// watchLeader runs before each request, so that an idle client stays idle. Only the first link of
// the data lane moves.
func (c *Client) watchLeader(r *request) {
	w := &c.leaderWatch
	if w.isBound.Load() {
		return
	}
	if cn := c.pool.first(c, dataLane).conn.Load(); cn.isAlive() {
		w.mu.Lock()
		mustLeave, isDue := w.toLeave == cn, w.isCheckDue()
		w.mu.Unlock()
		if mustLeave {
			cn.end(errMoved)
		}
		if isDue && cn.isAlive() {
			c.io.start(func() { c.checkLeader(cn) })
		}
	}
	if binds(r.words) {
		w.isBound.Store(true)
	}
}

// isCheckDue also sets the time of the next check. The first call only does that.
func (w *leaderWatch) isCheckDue() bool {
	now, isFirst := time.Now(), w.pause == 0
	if now.Before(w.checkAt) {
		return false
	}
	w.pause = min(max(2*w.pause, firstLeaderPause), leaderPauseMax)
	w.checkAt = now.Add(w.pause)
	return !isFirst
}

func (c *Client) checkLeader(cn *conn) {
	status := cn.command("STATUS")
	<-status.done
	var toLeave *conn
	if status.err == nil && !isLeader(status.reply) {
		leader, found := c.searchLeader(searchInBackground, cn.node, len(c.target.addresses), 0)
		if found && leader != cn.node {
			c.pool.node.Store(int64(leader))
			toLeave = cn
		}
	}
	w := &c.leaderWatch
	if codeOf(status.err) == "NOPERM" {
		w.isFutile.Store(true)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.toLeave = toLeave
}

// binds reports whether the command may get something that belongs to its connection.
func binds(words []string) bool {
	if len(words) > 0 && !strings.EqualFold(words[0], "EXEC") && !strings.EqualFold(words[0], "GETV") {
		words = words[:1]
	}
	return slices.ContainsFunc(words, func(word string) bool {
		return slices.ContainsFunc(bindingWords, func(binding string) bool {
			return len(word) == len(binding) && strings.EqualFold(word, binding)
		})
	})
}
