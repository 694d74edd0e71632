package rules

import "fmt"

const nameBytesMax = 256

// CallKind says what a call of a handler does.
type CallKind string

// Advice names what a handler should use instead of calls that overlap.
type Advice string

// The kinds of calls, and of advice.
const (
	Step  CallKind = "step"
	Spawn CallKind = "spawn"
	Wait  CallKind = "wait" // Also a sleep.
	Join  CallKind = "join" // Also the result of a child.

	UseChildren Advice = "parallel"
	UseDeadline Advice = "deadline"
	UseJoin     Advice = "join"
)

// Overlap decides which calls a handler may make. Each name is used once, and only spawns may overlap.
// A call that only reads a stored value needs no Begin.
type Overlap struct {
	Running       CallKind // It is "" between calls.
	ExpectedNames int64    // A map that had to grow would slow down the replay of a long job.
	calls         int
	names         map[string]bool
}

// Claim takes the names of a call, or says what is wrong with one of them.
func (o *Overlap) Claim(names []string) error {
	for _, name := range names {
		if name == "" || len(name) > nameBytesMax {
			return fmt.Errorf("a name must have 1 to %d bytes, not %d", nameBytesMax, len(name))
		}
		if !o.ClaimStored(name) {
			return fmt.Errorf("the name %q is used twice; in a loop, add the index to it", name)
		}
	}
	return nil
}

// ClaimStored takes a name that is known to be valid. It returns false if the name is in use.
func (o *Overlap) ClaimStored(name string) bool {
	if o.names == nil {
		o.names = make(map[string]bool, o.ExpectedNames)
	}
	isFree := !o.names[name]
	o.names[name] = true
	return isFree
}

// IsClaimed reports whether a call has used the name.
func (o *Overlap) IsClaimed(name string) bool { return o.names[name] }

// Unclaim frees the names of a cancelled call, so that the handler can repeat it.
func (o *Overlap) Unclaim(names []string) {
	for _, name := range names {
		delete(o.names, name)
	}
}

// Begin returns "" if the call may run. End must then follow.
func (o *Overlap) Begin(kind CallKind) Advice {
	switch {
	case o.calls == 0, o.Running == Spawn && kind == Spawn:
		o.calls++
		o.Running = kind
		return ""
	case o.Running == Step, kind == Step && o.Running != Wait:
		return UseChildren
	case o.Running == Wait, kind == Wait:
		return UseDeadline
	}
	return UseJoin
}

// End notes the end of a call.
func (o *Overlap) End() {
	if o.calls--; o.calls == 0 {
		o.Running = ""
	}
}

// AtReturn has advice for a handler that returns during a wait, which it has raced with something else.
func (o *Overlap) AtReturn() Advice {
	if o.Running == Wait {
		return UseDeadline
	}
	return ""
}
