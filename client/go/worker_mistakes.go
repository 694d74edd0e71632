package quorate

// Warnings of likely mistakes in a handler. A correct program can do the same, so none is an error.

import "cmp"

// warnIfLate reports the first use of a job after its commit, which would be lost silently.
func (d *Delivery) warnIfLate(what string) {
	if d.hasSucceeded.CompareAndSwap(true, false) {
		d.lease.log().WarnContext(d.lease.logContext(), "quorate: "+what+" came after the handler had returned, and has no effect; "+
			"wait for each goroutine that uses the job")
	}
}

// checkUnsent reports a job that may wait for the answer to a request that it has not sent.
func (d *Delivery) checkUnsent(wait error) {
	if topic := d.tx.firstRecipient(); topic != "" {
		const text = "a job waits, but job.Tx has a message that is sent only when the job finishes. " +
			"To send it before the wait, add it inside a step: " +
			`quorate.Step(ctx, job.Delivery, "send", func(ctx context.Context) (any, error) { ` +
			"return nil, topic.PublishTx(ctx, job.Tx(), body, nil) })"
		d.worker.warnOnce(text, "job", d.ID, "wait", detail(wait), "message_for", topic)
	}
}

// checkOwnName takes the reply to a PUB of the handler, and reports a chain of jobs that ends here.
func (d *Delivery) checkOwnName(topic string, id int64) {
	// A dead letter holds its name in the topic where it has died.
	if id == d.ID && topic == cmp.Or(orZero(d.DeadLetter).Topic, d.Topic) {
		const text = "a job publishes a job with its own name, which is a duplicate, so nothing is stored. " +
			"Give each successor a unique name, for example with a sequence number"
		d.worker.warnOnce(text, "job", d.ID, "name", d.Name)
	}
}

// warnOfDroppedMessage logs each loss, because a handler does not see the replies to its commit.
func (d *Delivery) warnOfDroppedMessage(topic, id string) {
	d.lease.log().WarnContext(d.lease.logContext(), "quorate: a job has committed, but its message is dropped, because the receiver is gone or has "+
		"closed its inbox. If the message must arrive, submit a job that sends it", "message_for", topic, "receiver", id)
}
