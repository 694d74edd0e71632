package rules

import (
	"cmp"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	// Well before a waiting job is requeued, or the next busy process would keep it as long again.
	withdrawAfter = 500 * time.Millisecond
	// Not 0, or each quick job that takes the last slot would cost a CANCEL and a FETCH.
	withdrawLimitedAfter = 50 * time.Millisecond
	// Slots wait no longer for a FETCH, whose shard may be down.
	turnExpiresAfter = time.Second
	briefJob         = 250 * time.Millisecond
	pacePeriod       = time.Second
	endsPerPace      = 10
)

// QINFO does not show the rates of single tenants.
const unknownRateInterval = 10 * time.Second

// RateIntervalIn reads the mean time between two deliveries from a reply to QINFO, or 0 without a rate.
func RateIntervalIn(info wire.Map) (interval time.Duration) {
	if info.Int("tenants_with_rate") > 0 {
		interval = unknownRateInterval
	}
	for _, name := range []string{"rate", "tenant_rate"} {
		if rate := wire.As[[]any](info.Get(name)); len(rate) == 2 {
			count := max(wire.As[int64](rate[0]), 1)
			periodMs := wire.As[int64](rate[1])
			interval = max(interval, time.Duration((periodMs+count-1)/count)*time.Millisecond)
		}
	}
	return interval
}

// Fetch is a request that an app should send.
type Fetch struct {
	Task        int
	Slots       int // The task should have so many fetched jobs, including those that it has already.
	Listens     bool
	MayPrefetch bool
}

type task struct {
	number, limit  int
	running, ready int
	lastStart      int64 // Counts the starts in the whole app.
	startedAt      time.Time
	requestedAt    time.Time // It is zero without a FETCH.
	hasBacklog     bool
	wasBrief       bool
	isListening    bool
	hasLimit       bool
	hasRate        bool
	mayLookAhead   bool

	isInLine, isSilent, isRated bool
	share                       int // It is 0 outside of Fetches.
}

func (it *task) waitsForTurn() bool { return it.hasBacklog && it.requestedAt.IsZero() }

func byPlaceInLine(a, b *task) int {
	return cmp.Or(cmp.Compare(a.running, b.running), cmp.Compare(a.lastStart, b.lastStart))
}

// Turns decides which task of an app gets a free slot, and which tasks ask for jobs.
//
// A task has at most one FETCH. Without a known backlog it listens: it waits long for one job. With
// a backlog it fetches only in its turn, and waits only briefly.
//
// The line has the tasks with a backlog or with fetched jobs. The task with the fewest running jobs
// is first, and among equals the one whose last start is the oldest. Strict rotation would not do,
// because a slow task would soon have all slots.
//
// A task is given by its position in the app.
type Turns struct {
	Concurrency int
	CheckAt     time.Time // When the caller must call Withdrawals, and then Fetches. Zero means never.

	tasks     []*task
	line      []*task
	isSorted  bool
	silent    []*task // The tasks that are not in the line, and have no FETCH.
	rated     []*task // The tasks with a rate that have fetched jobs.
	running   int
	starts    int64
	startedAt time.Time
	briefEnds []time.Time // The oldest comes first.
	paceMax   int
}

// NewTurns takes the limit of the app, and that of each task.
func NewTurns(concurrency int, limits []int) *Turns {
	t := &Turns{Concurrency: concurrency, starts: int64(len(limits)), paceMax: max(concurrency, len(limits))}
	for number, limit := range limits {
		t.tasks = append(t.tasks, &task{number: number, limit: limit, lastStart: int64(number)})
		t.update(t.tasks[number])
	}
	return t
}

// NoteLimits takes what QINFO has shown.
func (t *Turns) NoteLimits(number int, limits Limits, hasRate bool) {
	it := t.tasks[number]
	it.hasLimit = limits.HasLimit || hasRate
	it.hasRate = hasRate
	it.mayLookAhead = !it.hasLimit && !limits.HasTenants
	t.update(it)
}

