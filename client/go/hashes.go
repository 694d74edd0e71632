package quorate

import (
	"context"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// GetField returns a field of a hash, or [ErrNotFound].
func (c *Client) GetField(ctx context.Context, key, field string) ([]byte, error) {
	return c.value(ctx, read("HGET", key, field))
}

// GetHash returns all fields of a hash. A missing key has none.
func (c *Client) GetHash(ctx context.Context, key string) (map[string][]byte, error) {
	reply, err := c.send(ctx, read("HGETALL", key))
	return hashFields(reply), err
}

// GetHashVersioned returns the state of a hash, for [Tx.Watch]. A missing key is no error.
func (c *Client) GetHashVersioned(ctx context.Context, key string) (Versioned[map[string][]byte], error) {
	reply, err := c.send(ctx, read("HGETV", key))
	return hashState(reply), err
}

// SetFields writes fields of a hash, and returns how many of them are new.
func (c *Client) SetFields(ctx context.Context, key string, fields map[string][]byte) (int, error) {
	if len(fields) == 0 {
		return 0, nil
	}
	return asCount(c.send(ctx, write(hsetWords(key, fields, borrowed)...)))
}

// DeleteFields deletes fields of a hash, and returns how many existed.
func (c *Client) DeleteFields(ctx context.Context, key string, fields ...string) (int, error) {
	if len(fields) == 0 {
		return 0, nil
	}
	return asCount(c.send(ctx, write(append([]string{"HDEL", key}, fields...)...)))
}

// IncrementField adds to the number in a field, and returns the sum. A missing field counts as 0.
func (c *Client) IncrementField(ctx context.Context, key, field string, by int64) (int64, error) {
	return call[int64](ctx, c, write("HINCRBY", key, field, decimal(by)))
}

func hashState(reply any) Versioned[map[string][]byte] {
	return Versioned[map[string][]byte]{hashFields(wire.At(reply, 0)), versionIn(reply)}
}

func hashFields(reply any) map[string][]byte {
	pairs := wire.As[wire.Map](reply)
	fields := make(map[string][]byte, len(pairs))
	for _, field := range pairs {
		fields[string(field.Name)] = wire.As[[]byte](field.Value)
	}
	return fields
}
