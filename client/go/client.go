// Package quorate is the client of Quorate: replicated locks, queues and keys.
//
// A [Client] changes to another node when its node fails, and each write still takes effect once.
// It has keys, hashes, transactions ([Tx]), locks ([Lock]), elections and rate limits. A [Topic] has typed
// jobs, and a [Task] also has their results. An [App] runs the handlers of tasks and topics. The cluster must
// run Quorate 0.9.0 or later.
//
// Each pointer to options may be nil, and a zero field selects its default. Later versions add
// fields to structs, so name the fields that you set.
//
// Write each duration with its unit, as in 30*time.Second. Go reads a bare number as nanoseconds, so the
// usual ones, such as 3600 and 3_600_000, are refused with [ErrInvalid].
package quorate

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const closeWithin = 3 * time.Second

// Options are the settings of a [Client].
type Options struct {
	// CAFile has the certificates that a quorates:// URL trusts. It is read for each connection.
	// The default is TLS.RootCAs, then QUORATE_CA_FILE, then the certificates of the system.
	CAFile string
	// TLS has further settings for a quorates:// URL.
	TLS *tls.Config
	// Database selects the keys, up to 15. The default is the path of the URL, and then 0.
	Database int
	// RetryFor is how long a call tries again during an outage if its context has no deadline. The
	// default is 30 s. It limits neither a wait nor a slow transfer.
	RetryFor time.Duration
	// Logger gets the failures of jobs and of work in the background. The default is
	// [slog.Default].
	Logger *slog.Logger
	// Hooks surround the publishing and handling of jobs. The first one is the outermost.
	Hooks []Hook
	// Strict asks that a job commit nothing if one of its commands fails. That also holds without it.
	Strict bool
	// ExactValues asks that a value be refused if it would not come back equal from its JSON. That also holds
	// without it; see [Topic].
	ExactValues bool
}

// Client is the connection to a cluster. Create one for each process; goroutines share it.
type Client struct {
	target  target
	options Options

	// Close first ends open, and with it the calls of the program. It ends connected when these
	// have given back what they had.
	open, connected       context.Context
	endOpen, endConnected context.CancelFunc
	closeOnce             sync.Once
	work                  group // Needs the connections, and ends without them.
	handlers              group // Code of the program, which may never end.
	io                    group

	pool          pool
	leaderWatch   leaderWatch
	brake         brake // For waiting requests. The places of a link limit the others.
	sessions      sessions
	locks         lockTable
	supplies      sync.Map // The keys are those of the running handlers.
	warnedOfTypes sync.Map // The keys are flaws.
	setups        sync.Map // From the declaration of a task to its *topicSetup.
	runNames      sync.Map // The keys are the names of the running workers and apps in QSERVE.

	progressWarnedAt atomic.Pointer[time.Time]
}

// Connect returns a client that is logged in at a node. It waits for nodes that are starting, and
// fails as soon as each node has refused it or cannot be reached.
//
// The URL is like quorate://host1,host2:7411, or quorates://user:password@host1,host2/3 with TLS
// and database 3. The empty string stands for QUORATE_URL, and then for quorate://127.0.0.1. In a
// cluster with one shard, the client uses the leader if that is near. ?prefer=first at the end of
// the URL selects the first node that answers instead.
func Connect(ctx context.Context, url string, options *Options) (*Client, error) {
	c, err := New(url, options)
	if err != nil {
		return nil, err
	}
	if _, err := c.send(ctx, &request{words: []string{"PING"}, isProbe: true}); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// New is like [Connect], but the client connects at its first call. So a program can start during
// an outage.
func New(url string, options *Options) (*Client, error) {
	source := "the URL"
	if url == "" {
		source, url = "QUORATE_URL", cmp.Or(os.Getenv("QUORATE_URL"), "quorate://127.0.0.1")
	}
	o := orZero(options)
	t, err := parseURL(url)
	switch {
	case err != nil:
		return nil, invalid("%s %w; write quorates://user:password@host1,host2:7411", source, err)
	case o.Database < 0 || o.Database > 15:
		return nil, invalid("Database must be from 0 to 15")
	case o.RetryFor < 0:
		return nil, invalid("RetryFor is negative")
	case !t.isTLS && (o.CAFile != "" || o.TLS != nil):
		return nil, invalid("with CAFile or TLS, %s must begin with quorates://", source)
	case t.exposesPassword():
		return nil, invalid("the password would go to another machine in plain text; " +
			"use quorates:// for TLS, or add ?tls=off to the URL if the network is safe")
	}
	if err := checkUnit("RetryFor", o.RetryFor); err != nil {
		return nil, err
	}
	t.database = cmp.Or(o.Database, t.database)
	o.RetryFor, o.Hooks, o.TLS = cmp.Or(o.RetryFor, 30*time.Second), slices.Clone(o.Hooks), o.TLS.Clone()
	if t.isTLS && (o.TLS == nil || o.TLS.RootCAs == nil) {
		o.CAFile = cmp.Or(o.CAFile, os.Getenv("QUORATE_CA_FILE"))
	}
	c := &Client{target: t, options: o}
	if _, err := c.tlsConfig(); err != nil {
		return nil, invalid("%w", err)
	}
	c.sessions.ofShard = map[int]*session{}
	c.locks.held, c.locks.claims = map[grant]*Lock{}, map[claim]chan struct{}{}
	c.open, c.endOpen = context.WithCancel(context.Background())
	c.connected, c.endConnected = context.WithCancel(context.Background())
	return c, nil
}

// Close ends all calls with [ErrClosed], releases the client's locks and memberships, and returns
// running jobs without a failure. It gives the cluster 3 s for that. Afterwards no goroutine of the
// client runs, except for a handler that ignores its context. The error is always nil.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeWithin)
		defer cancel()
		c.endOpen()
		for _, lock := range c.locks.all() {
			lock.lease.end(fmt.Errorf("%w: %w", ErrLockLost, ErrClosed))
			c.work.start(func() { lock.release(ctx) })
		}
		await(ctx, c.work.finish())
		c.closeSessions(ctx)
		c.endConnected()
		<-c.work.finish()
		<-c.io.finish()
		await(ctx, c.handlers.finish())
	})
	return nil
}

// String names the nodes. It keeps the password out of logs.
func (c *Client) String() string { return fmt.Sprint("quorate.Client", c.target.addresses) }

func (c *Client) log() *slog.Logger { return cmp.Or(c.options.Logger, slog.Default()) }

func orZero[T any](options *T) (value T) {
	if options != nil {
		value = *options
	}
	return value
}
