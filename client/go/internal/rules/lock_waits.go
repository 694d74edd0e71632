package rules

import "time"

// LongWait is the wait of a job without LockWait that counts toward a warning.
const LongWait = 10 * time.Second

const (
	lockWarningInterval = time.Minute
	lockDelayMin        = time.Second
	lockDelayMax        = time.Minute
	forgetLockAfter     = 2 * time.Minute // Each job that was returned has come back by then.
	busyLocksMax        = 4096
)

// LockWaits decides how long the jobs of an app wait for a lock, and when they return.
//
// A lock is busy from a time-out until a job of the app gets it. Jobs try a busy lock without
// waiting, or each would hold a slot for its whole LockWait. They would never get a lock that
// always has a line, so now and then one job waits, for as long as others have kept getting the lock.
type LockWaits struct {
	busy      map[string]*busyLock
	longWaits int
	warnedAt  time.Time
}

type busyLock struct {
	since, nextWaitAt time.Time
	token             int64         // Of the oldest holder, or 0 if none is known.
	passedOnFor       time.Duration // From since to the last time at which the lock had a new holder.
}

func (b *busyLock) delay(now time.Time) time.Duration {
	return min(max(now.Sub(b.since), lockDelayMin), lockDelayMax)
}

// BeginWait returns how long a job may wait now.
func (l *LockWaits) BeginWait(lock string, lockWait time.Duration, now time.Time) time.Duration {
	busy := l.busy[lock]
	switch {
	case busy == nil:
		return lockWait
	case now.Before(busy.nextWaitAt):
		return 0
	case now.Sub(busy.nextWaitAt) > forgetLockAfter:
		delete(l.busy, lock)
		return lockWait
	}
	wait := max(lockWait, busy.passedOnFor)
	busy.nextWaitAt = now.Add(wait).Add(max(wait, busy.delay(now)))
	return wait
}

// NoteGrant records that a job has got the lock.
func (l *LockWaits) NoteGrant(lock string) { delete(l.busy, lock) }

// NoteRefusal returns the delay of the job. The token is that of the oldest holder, or 0. The random number
// is from 0 to 1.
func (l *LockWaits) NoteRefusal(lock string, waited time.Duration, token int64, now time.Time, random float64) time.Duration {
	busy := l.busy[lock]
	if busy == nil {
		if l.busy == nil || len(l.busy) >= busyLocksMax {
			l.busy = map[string]*busyLock{}
		}
		busy = &busyLock{since: now, nextWaitAt: now.Add(max(waited, lockDelayMin)), token: token}
		l.busy[lock] = busy
	}
	if token > busy.token {
		if busy.token != 0 {
			busy.passedOnFor = now.Sub(busy.since)
		}
		busy.token = token
	}
	return time.Duration(float64(busy.delay(now)) * (1 + random/4))
}

// BeginLongWait counts a job without LockWait that has waited for LongWait, and reports whether to warn.
// Half of the slots suffice, because the holders may have the others.
func (l *LockWaits) BeginLongWait(slots int, isFull bool, now time.Time) bool {
	l.longWaits++
	if !isFull || l.longWaits*2 < slots || now.Sub(l.warnedAt) < lockWarningInterval {
		return false
	}
	l.warnedAt = now
	return true
}

// EndLongWait follows each BeginLongWait.
func (l *LockWaits) EndLongWait() { l.longWaits-- }
