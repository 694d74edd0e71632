package quorate

// This file limits how many requests that do not wait are at a node at a time.

import (
	"context"
	"regexp"
	"strconv"
	"time"
)

// A node holds a request for a shard without a leader for 0.6 s before it refuses it again. So the
// repetitions for one such shard may take only so many of a link's places.
const leaderlessMax = 64

var leaderlessPattern = regexp.MustCompile(`shard (\d+) has no leader`)

// leaderlessShard returns the shard for which the node has found no leader.
func leaderlessShard(err error) (shard int, found bool) {
	match := leaderlessPattern.FindStringSubmatch(err.Error())
	if match == nil {
		return 0, false
	}
	shard, err = strconv.Atoi(match[1])
	return shard, err == nil
}

// A place has the channels from which its holder must receive to free it. They may be nil.
type place struct{ ofLink, ofShard chan struct{} }

func (p *place) free() {
	if p.ofLink != nil {
		<-p.ofLink
	}
	if p.ofShard != nil {
		<-p.ofShard
	}
	*p = place{}
}

func (c *Client) takePlace(ctx context.Context, r *request, l *link) error {
	select {
	case l.places <- struct{}{}:
		r.place.ofLink = l.places
		return nil
	default:
	}
	var spare chan struct{}
	if r.isRenewal {
		spare = l.renewalPlaces
	}
	begunAt := time.Now()
	select {
	case l.places <- struct{}{}:
		r.place.ofLink, r.queuedFor = l.places, time.Since(begunAt)
		return nil
	case spare <- struct{}{}:
		r.place.ofLink = spare
		return nil
	case <-ctx.Done():
	case <-c.lifeOf(r).Done():
	}
	if !l.conn.Load().isAlive() {
		return r.failure(c.interruption(ctx, r), l.trouble())
	}
	return c.interruption(ctx, r)
}

// lineAfter returns the line in which a refused request waits without a place, or nil if it keeps
// its place.
func (c *Client) lineAfter(refusal error, r *request, l *link) chan struct{} {
	if r.waits || r.isRenewal {
		return nil
	}
	shard, isLeaderless := leaderlessShard(refusal)
	if !isLeaderless {
		// Otherwise such writes could take all places from the older ones, for which they wait.
		if !c.sessions.isBeyondWindow(r.session, r.sequence) {
			return nil
		}
		shard = r.session.shard
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines[shard] == nil {
		l.lines[shard] = make(chan struct{}, leaderlessMax)
	}
	return l.lines[shard]
}

// retakePlace returns false if the request is interrupted, or its time is over.
func (c *Client) retakePlace(ctx context.Context, r *request, l *link, line chan struct{}) bool {
	timer := time.NewTimer(c.retryTime(ctx, r))
	defer timer.Stop()
	take := func(places chan struct{}) chan struct{} {
		select {
		case places <- struct{}{}:
			return places
		case <-timer.C:
		case <-ctx.Done():
		case <-c.lifeOf(r).Done():
		}
		return nil
	}
	if r.place.ofShard = take(line); r.place.ofShard != nil {
		r.place.ofLink = take(l.places)
	}
	return r.place.ofLink != nil
}

// freePlace frees the place of a request that has ended. An abandoned attempt keeps it until its
// reply, or calls with short time limits would fill the connection.
func (c *Client) freePlace(r *request) {
	if r.abandoned == nil {
		r.place.free()
		return
	}
	held, done := r.place, r.abandoned.done
	r.place = place{}
	c.io.start(func() {
		<-done
		held.free()
	})
}
