package quorate

// Invalidate writes a marker beside the key. A computation stores its value only if the version of the
// marker is still the one from its start. docs/coding/writing-a-library.md has the rules.

import (
	"context"
	"errors"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	fillWithin = 10 * time.Second
	markerTTL  = 24 * time.Hour
)

// GetOrCompute returns the value of a key. If it is missing, one caller in the cluster computes it
// while the others wait. After an error or 10 s, the next one computes too. The first value is
// stored, and expires after ttl unless that is 0. A computation during which [Client.Invalidate] was
// called stores nothing. Nor does one that finds the cluster full. Both still return their value.
func (c *Client) GetOrCompute(
	ctx context.Context, key string, ttl time.Duration, compute func(context.Context) ([]byte, error),
) ([]byte, error) {
	fill := read("GETV", key, "FILL", millis(fillWithin)).waiting()
	reply, err := c.send(ctx, fill)
	if value := keyState(reply).Value; value != nil {
		return value, nil
	}
	isStored := false
	defer func() {
		if !isStored {
			c.work.start(func() {
				late, _ := fill.lateReply()
				if wire.At(reply, 2) == int64(1) || wire.At(late, 2) == int64(1) {
					<-fill.conn.command("CANCEL", "FILL", key).done
				}
			})
		}
	}()
	if err != nil {
		return nil, err
	}
	marker := markerOf(key)
	before, err := c.GetVersioned(ctx, marker)
	if err != nil && !isMarkerUnusable(err) {
		return nil, err
	}
	value, err := compute(ctx)
	if err != nil {
		return nil, err
	}
	words := append(setWords(key, value, SetOptions{TTL: ttl, IfAbsent: true}), "GET")
	earlier, err := c.setUnlessChanged(ctx, marker, before.Version, words)
	if errors.Is(err, ErrConflict) || errors.Is(err, ErrFull) || hasCause(err, CauseDiskFull) {
		return value, nil
	}
	if isStored = err == nil; !isStored || earlier != nil {
		return earlier, err
	}
	return value, nil
}

// Invalidate deletes a key, so that no running [Client.GetOrCompute] can store an old value in it.
// Call it after the source of the value has changed. It leaves a small key for a day.
func (c *Client) Invalidate(ctx context.Context, key string) error {
	var tx Tx
	tx.Delete(key)
	tx.Set(markerOf(key), nil, &SetOptions{TTL: markerTTL})
	_, err := c.commit(ctx, &tx, false)
	return err
}

// setUnlessChanged sends a SET with the option GET. It returns ErrConflict if the marker has changed.
func (c *Client) setUnlessChanged(ctx context.Context, marker string, version int64, set []string) ([]byte, error) {
	var tx Tx
	tx.Watch(marker, version)
	r, _ := tx.request(set)
	r.resend = inSession
	replies, err := c.exec(ctx, r)
	if isMarkerUnusable(err) {
		return call[[]byte](ctx, c, write(set...))
	}
	if err != nil {
		return nil, err
	}
	reply := wire.At(replies, 0)
	return wire.As[[]byte](reply), wire.As[error](reply)
}

// markerOf returns a name that has the shard of the key, and the prefix of its user.
func markerOf(key string) string {
	if wire.Tag(key) == key {
		key += "{" + key + "}"
	}
	return key + ":invalidated"
}

// isMarkerUnusable reports whether the user's rights or the key's name allow no marker. Invalidate
// then fails too.
func isMarkerUnusable(err error) bool {
	return codeOf(err) == "NOPERM" || codeOf(err) == "CROSSSLOT" || errors.Is(err, ErrTooLarge)
}
