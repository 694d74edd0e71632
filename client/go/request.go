package quorate

// Invariants:
//   - A request that may have arrived is sent again only as its resend allows.
//   - A write that may have taken effect ends with its reply or with ErrInDoubt.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	requestBytesMax = 8<<20 + 64<<10
	requestWordsMax = 1 << 20
	// Without a leader, a node refuses a wait after 10 s. So a longer one has found a healthy
	// cluster.
	healthyWait = 12 * time.Second
)

var errRepeat = errors.New("the wait is repeated")

type resend int

const (
	freely resend = iota // A read, or a write whose sender deals with a repetition.
	inSession
	never
)

type request struct {
	words       []string // None if the request only opens a session.
	resend      resend
	name        string // Selects the session.
	lane        lane
	waits       bool
	repeatAfter time.Duration // If set, a new attempt replaces one that has waited this long.
	inDatabase0 bool
	isCleanup   bool // It may run during Close.
	isProbe     bool // It fails when no node can be reached.
	isRenewal   bool
	// The BUSY of a full disk is final, because the sender decides how long it waits for room.
	reportsFullDisk bool
	// If it is set, it is called when an attempt has its place in the order of its connection.
	onQueued func()

	// These are set by send.
	mayHaveRun bool // An attempt has an unknown outcome.
	conn       *conn
	sentAt     time.Time
	arrivedAt  time.Time
	abandoned  *exchange // The attempt that had no reply when the caller left.
	session    *session
	sequence   uint64
	place      place
	giveUpAt   time.Time
	queuedFor  time.Duration
}

func read(words ...string) *request { return &request{words: words, lane: dataLane} }

func write(words ...string) *request {
	return &request{words: words, resend: inSession, name: wire.NameIn(words)}
}

// cleanup returns a request that gives back a lock or a delivery.
func cleanup(words ...string) *request {
	return &request{words: words, lane: leaseLane, isCleanup: true}
}

// shared marks a request for a key that belongs to a topic.
func (r *request) shared() *request {
	r.inDatabase0 = true
	return r
}

func (r *request) waiting() *request {
	r.waits = true
	return r
}

// call sends a request whose reply is a T or nil.
func call[T any](ctx context.Context, c *Client, r *request) (T, error) {
	reply, err := c.send(ctx, r)
	return wire.As[T](reply), err
}

// send tries a request until it has a result.
func (c *Client) send(ctx context.Context, r *request) (any, error) {
	if size := sizeOf(r.words); size > requestBytesMax || len(r.words) > requestWordsMax {
		return nil, fmt.Errorf("%w: %s has %d bytes in %d arguments; a request may have 8 MiB",
			ErrTooLarge, r.words[0], size, len(r.words)-1)
	}
	if err := c.interruption(ctx, r); err != nil {
		return nil, err
	}
	if job := jobIn(ctx); job != nil {
		job.noteRead(r.words)
	}
	if c.seeksLeader() {
		c.watchLeader(r)
	}
	if r.waits {
		l := c.pool.reserveWait(c, r.lane)
		defer l.waits.Add(-1)
		return c.retry(ctx, r, l)
	}
	l := c.pool.first(c, r.lane)
	if err := c.takePlace(ctx, r, l); err != nil {
		return nil, err
	}
	reply, err := c.retry(ctx, r, l)
	if r.session != nil {
		c.sessions.finish(r.session, r.sequence)
	}
	c.freePlace(r)
	return reply, err
}

