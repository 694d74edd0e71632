package quorate

import (
	"sync/atomic"
	"time"
)

// level is what a client knows of one feature level above 3: whether its cluster lacks it.
//
// The level can rise at any time. So a client sends the newest form of a command, and learns from a
// refusal. For a moment it then goes straight to the older form.
type level struct{ refusedAt atomic.Pointer[time.Time] }

// isRefused takes the error of a request that needs this level, and reports whether the cluster
// lacks it.
func (l *level) isRefused(err error) bool {
	if !hasCause(err, CauseNeedsLevel) {
		return false
	}
	now := time.Now()
	l.refusedAt.Store(&now)
	return true
}

func (l *level) mayBeReached() bool {
	at := l.refusedAt.Load()
	return at == nil || time.Since(*at) > time.Second
}

// choose calls one of the two, or the second after a refusal of the first.
func (l *level) choose(newer, older func() error) error {
	if l.mayBeReached() {
		if err := newer(); !l.isRefused(err) {
			return err
		}
	}
	return older()
}
