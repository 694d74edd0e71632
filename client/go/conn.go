package quorate

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	// patience is how long a node may be silent or have no leader. It is longer than an election.
	patience = 3 * time.Second
	// Silence is counted in ticks, so that a pause of this process does not blame the node.
	tick                   = 500 * time.Millisecond
	frozenAfter            = 10 * time.Second
	spareIdleFor           = 30 * time.Second
	batchBytes             = 64 << 10
	slowLinkBytesPerSecond = 16 << 10
)

var errIdle = errors.New("the connection is not needed any more")

// largeBuffers has empty buffers for the frames that exceed a batch.
var largeBuffers = sync.Pool{New: func() any { return new([]byte) }}

// conn is one connection to a node. Each exchange that begins on it ends, at the latest with it.
type conn struct {
	link   *link
	node   int // The index of its address.
	socket *net.TCPConn
	stream net.Conn
	ctx    context.Context // Ends with the connection.
	cancel context.CancelCauseFunc
	wake   chan struct{}
	// silence is the time since the last sign of life.
	silence atomic.Int64
	// lastCheck is the last READY that has its reply.
	lastCheck atomic.Pointer[exchange]
	check     nodeCheck

	mu        sync.Mutex
	lastID    uint64
	unsent    []*exchange
	pending   map[uint64]*exchange
	sentBytes int       // Of the pending exchanges.
	awakeAt   time.Time // By the wall clock, which also runs while the machine is suspended.
	freezes   int
}

// exchange is one attempt of a request.
type exchange struct {
	frame wire.Request
	bytes int
	done  chan struct{}
	// These may be read after done is closed.
	isSent    bool
	reply     any
	err       error
	arrivedAt time.Time // When the first byte of the reply came.
}

func startConn(l *link, node int, socket *net.TCPConn, stream net.Conn) *conn {
	cn := &conn{link: l, node: node, socket: socket, stream: stream}
	cn.wake, cn.pending = make(chan struct{}, 1), map[uint64]*exchange{}
	cn.check.pausedUntil = map[int]time.Time{}
	cn.ctx, cn.cancel = context.WithCancelCause(context.Background())
	for _, loop := range []func() error{cn.readFrames, cn.writeFrames, cn.watch} {
		l.client.io.start(func() { cn.end(loop()) })
	}
	return cn
}

func (cn *conn) begin(frame wire.Request) *exchange {
	x := &exchange{frame: frame, bytes: sizeOf(frame.Words), done: make(chan struct{})}
	cn.mu.Lock()
	defer cn.mu.Unlock()
	if cn.pending == nil {
		x.err = context.Cause(cn.ctx)
		close(x.done)
		return x
	}
	cn.lastID++
	x.frame.ID = cn.lastID
	cn.pending[cn.lastID] = x
	cn.unsent = append(cn.unsent, x)
	select {
	case cn.wake <- struct{}{}:
	default:
	}
	return x
}

func (cn *conn) command(words ...string) *exchange { return cn.begin(wire.Request{Words: words}) }

// retract drops an exchange. It returns false if it is too late for that.
func (cn *conn) retract(x *exchange) bool {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	if !x.isSent {
		delete(cn.pending, x.frame.ID)
		cn.unsent = slices.DeleteFunc(cn.unsent, func(other *exchange) bool { return other == x })
	}
	return !x.isSent
}

func (cn *conn) end(why error) {
	c := cn.link.client
	address, isFault := c.target.addresses[cn.node], why != errIdle && why != errMoved && why != ErrClosed
	cn.mu.Lock()
	pending := cn.pending
	// A move is optional, so it waits until the connection has nothing to lose.
	if pending == nil || why == errMoved && (len(pending) > 0 || c.leaderWatch.isBound.Load()) {
		cn.mu.Unlock()
		return
	}
	if isFault {
		c.pool.avoid(cn.node, len(c.target.addresses))
		// A node that finds a reset does not execute the LOCK or FETCH that it reads late.
		cn.socket.SetLinger(0)
	}
	cn.socket.Close()
	cn.pending, cn.unsent = nil, nil
	cn.cancel(fmt.Errorf("the connection to %s has ended: %s", address, detail(why)))
	cn.mu.Unlock()
	for _, x := range pending {
		x.err = context.Cause(cn.ctx)
		close(x.done)
	}
	if isFault {
		c.log().Info("quorate: a connection has ended", "node", address, "error", why)
	}
}

// Read counts each byte as a sign of life, so that a large reply may take any time.
func (cn *conn) Read(buffer []byte) (int, error) {
	count, err := cn.stream.Read(buffer)
	cn.silence.Store(0)
	return count, err
}

func (cn *conn) readFrames() error {
	in := bufio.NewReaderSize(cn, batchBytes)
	for {
		if _, err := in.Peek(1); err != nil {
			return err
		}
		arrivedAt := time.Now()
		frame, err := wire.Read(in)
		switch {
		case err != nil:
			return err
		case frame.Kind == wire.KindGoodbye:
			return cmp.Or(errorIn(frame.Reply), errors.New("the node has closed it"))
		case frame.Kind == wire.KindPush:
			cn.link.client.locks.onPush(frame.Reply)
			cn.link.client.noteRemoval(frame.Reply)
		default:
			cn.deliver(frame, arrivedAt)
		}
	}
}