func (c *Client) retry(ctx context.Context, r *request, l *link) (any, error) {
	var trouble error
	var triedSince time.Time // On the present connection.
	for failures := 0; ; failures++ {
		cn, err := c.connection(ctx, r, l)
		if err != nil {
			return nil, err
		}
		if r.waits && trouble != nil {
			c.wait(ctx, r, nil, time.After(c.brake.nextDelay(time.Now())))
			if stop := c.interruption(ctx, r); stop != nil {
				return nil, r.failure(stop, trouble)
			}
		}
		if r.sentAt = time.Now(); cn != r.conn {
			r.conn, triedSince = cn, r.sentAt
		}
		reply, err := c.attempt(ctx, r, cn)
		if err == nil {
			return reply, nil
		}
		if err == errRepeat || r.waits && time.Since(r.sentAt) > healthyWait {
			failures, trouble, r.giveUpAt = 0, nil, time.Time{}
		}
		code := codeOf(err)
		// A client session would only repeat its stored refusal.
		mayPass := isPassing(code) || r.resend != inSession && hasCause(err, CauseNodeSessionEnded)
		switch stop := c.interruption(ctx, r); {
		case code == "OOM", code == "NOAUTH", code == "NOPERM", r.reportsFullDisk && hasCause(err, CauseDiskFull):
			// These say nothing about an earlier attempt.
			return nil, r.failure(err, nil)
		case code != "" && code != "INDOUBT" && !mayPass:
			return nil, err
		case stop != nil && r.waits && (trouble == nil || time.Since(r.sentAt) > patience/2):
			// It is normal that a wait has no reply, and an earlier failure may be long over.
			return nil, r.failure(stop, cn.trouble())
		case stop != nil:
			return nil, r.failure(stop, cmp.Or(cn.trouble(), trouble, err))
		case err == errRepeat:
			continue
		case err == errSessionEnded, r.resend == never && r.mayHaveRun:
			return nil, r.failure(nil, err)
		}
		trouble = err
		if code != "" && code != "BUSY" && !r.waits && sizeOf(r.words) < batchBytes && cn.uploadTime() == 0 {
			c.noteRefusal(r, cn, err, time.Since(triedSince)-l.lane.patience())
		}
		line := c.lineAfter(err, r, l)
		if line != nil {
			r.place.free()
		}
		rest := c.retryTime(ctx, r)
		c.wait(ctx, r, nil, time.After(min(backoff(failures), rest)))
		if stop := c.interruption(ctx, r); stop != nil || rest <= 0 {
			return nil, r.failure(stop, trouble)
		}
		if line != nil && !c.retakePlace(ctx, r, l, line) {
			return nil, r.failure(c.interruption(ctx, r), trouble)
		}
	}
}

// noteRefusal checks a node that goes on refusing a request. late is the time since the patience
// with the request has ended, or negative before.
func (c *Client) noteRefusal(r *request, cn *conn, refusal error, late time.Duration) {
	if codeOf(refusal) == "CLUSTERDOWN" && !hasCause(refusal, CauseNoLeader) {
		// The node itself says that it serves no more, as during its removal.
		if late > 0 && c.hasOtherNodes() {
			cn.end(refusal)
		}
	} else if late > -checkEarlyBy {
		shard, isNamed := leaderlessShard(refusal)
		if !isNamed {
			shard = c.sessions.shardOf(cmp.Or(r.name, wire.NameIn(r.words)))
		}
		cn.suspect(shard)
	}
}

// retryTime returns how long the request may still be tried. The time begins with the first call.
func (c *Client) retryTime(ctx context.Context, r *request) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return max(time.Until(deadline), time.Hour)
	}
	if r.giveUpAt.IsZero() {
		r.giveUpAt = time.Now().Add(max(c.options.RetryFor-r.queuedFor, c.options.RetryFor/30))
	}
	return time.Until(r.giveUpAt)
}

func (c *Client) connection(ctx context.Context, r *request, l *link) (*conn, error) {
	for {
		if cn := l.conn.Load(); cn.isAlive() {
			if r.conn == nil {
				r.giveUpAt = time.Time{} // The first attempt may be a long transfer.
			}
			return cn, nil
		}
		round := l.connect()
		timer := time.NewTimer(c.retryTime(ctx, r))
		hasEnded := c.wait(ctx, r, round.done, timer.C)
		timer.Stop()
		switch stop := c.interruption(ctx, r); {
		case !hasEnded, stop != nil:
			return nil, r.failure(stop, l.trouble())
		case isRefusedClient(round.err):
			return nil, r.failure(round.err, nil)
		case round.err != nil && r.isProbe && !round.isStarting:
			return nil, r.failure(nil, round.err)
		}
	}
}

