package quorate

import (
	"context"
	"iter"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	prefetchBytesMax = 16 << 20
	readyCheckEvery  = 100 * time.Millisecond
	workerBytesMax   = 128
	// Each FETCH that times out costs the cluster writes to its disks. So it waits long, and ends at a
	// whole minute, where those of all workers share these writes.
	idleBlockMax = 10 * time.Minute
)

// A supply fetches a job for each free slot, and as many ahead as its prefetch allows. Those that find
// no slot soon go back, so that they do not wait behind a slow job while other workers are idle.
type supply struct {
	consumer
	lease      time.Duration
	isDetached bool
	stop       func(error) // Stops the worker.
	ready      []message
	readyBytes int
	countMax   int      // The limit for the next FETCH.
	removed    []string // Receipts. The news of a removal may come just before the job itself.
	prefetch   rules.Prefetch
	isFetching bool

	// An app does not use the fields below.
	fetchesAhead bool               // The last FETCH has asked for jobs ahead.
	fetched      chan []message     // It is nil unless a FETCH is under way.
	limits       chan *rules.Limits // The same for QINFO. Each channel that is not nil slows the select of dispatch.
}

func newSupply(w *workerContext, running iter.Seq[rules.Job], stop func(error)) supply {
	return supply{
		consumer:   consumer{w.source, w.client, w.requests},
		lease:      w.Lease,
		isDetached: w.Detached,
		stop:       stop,
		countMax:   rules.IDsMax,
		prefetch:   rules.Prefetch{Running: running},
	}
}

type message struct {
	row        wire.Map
	tenant     string
	fetch      *request
	receivedAt time.Time
	isAhead    bool // No slot was free for the job when the worker asked.
}

func (m message) body() []byte { return wire.As[[]byte](m.row.Get("body")) }

// waitMax is how long a job may wait for a slot.
func (s *supply) waitMax() time.Duration { return min(time.Second, s.lease/3) }

// hasNext reports whether a job may begin now. It gives back those that have waited too long.
func (s *supply) hasNext(hasSlot bool, now time.Time) bool {
	for len(s.ready) > 0 {
		m := s.ready[0]
		isStale := now.Sub(m.receivedAt) > s.waitMax() || !s.isDetached && !m.fetch.conn.isAlive()
		if !isStale {
			if !hasSlot || !m.isAhead {
				return hasSlot
			}
			if until := s.prefetch.HeldUntil(m.tenant, now); until.IsZero() || now.Before(until) {
				return until.IsZero()
			}
		}
		s.giveBack(s.take().row)
	}
	return false
}

func (s *supply) take() message {
	m := s.ready[0]
	s.ready[0] = message{}
	s.ready, s.readyBytes = s.ready[1:], s.readyBytes-len(m.body())
	return m
}

func (s *supply) giveBackReady() {
	for len(s.ready) > 0 {
		s.giveBack(s.take().row)
	}
}

// waitsForAcks reports whether the next FETCH waits for the ACKs, so that these must not wait for each other.
func (s *supply) waitsForAcks() bool { return s.prefetch.HasTenants && !s.fetchesAhead }

func (s *supply) fill(ctx context.Context, free int, acks *answers, now time.Time) {
	if s.prefetch.ShouldAskLimits(now) {
		limits := make(chan *rules.Limits, 1)
		s.limits = limits
		s.requests.start(func() {
			found, _ := s.readLimits(ctx)
			limits <- found
		})
	}
	if s.isFetching || len(acks.unsent) >= rules.IDsMax {
		return
	}
	if s.prefetch.HasTenants {
		// A FETCH could pass an ACK, whose jobs would then still count against the shares of their tenants.
		free = max(free-len(acks.unsent)-acks.sent, 0)
	}
	ahead := s.prefetch.Count(now)
	block := time.Second // After jobs ahead, later ones may be slow, or have a limit.
	if ahead == 0 {
		block = idleBlock(now)
	}
	if fetch := s.newFetch(free, ahead, block); fetch != nil {
		fetched := make(chan []message, 1)
		s.fetched, s.fetchesAhead = fetched, ahead > 0
		s.requests.start(func() { fetched <- fetch(ctx) })
	}
}

func idleBlock(now time.Time) time.Duration {
	return now.Add(idleBlockMax).Truncate(time.Minute).Sub(now)
}

// newFetch returns nil if enough jobs are ready. Otherwise the caller runs the function, and passes its result to admit.
func (s *supply) newFetch(free, ahead int, block time.Duration) func(context.Context) []message {
	count := min(rules.FetchCount(free, len(s.ready), ahead), s.countMax)
	if count == 0 || s.readyBytes >= prefetchBytesMax {
		return nil
	}
	words := s.command("FETCH", "COUNT", decimal(count), "BLOCK", millis(block), "LEASE", millis(s.lease), "FULL")
	forFreeSlots := free - len(s.ready)
	s.isFetching = true
	return func(ctx context.Context) []message {
		return s.fetchMessages(ctx, with(words, s.isDetached, "DETACHED"), forFreeSlots)
	}
}