func (cn *conn) deliver(frame wire.Frame, arrivedAt time.Time) {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	if x := cn.pending[frame.ID]; x != nil && x.isSent {
		delete(cn.pending, frame.ID)
		cn.sentBytes -= x.bytes
		x.reply, x.err, x.arrivedAt = frame.Reply, errorOf(frame), arrivedAt
		close(x.done)
	}
}

func (cn *conn) writeFrames() error {
	buffer := make([]byte, 0, batchBytes)
	for await(cn.ctx, cn.wake) {
		// Other callers are often about to send, and can share the system call.
		runtime.Gosched()
		for out := cn.encodeBatch(buffer); len(out) > 0; out = cn.encodeBatch(buffer) {
			for chunk := range slices.Chunk(out, batchBytes) {
				if _, err := cn.stream.Write(chunk); err != nil {
					return err
				}
				if len(chunk) == batchBytes {
					cn.silence.Store(0)
				}
			}
			if cap(out) > batchBytes {
				largeBuffers.Put(new(out[:0]))
			}
		}
	}
	return ErrClosed
}

// encodeBatch returns the next frames, in the empty buffer if they fit.
//
// It holds the mutex while it reads their words. So nothing reads them after an exchange is done or
// retracted, and they may be borrowed.
func (cn *conn) encodeBatch(buffer []byte) []byte {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	count, bytes, room := 0, 0, 0
	for ; count < len(cn.unsent) && bytes < batchBytes/2; count++ {
		x := cn.unsent[count]
		x.isSent = true
		bytes += x.bytes
		room += x.bytes + x.frame.OverheadMax()
	}
	if room > cap(buffer) {
		buffer = slices.Grow(*largeBuffers.Get().(*[]byte), room)
	}
	for _, x := range cn.unsent[:count] {
		buffer = x.frame.Append(buffer)
	}
	clear(cn.unsent[:count])
	cn.unsent, cn.sentBytes = cn.unsent[count:], cn.sentBytes+bytes
	return buffer
}

// watch returns when the connection should end.
func (cn *conn) watch() error {
	c := cn.link.client
	var check *exchange
	var leaderless, idle time.Duration
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for ticks := 1; ; ticks++ {
		select {
		case <-ticker.C:
		case <-cn.ctx.Done():
			return ErrClosed
		case <-c.connected.Done():
			return ErrClosed
		}
		cn.countFreezes()
		if err := cn.checkSilence(time.Duration(cn.silence.Add(int64(tick)))); err != nil {
			return err
		}
		if idle += tick; !cn.link.isSpare || cn.link.waits.Load() > 0 {
			idle = 0
		} else if idle > spareIdleFor {
			return errIdle
		}
		if check != nil && isClosed(check.done) {
			// A node that is cut off from the others still answers.
			if leaderless += 2 * tick; !hasCause(check.err, CauseNoLeader) {
				leaderless = 0
			} else if leaderless >= cn.link.lane.patience()-checkEarlyBy {
				cn.suspect(0)
			}
			cn.lastCheck.Store(check)
			check = nil
		}
		if check == nil && ticks%2 == 0 {
			check = cn.command("READY")
		}
	}
}

func (cn *conn) checkSilence(silence time.Duration) error {
	if silence < patience {
		return nil
	}
	c := cn.link.client
	others := slices.DeleteFunc(c.pool.conns(), func(other *conn) bool { return other == cn || other.node != cn.node })
	isHeard := func(other *conn) bool { return time.Duration(other.silence.Load()) <= patience/2 }
	// Buffers hide the progress of an upload. A second connection shows whether the node lives.
	if silence < patience+cn.uploadTime() {
		c.pool.first(c, leaseLane).connect()
		if silence < 3*patience || slices.ContainsFunc(others, isHeard) {
			return nil
		}
	}
	// All connections leave a frozen node together, so that it finds each one reset when it wakes.
	for _, other := range others {
		if !isHeard(other) && other.uploadTime() == 0 {
			other.end(errSilent)
		}
	}
	return errSilent
}

// trouble returns what is known to be wrong with the node, or nil.
func (cn *conn) trouble() error {
	address := cn.link.client.target.addresses[cn.node]
	if time.Duration(cn.silence.Load()) > patience/2 {
		return fmt.Errorf("%s: %w", address, errSilent)
	}
	if check := cn.lastCheck.Load(); check != nil && check.err != nil {
		return fmt.Errorf("%s: %s", address, detail(check.err))
	}
	return nil
}

func (cn *conn) uploadTime() time.Duration {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	return time.Duration(cn.sentBytes/slowLinkBytesPerSecond) * time.Second
}

// countFreezes returns a number that rises when this process has stood still. The connection may
// then have ended unnoticed, and its sessions with it.
func (cn *conn) countFreezes() int {
	now := time.Now().Round(0)
	cn.mu.Lock()
	defer cn.mu.Unlock()
	if now.Sub(cn.awakeAt) > frozenAfter {
		cn.freezes++
	}
	cn.awakeAt = now
	return cn.freezes
}

func (cn *conn) isAlive() bool { return cn != nil && !isClosed(cn.ctx.Done()) }

func isClosed(event <-chan struct{}) bool {
	select {
	case <-event:
		return true
	default:
		return false
	}
}