func (c *Client) attempt(ctx context.Context, r *request, cn *conn) (reply any, err error) {
	frame := wire.Request{Words: r.words, InDatabase0: r.inDatabase0 && c.target.database != 0}
	if r.resend == inSession {
		if frame.Stamp, err = c.stamp(ctx, r, cn); err != nil || r.words == nil {
			return nil, err
		}
	}
	var repeat <-chan time.Time
	if r.repeatAfter > 0 {
		timer := time.NewTimer(r.repeatAfter)
		defer timer.Stop()
		repeat = timer.C
	}
	x := cn.begin(frame)
	if r.onQueued != nil {
		r.onQueued()
	}
	if !c.wait(ctx, r, x.done, repeat) {
		isSent := !cn.retract(x)
		if c.interruption(ctx, r) == nil {
			r.mayHaveRun = r.mayHaveRun || isSent
			return nil, errRepeat
		}
		if isSent {
			if r.abandoned = x; r.waits {
				cn.command("CANCEL", decimal(int64(x.frame.ID)))
			}
		}
		return nil, fmt.Errorf("%s did not respond", c.target.addresses[cn.node])
	}
	if x.err != nil {
		code := codeOf(x.err)
		r.mayHaveRun = r.mayHaveRun || code == "INDOUBT" || code == "" && x.isSent
		if code == "INDOUBT" && r.session != nil {
			c.sessions.doubt(r.session)
		}
	}
	r.arrivedAt = x.arrivedAt
	return x.reply, x.err
}

// wait returns whether the event came before the timer and before an interruption.
func (c *Client) wait(ctx context.Context, r *request, event <-chan struct{}, timer <-chan time.Time) bool {
	select {
	case <-event:
		return true
	case <-timer:
	case <-ctx.Done():
	case <-c.lifeOf(r).Done():
	}
	return isClosed(event)
}

func (c *Client) lifeOf(r *request) context.Context {
	if r.isCleanup {
		return c.connected
	}
	return c.open
}

func (c *Client) interruption(ctx context.Context, r *request) error {
	if c.lifeOf(r).Err() != nil {
		return ErrClosed
	}
	return contextError(ctx)
}

// failure combines what has stopped a request with what had delayed it. One of them may be nil.
func (r *request) failure(stop, trouble error) error {
	kind := ErrUnavailable
	if r.resend != freely && (r.mayHaveRun || r.abandoned != nil) {
		kind = ErrInDoubt
	} else if trouble == nil || stop != nil && !errors.Is(stop, context.DeadlineExceeded) {
		return stop
	}
	if trouble != nil {
		kind = fmt.Errorf("%w: %s", kind, detail(trouble))
	}
	if stop != nil {
		kind = fmt.Errorf("%w: %w", kind, stop)
	}
	if errors.As(trouble, new(unreachableNodes)) {
		kind = fmt.Errorf("%w; check that the nodes are running, and that the URL has their client addresses", kind)
	}
	return kind
}

// lateReply waits for the reply to an abandoned attempt. It returns false if the outcome is
// unknown.
func (r *request) lateReply() (any, bool) {
	if r.abandoned == nil {
		return nil, true
	}
	<-r.abandoned.done
	if r.abandoned.err != nil {
		return nil, false
	}
	return r.abandoned.reply, true
}

// outlast reports whether a call that must outlast outages should try again. It logs and pauses.
func (c *Client) outlast(ctx context.Context, err error, what, name string) bool {
	if ctx.Err() != nil || !isTransient(err) {
		return false
	}
	c.log().WarnContext(ctx, "quorate: cannot "+what+", and will try again", "name", name, "error", err)
	c.wait(ctx, &request{}, nil, time.After(jitter(tick)))
	return true
}

func sizeOf(words []string) (size int) {
	for _, word := range words {
		size += len(word)
	}
	return size
}

func decimal[N int | int64](number N) string { return strconv.FormatInt(int64(number), 10) }

// with appends an option if the condition holds.
func with(words []string, condition bool, option ...string) []string {
	if condition {
		return append(words, option...)
	}
	return words
}
