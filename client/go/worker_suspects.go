package quorate

// A suspect is a job that was in several crashes. It runs alone in its process, so that the cluster
// can tell whether it is their cause.
//
// Invariant: while the cluster may believe that a job is ALONE, no other job of the process starts or goes on.

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A suspect of the first degree holds the other jobs up for so long before its start, and again after it.
const isolationMax = 10 * time.Second

// process is shared by all apps and clients, because a crash ends them all.
var process processJobs

// processJobs admits any number of jobs, or one suspect. A job that has lent its slot has left.
type processJobs struct {
	mu        sync.Mutex
	running   int                       // Without the suspect of the isolation.
	isolation atomic.Pointer[isolation] // Each change needs the mutex.
}

// An isolation is the time in which no job starts, except for its suspect.
type isolation struct {
	suspect *Delivery
	isAlone chan struct{} // It is closed when all other jobs have left.
	ctx     context.Context
	end     context.CancelFunc
}

// enter returns false during an isolation. For a suspect, it begins one.
func (p *processJobs) enter(d *Delivery) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isolation.Load() != nil {
		return false
	}
	if d.suspect == nil {
		d.isCounted = true
		p.running++
		return true
	}
	own := &isolation{suspect: d, isAlone: make(chan struct{})}
	own.ctx, own.end = context.WithCancel(context.Background())
	if p.running == 0 {
		close(own.isAlone)
	}
	p.isolation.Store(own)
	return true
}

// leave does nothing for a job that has left.
func (p *processJobs) leave(d *Delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endIsolation(d)
	if d.isCounted {
		d.isCounted = false
		p.running--
		if present := p.isolation.Load(); present != nil && p.running == 0 {
			close(present.isAlone)
		}
	}
}

// admitOthers lets a suspect go on beside other jobs.
func (p *processJobs) admitOthers(d *Delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.endIsolation(d) {
		d.isCounted = true
		p.running++
	}
}

func (p *processJobs) endIsolation(d *Delivery) bool {
	present := p.isolation.Load()
	if present == nil || present.suspect != d {
		return false
	}
	p.isolation.Store(nil)
	present.end()
	return true
}

func (p *processJobs) hasJobs() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.running > 0 || p.isolation.Load() != nil
}

// A suspect tells the cluster when its job is alone. For other jobs it is nil, and its methods do nothing.
type suspect struct {
	job        *Delivery
	hasLimit   bool
	mu         sync.Mutex // It is held during a request, so that ALONE and SHARED keep their order.
	isDeclared bool
	timer      *time.Timer
}

// getAlone follows process.enter. If it does not get alone, the job may run beside the others.
func (s *suspect) getAlone(stopping <-chan struct{}) {
	present := process.isolation.Load()
	if s == nil || present == nil || present.suspect != s.job {
		return
	}
	var timeIsUp <-chan time.Time
	if s.hasLimit {
		timeIsUp = time.After(isolationMax)
	}
	select {
	case <-present.isAlone:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.isDeclared = true
		s.declare("ALONE")
		if s.hasLimit {
			s.timer = time.AfterFunc(isolationMax, s.share)
		}
		return
	case <-timeIsUp:
	case <-stopping:
	case <-s.job.lease.ctx.Done():
	}
	process.admitOthers(s.job)
}

// share takes ALONE back, and then lets other jobs start.
func (s *suspect) share() { s.endDeclaration(true) }

// endDeclaration needs no SHARED if the answer to the job follows while it is alone.
func (s *suspect) endDeclaration(isShared bool) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer != nil {
		s.timer.Stop()
	}
	if s.isDeclared && isShared {
		s.declare("SHARED")
		process.admitOthers(s.job)
	}
	s.isDeclared = false
}

// declare returns when the cluster has answered, or the lease has ended.
func (s *suspect) declare(word string) {
	l := &s.job.lease
	for {
		r := cleanup(append(l.extend(), word)...)
		r.isRenewal = true
		isHeld, err := asBool(l.client.send(context.Background(), r))
		if err == nil && !isHeld && word == "ALONE" {
			l.end(errDeliveryEnded)
		}
		if !isTransient(err) || !sleep(l.ctx, tick) {
			return
		}
	}
}
