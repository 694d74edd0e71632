package quorate

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Member is a leader, or a member of a service.
type Member struct {
	Address string // The text that it gave to Campaign or Join.
	Token   int64  // A later leader or member has a higher one.
}

// MemberOptions are the options of a candidate or a member.
type MemberOptions struct {
	// TTL is how long the role outlives its process. The default is 10 s.
	TTL time.Duration
}

func memberRequest(name, address string, options *MemberOptions) lockRequest {
	ttl := cmp.Or(orZero(options).TTL, 10*time.Second)
	o := LockOptions{TTL: ttl, Owner: newOwner() + " " + address}
	// With this wait, a frozen candidate leaves the line before its turn comes.
	return lockRequest{LockOptions: o, name: name, wait: max(ttl/2, time.Second)}
}

// Campaign waits until this process leads, also through outages. Observers see the address. Lead
// until [Lock.Context] ends, and resign with [Lock.Unlock].
func (c *Client) Campaign(ctx context.Context, name, address string, options *MemberOptions) (*Lock, error) {
	q := memberRequest(name, address, options)
	q.isStandby, q.outer = true, c.outerLocks(ctx)
	return c.lock(ctx, q)
}

// Leader returns the leader of an election, or [ErrNotFound].
func (c *Client) Leader(ctx context.Context, name string) (Member, error) {
	reply, err := c.send(ctx, read("LOCKINFO", name))
	if leader := leaderIn(reply); leader != nil {
		return *leader, nil
	}
	return Member{}, cmp.Or(err, ErrNotFound)
}

// Members returns the first 1,000 members of a service, the oldest first. If several have one address,
// as after a restart, it lists only the newest. Members with the empty address are all listed.
func (c *Client) Members(ctx context.Context, name string) ([]Member, error) {
	reply, err := c.send(ctx, read("LOCKINFO", name))
	return membersIn(reply), err
}

func leaderIn(reply any) *Member {
	if leaders := holders(reply, "exclusive"); len(leaders) > 0 {
		return &leaders[0]
	}
	return nil
}

func membersIn(reply any) []Member {
	members, newest := holders(reply, "shared"), map[string]int64{}
	for _, member := range members {
		newest[member.Address] = member.Token
	}
	return slices.DeleteFunc(members, func(m Member) bool { return m.Address != "" && m.Token != newest[m.Address] })
}

func holders(reply any, mode string) (members []Member) {
	for _, row := range wire.As[[]any](wire.As[wire.Map](reply).Get("holders")) {
		if holder := wire.As[wire.Map](row); holder.Text("mode") == mode {
			_, address, _ := strings.Cut(holder.Text("owner"), " ")
			members = append(members, Member{address, holder.Int("token")})
		}
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Token, b.Token) })
	return members
}

// Membership is the place of this process among the members of a service.
type Membership struct {
	stop context.CancelFunc
	ttl  time.Duration
	left chan struct{}
	err  error
}

// Join makes this process a member of a service, until [Membership.Leave] or [Client.Close]. If an
// outage takes the membership, the client restores it.
func (c *Client) Join(ctx context.Context, name, address string, options *MemberOptions) (*Membership, error) {
	q := memberRequest(name, address, options)
	q.Shared = true
	if err := checkSetting("TTL", q.TTL); err != nil {
		return nil, err
	}
	if !c.work.enter() {
		return nil, ErrClosed
	}
	defer c.work.leave()
	if _, _, err := c.acquire(ctx, &q); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(c.open)
	m := &Membership{stop: stop, ttl: q.TTL, left: make(chan struct{})}
	c.work.start(func() {
		defer close(m.left)
		for sleep(ctx, q.TTL/3) {
			// The same LOCK renews a membership, and restores a lost one.
			r := &request{words: q.words(), lane: leaseLane}
			if _, err := c.send(ctx, r); err != nil && ctx.Err() == nil && err != ErrClosed {
				c.log().Warn("quorate: cannot renew a membership, and will try again", "name", name, "error", err)
			}
			r.lateReply()
		}
		if _, err := c.send(context.Background(), cleanup("UNLOCK", name, "OWNER", q.Owner)); codeOf(err) != "NOTOWNER" {
			m.err = err
		}
	})
	return m, nil
}

// Leave ends the membership. Like [Lock.Unlock], it also works with a context that has ended. After
// an error, the member may be listed until its TTL is over.
func (m *Membership) Leave(ctx context.Context) error {
	m.stop()
	ctx, cancel := releaseContext(ctx, m.ttl+patience)
	defer cancel()
	if !await(ctx, m.left) {
		return contextError(ctx)
	}
	return m.err
}
