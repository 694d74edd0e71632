package quorate

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// PrefixView is a state of the keys with a prefix. The client never changes a view that it has yielded.
// Views share the bytes of their values, so copy a value before you change it.
type PrefixView struct {
	Values  map[string][]byte // All keys, by their whole names.
	Changed map[string][]byte // Those that are new since the last view, or have another value.
	Deleted []string          // Those of the last view that are gone, sorted.
}

// GetPrefix returns the keys whose names begin with a prefix, with their values. The prefix is no pattern, and
// "" selects the whole database. Hashes are left out. It is atomic within each shard.
//
// The user needs the right to read the whole prefix. Above 65,536 keys or 16 MiB, it returns [ErrTooLarge].
func (c *Client) GetPrefix(ctx context.Context, prefix string) (map[string][]byte, error) {
	if err := checkPrefix(prefix); err != nil {
		return nil, err
	}
	reply, err := call[wire.Map](ctx, c, read("GETPREFIX", prefix))
	if err != nil {
		return nil, err
	}
	return hashFields(reply.Get("values")), nil
}

// FollowPrefix is like [Client.Follow], for the keys of [Client.GetPrefix]. The first view has the present
// state, also if that is empty, and all its keys count as changed. Each later view differs from the one before.
// Only the changes cross the network.
func (c *Client) FollowPrefix(ctx context.Context, prefix string) iter.Seq2[PrefixView, error] {
	if err := checkPrefix(prefix); err != nil {
		return failing[PrefixView](err)
	}
	revision := func(reply any) string { return wire.As[wire.Map](reply).Text("revision") }
	return func(yield func(PrefixView, error) bool) {
		state, isFirst := prefixState{}, true
		for reply, err := range c.waitingReads(ctx, "GETPREFIX", prefix, revision) {
			if err != nil {
				yield(PrefixView{}, err)
				return
			}
			changed, deleted := state.apply(wire.As[wire.Map](reply))
			if (isFirst || len(changed)+len(deleted) > 0) && !yield(PrefixView{maps.Clone(state), changed, deleted}, nil) {
				return
			}
			isFirst = false
		}
	}
}

func checkPrefix(prefix string) error {
	if strings.HasSuffix(prefix, "*") {
		return invalid("a prefix is no pattern; leave out the *, as in %q", strings.TrimRight(prefix, "*"))
	}
	return nil
}

// prefixState has the keys of a follower.
type prefixState map[string][]byte

// apply takes a reply to GETPREFIX, which has either the changes or the whole state.
func (s prefixState) apply(reply wire.Map) (changed map[string][]byte, deleted []string) {
	values := hashFields(reply.Get("values"))
	if reply.Int("full") == 1 {
		for name := range s {
			if _, exists := values[name]; !exists {
				deleted = append(deleted, name)
			}
		}
		slices.Sort(deleted)
	}
	for _, name := range wire.As[[]any](reply.Get("deleted")) {
		if _, isKnown := s[wire.Text(name)]; isKnown {
			deleted = append(deleted, wire.Text(name))
		}
	}
	for _, name := range deleted {
		delete(s, name)
	}
	changed = map[string][]byte{}
	for name, value := range values {
		if old, isKnown := s[name]; !isKnown || !bytes.Equal(old, value) {
			// Without a copy, one value would keep its whole reply in memory.
			value = slices.Clip(bytes.Clone(value))
			s[name], changed[name] = value, value
		}
	}
	return changed, deleted
}
