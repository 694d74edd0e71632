package quorate

import (
	"context"
	"slices"
	"strings"
	"time"
)

const (
	// A node holds each request for a shard without a leader, and jobs need the other places.
	presenceBatchRequests = 64
	presenceFirstPause    = time.Second
	presencePauseMax      = 30 * time.Second
)

// A presence tells the cluster with QSERVE that a run serves its topics, so that it is listed while it
// is full. Its withdrawal announces the stop, after which a kill counts against no job. Nothing waits
// for a presence, and no refusal is reported.
//
// It uses the connection directly, because Client.send would repeat a refused request, and check the node.
type presence struct {
	name  string
	slots int
	conn  *conn
}

// keepPresence withdraws when ctx ends. It repeats a refused withdrawal until working ends.
func (c *Client) keepPresence(ctx, working context.Context, sources []source, slots int) {
	name := c.takeRunName()
	defer c.runNames.Delete(name)
	for ctx.Err() == nil {
		if cn, err := c.connection(ctx, &request{}, c.pool.first(c, jobLane)); err == nil {
			p := presence{name: name, slots: slots, conn: cn}
			p.keep(ctx, sources)
			p.withdraw(working, sources)
		}
		sleep(ctx, jitter(tick))
	}
}

// takeRunName returns a name that no other run of the client has, because one name means shared slots.
func (c *Client) takeRunName() string {
	name := workerName()
	for number := 2; ; number++ {
		if _, isTaken := c.runNames.LoadOrStore(name, nil); !isTaken {
			return name
		}
		suffix := "#" + decimal(number)
		excess := max(len(workerName())+len(suffix)-workerBytesMax, 0)
		name = strings.ToValidUTF8(workerName()[excess:], "") + suffix
	}
}

// keep returns when ctx or the connection has ended.
func (p *presence) keep(ctx context.Context, missing []source) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.conn.ctx, cancel)()
	for pause := presenceFirstPause; ; pause = min(2*pause, presencePauseMax) {
		missing = p.round(ctx, missing)
		if len(missing) == 0 || !sleep(ctx, pause) {
			break
		}
	}
	<-ctx.Done()
}

// withdraw also covers the topics that were not announced yet, because the run may have their jobs.
func (p *presence) withdraw(ctx context.Context, left []source) {
	for refusals := 0; len(left) > 0 && p.conn.isAlive(); refusals++ {
		left, _ = p.sendAll(ctx, left, 0)
		if len(left) > 0 && !sleep(ctx, backoff(refusals)) {
			return
		}
	}
}

// round sends one request first, and then batches. It returns the topics that are worth another round.
func (p *presence) round(ctx context.Context, missing []source) (refused []source) {
	for count := 1; len(missing) > 0 && ctx.Err() == nil; count = presenceBatchRequests {
		batch := missing[:min(count, len(missing))]
		missing = missing[len(batch):]
		again, isFinal := p.sendAll(ctx, batch, p.slots)
		if isFinal {
			return nil
		}
		refused = append(refused, again...)
	}
	return refused
}

// sendAll returns the topics whose refusal may pass, and whether another refusal will last.
func (p *presence) sendAll(ctx context.Context, sources []source, slots int) (refused []source, isFinal bool) {
	exchanges := make([]*exchange, len(sources))
	for at, from := range sources {
		if slots == 0 && p.name != workerName() { // The stop covers only the leases with this name, and FETCH gives it.
			p.conn.command(from.command("QSERVE", workerName(), "0")...)
		}
		exchanges[at] = p.conn.command(from.command("QSERVE", p.name, decimal(slots))...)
	}
	for at, x := range exchanges {
		switch {
		case !await(ctx, x.done):
			return nil, true
		case refusalWillLast(x.err):
			isFinal = true
		case x.err != nil:
			refused = append(refused, sources[at])
		}
	}
	return refused, isFinal
}

// refusalWillLast is true for a refusal that no repetition ends, such as that of a missing right.
func refusalWillLast(err error) bool {
	return slices.Contains([]string{"ERR", "NOPERM"}, codeOf(err)) && !hasCause(err, CauseNodeSessionEnded)
}
