package quorate

import (
	"context"
	"maps"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	prefetchBytesMax = 16 << 20
	workerBytesMax   = 128
	// Each FETCH that times out costs the cluster writes to its disks. So it waits long, and ends at a
	// whole minute, where those of all workers share these writes.
	idleBlockMax = 10 * time.Minute
	// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
	blockInTurn    = time.Millisecond
	askLimitsAfter = 10 * time.Second
)

// A supply has the jobs of one handler. When it is told to, it fetches a job for each free slot, and as many
// ahead as its prefetch allows. Unless they say otherwise, its methods run within sharedSlots.update.
type supply struct {
	consumer
	slots  *sharedSlots
	number int
	worker *workerContext
	stop   func(error) // Stops the app.

	prefetch     rules.Prefetch
	isFetching   bool
	fetchesAhead bool // The last FETCH has asked for jobs ahead.
	cancelFetch  context.CancelFunc
	countMax     int // The limit for the next FETCH.
	fetchedAt    time.Time
	rateInterval time.Duration
	askLimitsAt  time.Time

	ready      []message
	readyBytes int
	hasTimer   bool     // A timer will call reportReady.
	removed    []string // Receipts. The news of a removal may come just before the job itself.

	running        map[*Delivery]rules.Job // The deliveries that count toward the handler's limit.
	deliveries     map[*Delivery]struct{}  // Also those with a pending result.
	unacknowledged []string                // Receipts for the next ACK.
	acknowledging  int                     // The number of jobs in the ACKs that are under way.
}

func newSupply(slots *sharedSlots, number int, w *workerContext, stop func(error)) *supply {
	running := map[*Delivery]rules.Job{}
	return &supply{
		consumer: consumer{w.source, w.client, w.requests}, slots: slots, number: number, worker: w, stop: stop,
		prefetch: rules.Prefetch{Running: maps.Values(running)}, cancelFetch: func() {}, countMax: rules.IDsMax,
		running: running, deliveries: map[*Delivery]struct{}{},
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

// send reports whether it has sent a FETCH.
func (s *supply) send(fetch rules.Fetch, now time.Time) bool {
	if s.isFetching || s.readyBytes >= prefetchBytesMax || len(s.unacknowledged) >= rules.IDsMax {
		return false
	}
	free, ahead := fetch.Slots, 0
	if s.prefetch.HasTenants {
		// A FETCH could pass an ACK, whose jobs would then still count against the shares of their tenants.
		free = max(free-len(s.unacknowledged)-s.acknowledging, 0)
	}
	if fetch.MayPrefetch {
		if s.prefetch.ShouldAskLimits(now) {
			s.askLimits()
		}
		ahead = s.prefetch.Count(now)
	}
	count := min(rules.FetchCount(free, len(s.ready), ahead), s.countMax)
	if count == 0 {
		return false
	}
	block := blockInTurn
	if fetch.Listens && ahead > 0 {
		block = time.Second // Later jobs may be slow, or have a limit.
	} else if fetch.Listens {
		block = now.Add(idleBlockMax).Truncate(time.Minute).Sub(now)
	}
	words := s.command("FETCH", "COUNT", decimal(count), "BLOCK", millis(block), "LEASE", millis(s.worker.Lease), "FULL", "ISOLATE")
	words = with(append(words, "WORKER", workerName()), s.worker.Detached, "DETACHED")
	forFreeSlots := free - len(s.ready)
	ctx, cancel := context.WithCancel(s.slots.ctx)
	s.isFetching, s.fetchesAhead, s.cancelFetch = true, ahead > 0, cancel
	s.requests.start(func() {
		defer cancel()
		messages := s.fetchMessages(ctx, words, forFreeSlots)
		s.slots.update(func(now time.Time) { s.noteReply(messages, now) })
	})
	return true
}

// workerName is what leases and events show of this process.
var workerName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	pid := ":" + decimal(os.Getpid())
	return strings.ToValidUTF8(host[:min(len(host), workerBytesMax-len(pid))], "") + pid
})

// fetchMessages runs without the mutex.
func (s *supply) fetchMessages(ctx context.Context, words []string, forFreeSlots int) []message {
	r := &request{words: words, lane: jobLane, waits: true}
	reply, err := s.client.send(ctx, r)
	if err != nil && !s.client.outlast(ctx, err, "fetch jobs", s.topic) && ctx.Err() == nil {
		s.stop(inTopic(s.topic, err))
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

func (s *supply) noteReply(messages []message, now time.Time) {
	s.isFetching = false
	var age time.Duration
	if len(messages) > 0 {
		first := messages[0]
		s.fetchedAt, age = now, fromMillis(first.row.Int("age"))
		// No lease can be renewed during its download, so the next download may take a quarter of a lease.
		each := first.receivedAt.Sub(first.fetch.arrivedAt) / time.Duration(len(messages))
		s.countMax = int(min(max(s.worker.Lease/4/max(each, 1), 1), rules.IDsMax))
	}
	s.slots.turns.NoteReply(s.number, len(messages) > 0, age, now)
	s.admit(messages)
	if s.slots.ctx.Err() != nil {
		s.giveBackReady()
		return
	}
	s.reportReady(now)
	if len(messages) > 0 && now.After(s.askLimitsAt) {
		s.askLimitsAt = now.Add(askLimitsAfter)
		s.askLimits()
	}
}

func (s *supply) askLimits() {
	s.requests.start(func() {
		info, err := call[wire.Map](s.slots.ctx, s.client, &request{words: []string{"QINFO", s.topic}, lane: leaseLane})
		s.slots.update(func(now time.Time) {
			if err != nil {
				s.prefetch.NoteLimits(nil, now)
				return
			}
			limits := rules.LimitsIn(info, s.groupName())
			s.rateInterval = rules.RateIntervalIn(info)
			s.prefetch.NoteLimits(limits, now)
			s.slots.turns.NoteLimits(s.number, *limits, s.rateInterval > 0)
		})
	})
}

// startJob returns false if the job may not begin after all.
func (s *supply) startJob(now time.Time) bool {
	if !s.reportReady(now) {
		return false
	}
	d := newDelivery(s.worker, s.ready[0])
	if !process.enter(d) {
		return false
	}
	d.start(s.take(), now)
	s.running[d] = rules.Job{Tenant: d.lease.row.Text("tenant"), BegunAt: now}
	s.deliveries[d] = struct{}{}
	s.slots.turns.NoteStart(s.number, now)
	s.reportReady(now)
	return true
}

// freeSlot returns false if the job has freed its slot before.
func (s *supply) freeSlot(d *Delivery, now time.Time) bool {
	job, isRunning := s.running[d]
	if isRunning {
		delete(s.running, d)
		s.prefetch.NoteEnd(job, now)
		s.slots.turns.NoteEnd(s.number, job.BegunAt, now)
		s.reportReady(now)
	}
	return isRunning
}
