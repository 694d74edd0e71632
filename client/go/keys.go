package quorate

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Versioned is the state of a key. Each write gives it a higher version.
type Versioned[T any] struct {
	Value   T
	Version int64 // 0 if the key does not exist.
}

// SetOptions are the options of a write. At most one of the three conditions may be set.
type SetOptions struct {
	TTL       time.Duration // The key expires after this time. By default it never does.
	KeepTTL   bool          // The key keeps its present deadline.
	IfAbsent  bool
	IfExists  bool
	IfVersion *int64 // Version 0 stands for a missing key.
	Fence     *Lock  // The write fails with ErrFenced unless this lock is still held.
}

// Get returns the value of a key, or [ErrNotFound].
func (c *Client) Get(ctx context.Context, key string) ([]byte, error) {
	return c.value(ctx, read("GET", key))
}

func (c *Client) value(ctx context.Context, r *request) ([]byte, error) {
	value, err := call[[]byte](ctx, c, r)
	if err == nil && value == nil {
		return nil, ErrNotFound
	}
	return value, err
}

// GetMany returns the values of keys, with nil for a missing one. It is atomic within each shard.
func (c *Client) GetMany(ctx context.Context, keys ...string) ([][]byte, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	replies, err := call[[]any](ctx, c, read(append([]string{"MGET"}, keys...)...))
	values := slices.Grow([][]byte(nil), len(replies))
	for _, reply := range replies {
		values = append(values, wire.As[[]byte](reply))
	}
	return values, err
}

// GetVersioned returns the state of a key, for [Tx.Watch] or IfVersion. A missing key is no error.
func (c *Client) GetVersioned(ctx context.Context, key string) (Versioned[[]byte], error) {
	reply, err := c.send(ctx, read("GETV", key))
	return keyState(reply), err
}

func keyState(reply any) Versioned[[]byte] {
	return Versioned[[]byte]{wire.As[[]byte](wire.At(reply, 0)), versionIn(reply)}
}

func versionIn(reply any) int64 { return wire.As[int64](wire.At(reply, 1)) }

// Set writes a key. It returns [ErrConflict] if a condition of the options does not hold.
func (c *Client) Set(ctx context.Context, key string, value []byte, options *SetOptions) error {
	words, err := setWords(key, borrowed(value), orZero(options))
	if err != nil {
		return err
	}
	reply, err := c.send(ctx, write(words...))
	if err == nil && reply == nil {
		return ErrConflict
	}
	return err
}

func setWords(key, value string, o SetOptions) ([]string, error) {
	words := with([]string{"SET", key, value}, o.TTL != 0, "PX", millis(o.TTL))
	words = with(words, o.KeepTTL, "KEEPTTL")
	words = with(words, o.IfAbsent, "NX")
	words = with(words, o.IfExists, "XX")
	words = with(words, o.IfVersion != nil, "IFVER", decimal(orZero(o.IfVersion)))
	return append(words, o.Fence.fence()...), checkUnit("TTL", o.TTL)
}

// SetMany writes keys, atomically within each shard.
func (c *Client) SetMany(ctx context.Context, values map[string][]byte) error {
	if len(values) == 0 {
		return nil
	}
	words := append(make([]string, 0, 1+2*len(values)), "MSET")
	for key, value := range values {
		words = append(words, key, borrowed(value))
	}
	_, err := c.sendToShards(ctx, words)
	return err
}

// Delete deletes keys, atomically within each shard. It returns how many existed. A running
// [Client.GetOrCompute] of such a key stores nothing.
func (c *Client) Delete(ctx context.Context, keys ...string) (int, error) {
	if len(keys) == 0 {
		return 0, nil
	}
	return asCount(c.sendToShards(ctx, append([]string{"DEL"}, keys...)))
}

func asCount(reply any, err error) (int, error) { return int(wire.As[int64](reply)), err }

func asBool(reply any, err error) (bool, error) { return wire.As[int64](reply) != 0, err }

// Exists reports whether a key exists.
func (c *Client) Exists(ctx context.Context, key string) (bool, error) {
	return asBool(c.send(ctx, read("EXISTS", key)))
}

// Increment adds to the number in a key, and returns the sum. A missing key counts as 0.
func (c *Client) Increment(ctx context.Context, key string, by int64) (int64, error) {
	return call[int64](ctx, c, write("INCRBY", key, decimal(by)))
}

// Expire lets a key expire after ttl, and reports whether it existed. 0 or less deletes it.
func (c *Client) Expire(ctx context.Context, key string, ttl time.Duration) (bool, error) {
	if err := checkUnit("ttl", ttl); err != nil {
		return false, err
	}
	return asBool(c.send(ctx, write("PEXPIRE", key, millis(ttl))))
}

// TTL returns the time until a key expires, 0 if it never does, or [ErrNotFound].
func (c *Client) TTL(ctx context.Context, key string) (time.Duration, error) {
	switch ms, err := call[int64](ctx, c, read("PTTL", key)); {
	case err != nil, ms == -1:
		return 0, err
	case ms < 0:
		return 0, ErrNotFound
	default:
		return fromMillis(max(ms, 1)), nil
	}
}

// Scan yields the keys that match a pattern such as "user:*". It finds each key that exists during
// the whole scan, perhaps twice. An error is the last element.
func (c *Client) Scan(ctx context.Context, pattern string) iter.Seq2[string, error] {
	if pattern == "" {
		return failing[string](invalid(`the pattern is empty; "*" matches all keys`))
	}
	return pages(ctx, c, wire.Text, func(cursor string) *request { return scan(cursor, pattern) })
}

func scan(cursor, pattern string) *request {
	return read("SCAN", cursor, "MATCH", pattern, "COUNT", "1000")
}

func pages[T any](ctx context.Context, c *Client, decode func(any) T, page func(string) *request) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for cursor := "0"; ; {
			reply, err := c.send(ctx, page(cursor))
			if err != nil {
				yield(*new(T), err)
				return
			}
			for _, row := range wire.As[[]any](wire.At(reply, 1)) {
				if err := contextError(ctx); err != nil {
					yield(*new(T), err)
					return
				}
				if !yield(decode(row), nil) {
					return
				}
			}
			if cursor = wire.Text(wire.At(reply, 0)); cursor == "0" {
				return
			}
		}
	}
}