// workerName is what leases and events show of this process.
var workerName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	pid := ":" + decimal(os.Getpid())
	return strings.ToValidUTF8(host[:min(len(host), workerBytesMax-len(pid))], "") + pid
})

func (s *supply) fetchMessages(ctx context.Context, words []string, forFreeSlots int) []message {
	r := &request{words: append(words, "WORKER", workerName()), lane: jobLane, waits: true}
	reply, err := s.client.send(ctx, r)
	if err != nil && !s.client.outlast(ctx, err, "fetch jobs", s.topic) && ctx.Err() == nil {
		s.stop(err)
	}
	if r.abandoned != nil { // Jobs can still arrive after the cancellation.
		reply, _ = r.lateReply()
		r.arrivedAt = r.abandoned.arrivedAt
	}
	rows, now := wire.As[[]any](reply), time.Now()
	messages := make([]message, len(rows))
	for i, row := range rows {
		row := wire.As[wire.Map](row)
		messages[i] = message{row: row, tenant: row.Text("tenant"), fetch: r, receivedAt: now, isAhead: i >= forFreeSlots}
	}
	return messages
}

func (s *supply) admit(messages []message) {
	s.isFetching, s.ready = false, append(s.ready, messages...)
	for _, m := range messages {
		s.readyBytes += len(m.body())
		// QINFO shows no tenants if it comes between their jobs.
		s.prefetch.HasTenants = s.prefetch.HasTenants || m.tenant != ""
	}
	if early := s.removed; len(early) > 0 {
		s.removed = nil
		s.dropRemoved(early)
	}
	if len(messages) > 0 {
		// No lease can be renewed during its download, so the next download may take a quarter of a lease.
		each := messages[0].receivedAt.Sub(messages[0].fetch.arrivedAt) / time.Duration(len(messages))
		s.countMax = int(min(max(s.lease/4/max(each, 1), 1), rules.IDsMax))
	}
}

func (s *supply) dropRemoved(receipts []string) {
	if s.isFetching {
		s.removed = append(s.removed[max(len(s.removed)-rules.IDsMax, 0):], receipts...)
	}
	s.ready = slices.DeleteFunc(s.ready, func(m message) bool {
		isRemoved := slices.Contains(receipts, receiptOf(m.row))
		if isRemoved {
			s.readyBytes -= len(m.body())
		}
		return isRemoved
	})
}

func (s *supply) readLimits(ctx context.Context) (limits *rules.Limits, rateInterval time.Duration) {
	info, err := call[wire.Map](ctx, s.client, &request{words: []string{"QINFO", s.topic}, lane: leaseLane})
	if err != nil {
		return nil, 0
	}
	return rules.LimitsIn(info, s.groupName()), rules.RateIntervalIn(info)
}

// removals passes the news of removed jobs (CLIENT REMOVALS) to the workers of a client.
type removals struct{ listeners sync.Map }

type removalListener struct {
	source
	notify func(receipt string) // It runs in the reader of a connection, so it must not wait for a reply.
}

func (r *removals) listenWith(from source, notify func(receipt string)) (leave func()) {
	listener := &removalListener{from, notify}
	r.listeners.Store(listener, nil)
	return func() { r.listeners.Delete(listener) }
}

type removalInbox struct {
	arrived  chan struct{}
	mu       sync.Mutex
	receipts []string
}

func (r *removals) listen(from source) (inbox *removalInbox, leave func()) {
	inbox = &removalInbox{arrived: make(chan struct{}, 1)}
	return inbox, r.listenWith(from, inbox.put)
}

func (inbox *removalInbox) put(receipt string) {
	inbox.mu.Lock()
	inbox.receipts = append(inbox.receipts, receipt)
	inbox.mu.Unlock()
	select {
	case inbox.arrived <- struct{}{}:
	default:
	}
}

// take returns id@attempt of each job that was removed since the last call.
func (inbox *removalInbox) take() (receipts []string) {
	inbox.mu.Lock()
	defer inbox.mu.Unlock()
	receipts, inbox.receipts = inbox.receipts, nil
	return receipts
}

func (r *removals) onPush(push any) {
	words := wire.As[[]any](push)
	if len(words) < 5 || wire.Text(words[0]) != "removed" {
		return
	}
	for key := range r.listeners.Range {
		if to := key.(*removalListener); to.topic == wire.Text(words[1]) && to.groupName() == wire.Text(words[2]) {
			to.notify(receiptOf(words[3:]))
		}
	}
}