// NoteReady notes that the task has so many fetched jobs that could start now.
func (t *Turns) NoteReady(number, count int) {
	it := t.tasks[number]
	it.ready = count
	t.update(it)
}

// NoteRequest notes that the caller has sent the FETCH that Fetches has asked for.
func (t *Turns) NoteRequest(number int, now time.Time) {
	it := t.tasks[number]
	it.requestedAt = now
	it.isListening = !it.hasBacklog
	if it.hasBacklog {
		t.checkBy(now.Add(turnExpiresAfter))
	}
	t.update(it)
}

// NoteReply takes the age of the first job. An error counts as a reply without jobs.
func (t *Turns) NoteReply(number int, hasJobs bool, age time.Duration, now time.Time) {
	it := t.tasks[number]
	if !hasJobs {
		it.hasBacklog = false
	} else if !it.requestedAt.IsZero() && age >= now.Sub(it.requestedAt) {
		it.hasBacklog = true // The job is older than the request, so others may wait behind it.
	}
	it.requestedAt = time.Time{}
	it.isListening = false
	t.update(it)
}

// NoteRequeue notes that a fetched job has got no slot in time.
func (t *Turns) NoteRequeue(number int) {
	it := t.tasks[number]
	it.hasBacklog = !it.isListening
	it.wasBrief = false
	t.update(it)
}

// NoteStart notes that a job has taken a slot.
func (t *Turns) NoteStart(number int, now time.Time) {
	it := t.tasks[number]
	it.running++
	t.running++
	it.lastStart = t.starts
	t.starts++
	it.startedAt, t.startedAt = now, now
	t.isSorted = false
	if t.running >= t.Concurrency || it.running >= it.limit {
		t.checkBy(now.Add(withdrawLimitedAfter))
	}
}

// NoteEnd frees a slot. The caller must call Fetches before the next start, or a task might never listen.
func (t *Turns) NoteEnd(number int, begunAt, now time.Time) {
	it := t.tasks[number]
	it.running--
	t.running--
	it.wasBrief = now.Sub(begunAt) < briefJob
	if it.wasBrief {
		if t.pace(now) >= t.paceMax {
			t.briefEnds = t.briefEnds[1:]
		}
		t.briefEnds = append(t.briefEnds, now)
	}
	t.isSorted = false
}

// NextTask returns the task that may start a job. Each earlier one keeps a slot for its FETCH.
func (t *Turns) NextTask() (number int, isFound bool) {
	free := t.Concurrency - t.running
	if free <= 0 {
		return 0, false
	}
	// A later start would come too close to the next job of this rate.
	slices.SortFunc(t.rated, byPlaceInLine)
	for _, it := range t.rated {
		if it.running < it.limit {
			return it.number, true
		}
	}
	for _, it := range t.sortedLine() {
		if it.running >= it.limit {
			continue
		}
		if it.ready > 0 {
			return it.number, true
		}
		if free--; free == 0 {
			break
		}
	}
	return 0, false
}

// Fetches returns what to send. The caller may leave any out, and ask again.
func (t *Turns) Fetches(now time.Time) (fetches []Fetch) {
	free := t.Concurrency - t.running
	if free > 0 {
		slices.SortFunc(t.silent, func(a, b *task) int { return cmp.Compare(a.number, b.number) })
		for _, it := range t.silent {
			if it.running < it.limit {
				fetches = append(fetches, Fetch{Task: it.number, Slots: 1, Listens: true})
			}
		}
	}
	if !slices.ContainsFunc(t.line, (*task).waitsForTurn) {
		return fetches
	}
	line := t.sortedLine()
	pace := t.pace(now)
	sharing := shareSlots(line, free)
	// While slots become free often, the next tasks fetch one job, so that no slot waits for it.
	for _, it := range line[:min(len(sharing)+min(pace, t.Concurrency), len(line))] {
		if it.share == 0 && it.mayLookAhead && (it.wasBrief || it.running == 0) {
			it.share = 1
			sharing = append(sharing, it)
		}
	}
	// Prefetched jobs would be requeued if each waited long for its task's next turn.
	mayPrefetch := len(line) <= max(pace, 1)
	for _, it := range sharing {
		if it.waitsForTurn() {
			fetches = append(fetches, Fetch{Task: it.number, Slots: it.share, MayPrefetch: mayPrefetch})
		}
		it.share = 0
	}
	return fetches
}

