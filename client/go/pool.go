package quorate

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A node executes 1,024 requests of a connection at a time, of which 512 may wait.
const waitsMax, othersMax = 448, 448

// Renewals have these further places, so that refused calls cannot make a lease end.
const spareRenewalsMax = 64

// A lane is a kind of traffic with connections of its own, which are opened at their first use.
type lane int

const (
	dataLane lane = iota
	// leaseLane has only small frames, so that no renewal waits behind a large value.
	leaseLane
	// jobLane is shared by all workers, so that the cluster can tell which job kills the process.
	jobLane
	laneCount
)

func (l lane) patience() time.Duration {
	if l == jobLane {
		return 2 * patience // Deliveries end with their connection.
	}
	return patience
}

type pool struct {
	mu    sync.Mutex
	links [laneCount][]*link
	// node is the index of the address that a new connection tries first.
	node atomic.Int64
	// losses counts how often the client has left that node after a fault.
	losses atomic.Int64
}

func (p *pool) avoid(node, nodes int) {
	if p.node.CompareAndSwap(int64(node), int64((node+1)%nodes)) {
		p.losses.Add(1)
	}
}

// first returns the link for the requests that do not wait.
func (p *pool) first(c *Client, lane lane) *link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.at(c, lane, 0)
}

// reserveWait returns a link, and has added 1 to its waits.
func (p *pool) reserveWait(c *Client, lane lane) *link {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := 0; ; i++ {
		if l := p.at(c, lane, i); l.waits.Load() < waitsMax {
			l.waits.Add(1)
			return l
		}
	}
}

func (p *pool) at(c *Client, lane lane, index int) *link {
	if index == len(p.links[lane]) {
		l := &link{client: c, lane: lane, isSpare: index > 0 && lane != jobLane, places: make(chan struct{}, othersMax)}
		l.renewalPlaces = make(chan struct{}, spareRenewalsMax)
		l.lines = map[int]chan struct{}{}
		p.links[lane] = append(p.links[lane], l)
	}
	return p.links[lane][index]
}

func (p *pool) conns() (alive []*conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, links := range p.links {
		for _, l := range links {
			if cn := l.conn.Load(); cn.isAlive() {
				alive = append(alive, cn)
			}
		}
	}
	return alive
}

// hasOtherNodes reports whether a new connection may reach another node. A name may stand for
// several.
func (c *Client) hasOtherNodes() bool {
	_, err := netip.ParseAddrPort(c.target.addresses[0])
	return len(c.target.addresses) > 1 || err != nil
}

// A link has one connection at a time, and finds the next node.
type link struct {
	client        *Client
	lane          lane
	isSpare       bool // Its connection ends when it is idle.
	waits         atomic.Int64
	places        chan struct{} // For the requests that do not wait.
	renewalPlaces chan struct{}
	conn          atomic.Pointer[conn]

	mu       sync.Mutex
	round    *round
	rounds   int
	failures int // The rounds in a row that have failed.
	troubles map[string]string
	lines    map[int]chan struct{} // By shard: the places of repetitions.
}

// A round tries each node once. Its fields may be read after done is closed.
type round struct {
	done       chan struct{}
	err        error
	isStarting bool
	endedAt    time.Time
}

// connect returns the round that decides whether the link has a connection.
func (l *link) connect() *round {
	l.mu.Lock()
	defer l.mu.Unlock()
	var pause time.Duration
	if last := l.round; last != nil {
		// Each refused login costs the node a handshake and a line in its log.
		if !isClosed(last.done) || l.conn.Load().isAlive() ||
			isRefusedClient(last.err) && time.Since(last.endedAt) < patience {
			return last
		}
		pause = backoff(l.failures) - time.Since(last.endedAt)
	}
	r := &round{done: make(chan struct{})}
	l.round = r
	started := l.client.io.start(func() {
		sleep(l.client.connected, pause)
		r.isStarting, r.err = l.tryNodes()
		r.endedAt = time.Now()
		l.rounds++
		if l.failures++; r.err == nil {
			l.failures = 0
		}
		close(r.done)
	})
	if !started {
		r.err = ErrClosed
		close(r.done)
	}
	return r
}

func (l *link) tryNodes() (isStarting bool, err error) {
	c, isRefused, isTooOld := l.client, false, false
	if c.seeksLeader() {
		l.note(c.target.addresses[c.pool.node.Load()], nil)
		c.chooseNode(l.rounds)
	}
	first, nodes := int(c.pool.node.Load()), len(c.target.addresses)
	for i := range nodes {
		node := (first + i) % nodes
		address := c.target.addresses[node]
		l.note(address, nil)
		socket, stream, err := c.dial(address, l.rounds, l.failures)
		if err == nil {
			c.pool.node.Store(int64(node))
			l.conn.Store(startConn(l, node, socket, stream))
			l.mu.Lock()
			defer l.mu.Unlock()
			l.troubles = nil
			return false, nil
		}
		l.note(address, err)
		isRefused = isRefused || errors.Is(err, ErrAuth)
		isTooOld = isTooOld || hasCause(err, CauseNeedsLevel)
		isStarting = isStarting || isPassing(codeOf(err)) || err == errSilent && l.failures == 0
	}
	// One node alone may have a wrong setting, so it does not decide while another one starts.
	if isRefused && !isStarting {
		return false, fmt.Errorf("%w: %w", ErrAuth, l.trouble())
	}
	if isTooOld && !isStarting {
		text := fmt.Sprintf("%s (%s)", needsUpgrade, l.trouble())
		return false, &ServerError{Code: "ERR", Message: text, Cause: CauseNeedsLevel}
	}
	return isStarting, l.trouble()
}

// note records why a node has failed. With nil, an attempt begins.
func (l *link) note(address string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.troubles == nil {
		l.troubles = map[string]string{}
	}
	if err != nil {
		l.troubles[address] = detail(err)
	} else if l.troubles[address] == "" {
		l.troubles[address] = errSilent.Error()
	}
}

// unreachableNodes lists the nodes that a link has tried, each with its fault.
type unreachableNodes string

func (u unreachableNodes) Error() string { return string(u) }

// trouble says why there is no connection.
func (l *link) trouble() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var parts []string
	for _, address := range l.client.target.addresses {
		if why := l.troubles[address]; why != "" {
			parts = append(parts, address+": "+why)
		}
	}
	if parts == nil {
		return errors.New("there is no connection yet")
	}
	return unreachableNodes(strings.Join(parts, "; "))
}
