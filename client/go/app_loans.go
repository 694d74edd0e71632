package quorate

// A job that waits long for a lock or a result lends its slot to other handlers. It still counts
// toward the limit of its own handler, which bounds the number of waiters.

import (
	"context"
	"slices"
	"sync"
	"time"
)

const lendAfter = 10 * time.Second

// loans are the jobs without a slot. The mutex of sharedSlots guards them.
type loans struct {
	lent   map[*Delivery]struct{} // These still wait.
	claims []slotClaim            // These want their slots back. The oldest comes first.
	// noClaims ends at the first claim. Each waiter then lends at once, because it may wait for the lock of that job.
	noClaims   context.Context
	noteAClaim context.CancelFunc
}

// jobLoan counts the waits of one job that have lent its slot. The last one takes it back.
type jobLoan struct {
	mu    sync.Mutex // It is held until the slot is lent, or is back.
	waits int
}

type slotClaim struct {
	job     *Delivery
	granted chan struct{}
}

func newLoans() loans {
	l := loans{lent: map[*Delivery]struct{}{}}
	l.noClaims, l.noteAClaim = context.WithCancel(context.Background())
	return l
}

// end lets a job go on, because it has a slot again or is over.
func (l *loans) end(d *Delivery) {
	delete(l.lent, d)
	at := slices.IndexFunc(l.claims, func(it slotClaim) bool { return it.job == d })
	if at < 0 {
		return
	}
	close(l.claims[at].granted)
	l.claims = slices.Delete(l.claims, at, at+1)
	if len(l.claims) == 0 {
		l.noClaims, l.noteAClaim = context.WithCancel(context.Background())
	}
}

// lendDuringWait returns the function to call after the wait. That returns when the job has a slot,
// is over, or has another wait that lends the slot.
func (s *sharedSlots) lendDuringWait(d *Delivery) (takeBack func()) {
	s.mu.Lock()
	keeping, cancel := context.WithTimeout(s.loans.noClaims, lendAfter)
	s.mu.Unlock()
	hasLent := make(chan struct{})
	stop := context.AfterFunc(keeping, func() {
		defer close(hasLent)
		d.loan.mu.Lock()
		defer d.loan.mu.Unlock()
		d.loan.waits++
		d.suspect.share()
		s.update(func(time.Time) {
			if _, isRunning := d.worker.supply.running[d]; isRunning {
				s.loans.lent[d] = struct{}{}
				process.leave(d)
			}
		})
	})
	return func() {
		defer cancel()
		if !stop() {
			<-hasLent
			s.takeBack(d)
		}
	}
}

func (s *sharedSlots) takeBack(d *Delivery) {
	d.limit.pause()
	defer d.limit.resume()
	d.loan.mu.Lock()
	defer d.loan.mu.Unlock()
	d.loan.waits--
	if d.loan.waits > 0 {
		return
	}
	var granted chan struct{}
	s.update(func(time.Time) {
		if _, isLent := s.loans.lent[d]; isLent {
			delete(s.loans.lent, d)
			granted = make(chan struct{})
			s.loans.claims = append(s.loans.claims, slotClaim{d, granted})
			s.loans.noteAClaim()
		}
	})
	if granted != nil {
		<-granted
		d.suspect.getAlone(nil)
	}
}
