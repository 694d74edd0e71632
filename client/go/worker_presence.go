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
// is full. No job depends on this, so nothing waits for it, and no refusal is reported.
//
// It uses the connection directly, because Client.send would repeat a refused request, and check the node.
type presence struct {
	name      string
	slots     int
	conn      *conn
	announced map[source]bool // The topics that conn may serve.
}

// keepPresence returns as soon as ctx has ended.
func (c *Client) keepPresence(ctx context.Context, sources []source, slots int) {
	name := c.takeRunName()
	defer c.runNames.Delete(name)
	for ctx.Err() == nil {
		if cn, err := c.connection(ctx, &request{}, c.pool.first(c, jobLane)); err == nil {
			p := presence{name: name, slots: slots, conn: cn, announced: map[source]bool{}}
			p.keep(ctx, sources)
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
	for from := range p.announced {
		p.send(from, 0) // A connection that has ended sends nothing.
	}
}

// round sends one request first, and then batches. It returns the topics that are worth another round.
func (p *presence) round(ctx context.Context, missing []source) (refused []source) {
	for count := 1; len(missing) > 0 && ctx.Err() == nil; count = presenceBatchRequests {
		batch := missing[:min(count, len(missing))]
		missing = missing[len(batch):]
		exchanges := make([]*exchange, len(batch))
		for at, from := range batch {
			p.announced[from] = true
			exchanges[at] = p.send(from, p.slots)
		}
		for at, x := range exchanges {
			switch {
			case !await(ctx, x.done):
				return nil
			case refusalWillLast(x.err):
				delete(p.announced, batch[at])
				return nil
			case x.err != nil:
				refused = append(refused, batch[at])
			}
		}
	}
	return refused
}

func (p *presence) send(from source, slots int) *exchange {
	return p.conn.command(from.command("QSERVE", p.name, decimal(slots))...)
}

// refusalWillLast is true for a refusal that no repetition ends, such as that of a missing right.
func refusalWillLast(err error) bool {
	return slices.Contains([]string{"ERR", "NOPERM"}, codeOf(err)) && !hasCause(err, CauseNodeSessionEnded)
}
