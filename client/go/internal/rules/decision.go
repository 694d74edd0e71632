package rules

import "cmp"

// Decision has the outcome that the calls of a handler give to its delivery.
type Decision struct {
	First      error    // It never changes, so that each later call returns the same error.
	Overruling *Outcome // What the cluster has done already. An answer for First would come too late.
	IsClosed   bool     // The handler has ended or was given up, so its calls decide nothing more.
}

// IsOpen reports whether calls may still run functions and send requests.
func (d *Decision) IsOpen() bool { return d.First == nil && !d.IsClosed }

// Decide takes the error with which a call wants to end the delivery, and returns the one that counts.
func (d *Decision) Decide(outcome error) error {
	if d.IsOpen() {
		d.First = outcome
	}
	return cmp.Or(d.First, outcome)
}

// Overrule is like Decide for a reply of the cluster, which counts even if the decision is not open.
func (d *Decision) Overrule(outcome *Outcome) error {
	d.Overruling = cmp.Or(d.Overruling, outcome)
	return d.Decide(outcome)
}

// Standing returns nil if the end of the handler decides. A provisional outcome gives way to its cause.
func (d *Decision) Standing(hasCause bool) error {
	if d.Overruling != nil {
		return d.Overruling
	}
	if first, ok := d.First.(*Outcome); ok && first.IsProvisional && hasCause {
		return nil
	}
	return d.First
}
