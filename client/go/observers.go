package quorate

import (
	"context"
	"iter"
	"reflect"
	"strings"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Follow yields the state of a key now, and after each change. It always gets to the latest state,
// may skip states between, and outlasts outages. It does not poll.
//
// The sequence ends only with an error, such as that of the context. A key that ends in * is refused;
// see [Client.FollowPrefix].
func (c *Client) Follow(ctx context.Context, key string) iter.Seq2[Versioned[[]byte], error] {
	return followKey(ctx, c, "GETV", key, keyState)
}

// FollowHash is like [Client.Follow], for a hash.
func (c *Client) FollowHash(ctx context.Context, key string) iter.Seq2[Versioned[map[string][]byte], error] {
	return followKey(ctx, c, "HGETV", key, hashState)
}

// FollowLeader is like [Client.Follow], for an election. It yields nil while there is no leader.
func (c *Client) FollowLeader(ctx context.Context, name string) iter.Seq2[*Member, error] {
	return follow(ctx, c, "LOCKINFO", name, leaderIn, revisionText)
}

// FollowMembers is like [Client.Follow], for [Client.Members].
func (c *Client) FollowMembers(ctx context.Context, name string) iter.Seq2[[]Member, error] {
	return follow(ctx, c, "LOCKINFO", name, membersIn, revisionText)
}

func versionText(reply any) string { return decimal(versionIn(reply)) }

func revisionText(reply any) string { return decimal(wire.As[wire.Map](reply).Int("revision")) }

func followKey[T any](ctx context.Context, c *Client, command, key string, state func(any) T) iter.Seq2[T, error] {
	if strings.HasSuffix(key, "*") {
		return failing[T](invalid("the key %q is no pattern; for all keys that begin so, call FollowPrefix(ctx, %q)",
			key, strings.TrimRight(key, "*")))
	}
	return follow(ctx, c, command, key, state, versionText)
}

func follow[T any](
	ctx context.Context, c *Client, command, name string, state func(any) T, version func(any) string,
) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var last any
		for reply, err := range c.waitingReads(ctx, command, name, version) {
			if err != nil {
				yield(*new(T), err)
				return
			}
			isNew := last == nil || version(reply) != version(last) && !reflect.DeepEqual(state(reply), state(last))
			if last = reply; isNew && !yield(state(reply), nil) {
				return
			}
		}
	}
}

// waitingReads yields the reply to a read, and then one for each change or timeout. It outlasts outages.
func (c *Client) waitingReads(ctx context.Context, command, name string, version func(any) string) iter.Seq2[any, error] {
	return func(yield func(any, error) bool) {
		for words := []string{command, name}; ; {
			reply, err := c.send(ctx, &request{words: words, lane: dataLane, waits: len(words) > 2})
			if c.outlast(ctx, err, "follow changes", name) {
				continue
			}
			if !yield(reply, err) || err != nil {
				return
			}
			words = []string{command, name, "AFTER", version(reply), "WAIT", "300000"}
		}
	}
}

// failing returns a sequence that has only an error.
func failing[T any](err error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) { yield(*new(T), err) }
}
