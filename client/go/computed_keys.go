package quorate

// A computation stores its value with the ticket of its fill, which each write of the key revokes.
// docs/coding/writing-a-library.md has the rules.

import (
	"context"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	fillWithin = 10 * time.Second
	markerTTL  = 24 * time.Hour
)

// GetOrCompute returns the value of a key. If it is missing, one caller in the cluster computes it
// while the others wait. After 10 s, the next one computes too. The first value is stored, and expires
// after ttl unless that is 0.
//
// A computation stores nothing if the key was written or deleted meanwhile, if the leader has changed, or
// if the cluster is full. It still returns its value.
//
// An error of compute goes to its caller, and the next one computes. After two errors in a row, all
// that wait get a [*ServerError] with [CauseFillFailed]. A panic counts as an error.
func (c *Client) GetOrCompute(
	ctx context.Context, key string, ttl time.Duration, compute func(context.Context) ([]byte, error),
) ([]byte, error) {
	switch err := checkUnit("ttl", ttl); {
	case err != nil:
		return nil, err
	case ttl < 0:
		return nil, invalid("ttl is negative; give a time such as time.Hour, or 0 for a value that never expires")
	case compute == nil:
		return nil, invalid("the function that computes the value is nil")
	}
	fill := read("GETV", key, "FILL", millis(fillWithin), "TICKET").waiting()
	reply, err := c.send(ctx, fill)
	if value := keyState(reply).Value; value != nil || err != nil {
		c.cancelLateFill(fill)
		return value, err
	}
	isComputed, isAnswered := false, false
	defer func() {
		// This is queued before the call returns, so the caller's next attempt cannot overtake it.
		if !isAnswered {
			fill.conn.command(with([]string{"CANCEL", "FILL", key}, !isComputed && ctx.Err() == nil, "FAILED")...)
		}
	}()
	value, err := compute(ctx)
	if isComputed = err == nil; !isComputed {
		return nil, err
	}
	// A ticket stores only once, so the SET needs no session.
	set := with([]string{"SET", key, string(value), "TICKET", decimal(ticketIn(reply))}, ttl != 0, "PX", millis(ttl))
	_, err = c.send(ctx, &request{words: set, lane: dataLane, reportsFullDisk: true})
	if isAnswered = err == nil; !isAnswered && !lacksRoom(err) {
		return nil, err
	}
	return value, nil
}

func ticketIn(reply any) int64 { return wire.As[int64](wire.At(reply, 2)) }

// cancelLateFill passes the turn on if a GETV gets it after its caller has left.
func (c *Client) cancelLateFill(r *request) {
	if r.abandoned == nil {
		return
	}
	c.work.start(func() {
		if late, _ := r.lateReply(); ticketIn(late) != 0 {
			<-r.conn.command("CANCEL", "FILL", r.words[1]).done
		}
	})
}

// Invalidate is like [Client.Delete], which keeps each running [Client.GetOrCompute] from storing an old
// value. It also stops the computations of libraries up to 0.8.0, and for that leaves a small key for a day.
func (c *Client) Invalidate(ctx context.Context, key string) error {
	var tx Tx
	tx.Delete(key)
	tx.Set(markerOf(key), nil, &SetOptions{TTL: markerTTL})
	_, err := c.commit(ctx, &tx, false)
	return err
}

// markerOf returns a name that has the shard of the key, and the prefix of its user.
func markerOf(key string) string {
	if wire.Tag(key) == key {
		key += "{" + key + "}"
	}
	return key + ":invalidated"
}