// Withdrawals returns the tasks whose FETCH the caller must cancel, because they have no slot.
func (t *Turns) Withdrawals(now time.Time) (withdrawn []int) {
	t.CheckAt = time.Time{}
	for _, it := range t.tasks {
		dueAt := t.dueAt(it)
		if dueAt.IsZero() {
			continue
		}
		if now.Before(dueAt) {
			t.checkBy(dueAt)
			continue
		}
		if it.isListening {
			withdrawn = append(withdrawn, it.number)
		}
		it.isListening, it.hasBacklog = false, false
		t.update(it)
	}
	return withdrawn
}

// dueAt returns the zero time for never.
func (t *Turns) dueAt(it *task) time.Time {
	patience := withdrawAfter
	if it.hasLimit {
		patience = withdrawLimitedAfter
	}
	switch {
	case it.requestedAt.IsZero():
	case !it.isListening:
		if it.hasBacklog {
			return it.requestedAt.Add(turnExpiresAfter)
		}
	case it.running >= it.limit:
		return it.startedAt.Add(patience)
	case t.running >= t.Concurrency:
		return t.startedAt.Add(patience)
	}
	return time.Time{}
}

func (t *Turns) checkBy(latest time.Time) {
	if t.CheckAt.IsZero() || latest.Before(t.CheckAt) {
		t.CheckAt = latest
	}
}

// pace returns how many slots are likely to become free in the next 100 ms.
func (t *Turns) pace(now time.Time) int {
	for len(t.briefEnds) > 0 && now.Sub(t.briefEnds[0]) > pacePeriod {
		t.briefEnds = t.briefEnds[1:]
	}
	return len(t.briefEnds) / endsPerPace
}

func (t *Turns) sortedLine() []*task {
	if !t.isSorted {
		slices.SortFunc(t.line, byPlaceInLine)
		t.isSorted = true
	}
	return t.line
}

func (t *Turns) update(it *task) {
	place := func(list *[]*task, isIn *bool, belongs bool) {
		if belongs && !*isIn {
			*list = append(*list, it)
		} else if *isIn && !belongs {
			*list = slices.DeleteFunc(*list, func(other *task) bool { return other == it })
		}
		*isIn = belongs
	}
	hasWork := it.hasBacklog || it.ready > 0
	if hasWork && !it.isInLine {
		t.isSorted = false
	}
	place(&t.line, &it.isInLine, hasWork)
	place(&t.silent, &it.isSilent, !hasWork && it.requestedAt.IsZero())
	place(&t.rated, &it.isRated, it.hasRate && it.ready > 0)
}

// shareSlots gives each free slot to the first task that then has the fewest, and can use another. It
// returns the tasks whose share it has set.
func shareSlots(line []*task, free int) (sharing []*task) {
	for level := 0; len(line) > 0 && free > 0; {
		var wanting []*task
		// A large step only saves time: it is one that all tasks could take.
		level += max(free/len(line), 1)
		for _, it := range line {
			wanted := it.limit
			if !it.hasBacklog {
				wanted = min(it.limit, it.running+it.ready)
			}
			if share := min(level, wanted) - it.running; share > 0 {
				if it.share == 0 {
					sharing = append(sharing, it)
				}
				free -= share - it.share
				it.share = share
			}
			if free == 0 {
				break
			}
			if level < wanted {
				wanting = append(wanting, it)
			}
		}
		line = wanting
	}
	return sharing
}
