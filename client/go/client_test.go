package quorate_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestAWrongURLNamesItsFaultButNoPassword(t *testing.T) {
	for url, fault := range map[string]string{
		"SECRET:7411": "must begin", "http://u:SECRET@h": "must begin", "quorate://SECRET@h": "without a password",
		"quorate://u:SECRET": "number 1", "quorate://u:SECRET@h,": "number 2", "quorate://h:65536": "port",
		"quorate://::1": "IPv6", "quorate://[h]": "IPv6", "quorate://h/16": "/15", "quorate://h?password=SECRET": "/15",
		"quorate://a,b?prefer=SECRET": "leader or first", "quorate://a,b/1?prefer": "leader or first",
		"quorate://a,b?prefer=leader&password=SECRET": "/15", "quorate://a,b?prefer=leader/1": "leader or first",
	} {
		_, err := quorate.New(url, nil)
		is(t, err, quorate.ErrInvalid, fault)
		equal(t, strings.Contains(err.Error(), "SECRET"), false)
	}
	equal(t, must(quorate.New("redis://:p@/%@a, [::1]:7/15?prefer=leader&tls=off", nil)).String(), "quorate.Client[a:6379 [::1]:7]")
	is(t, errOf(quorate.New("quorate://h/1", &quorate.Options{Database: 16})), quorate.ErrInvalid)
	is(t, errOf(quorate.New("quorate://h", &quorate.Options{CAFile: "ca.pem"})), quorate.ErrInvalid, "quorates://")
	is(t, errOf(quorate.New("quorates://h", &quorate.Options{CAFile: "missing.pem"})), os.ErrNotExist)
}

// It is not parallel, because another test could get the free port.
func TestAnUnreachableClusterNamesTheCause(t *testing.T) {
	node := strings.TrimPrefix(quoratetest.Start(t), "quorate://")
	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	url := "quorate://" + silent.Addr().String()
	_, err := quorate.Connect(within(t, time.Second), url, nil)
	is(t, err, quorate.ErrUnavailable, silent.Addr().String(), "is not responding")
	is(t, err, context.DeadlineExceeded)
	silent.Close()
	const advice = "; check that the nodes are running, and that the URL has their client addresses"
	is(t, errOf(quorate.Connect(ctx, url, nil)), quorate.ErrUnavailable, "refused", advice)
	lazy := must(quorate.New(url, &quorate.Options{RetryFor: time.Second}))
	defer lazy.Close()
	is(t, lazy.Set(ctx, "k", nil, nil), quorate.ErrUnavailable, "refused", advice)
	connect(t, url+","+node, nil)
	is(t, errOf(quorate.Connect(ctx, "quorate://u:p@"+node, nil)), quorate.ErrAuth)
	is(t, errOf(quorate.Connect(ctx, "quorates://"+node, nil)), quorate.ErrUnavailable, "quorate://")
}

func TestAClusterOfThePreviousLevelIsRefusedButANewOneIsNot(t *testing.T) {
	t.Parallel()
	held := quoratetest.Start(t, "--max-feature-level=8")
	_, err := quorate.Connect(ctx, held, nil)
	says(t, err, "this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first")
	says(t, err, "--max-feature-level")
	var refusal *quorate.ServerError
	equal(t, errors.As(err, &refusal) && refusal.Cause == quorate.CauseNeedsLevel, true)
	lazy := must(quorate.New(held, nil))
	defer lazy.Close()
	says(t, quorate.NewTopic[int](lazy, "jobs").Work(ctx, pass, nil), "upgrade the servers first")
	connect(t, held+","+strings.TrimPrefix(quoratetest.Start(t), "quorate://"), nil)
}

// It is not parallel, because another test could get the free port.
func TestAClientWaitsForTheLevelOfANodeThatHasJustStarted(t *testing.T) {
	free := must(net.Listen("tcp", "127.0.0.1:0"))
	free.Close()
	node := exec.Command(os.Getenv("QUORATE_SERVER_BINARY"), "--data-dir="+filepath.Join(t.TempDir(), "data"),
		"--listen="+free.Addr().String(), "--peer-listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0", "--shards=4")
	node.Env = []string{}
	is(t, node.Start(), nil)
	defer func() { node.Process.Kill(); node.Wait() }()
	q := must(quorate.New("quorate://"+free.Addr().String(), nil))
	defer q.Close()
	is(t, q.Set(ctx, "k", nil, nil), nil)
}

func TestThePortOfAnotherProtocolIsNamedAsSuch(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	go func() {
		for socket, err := listener.Accept(); err == nil; socket, err = listener.Accept() {
			defer socket.Close()
			fmt.Fprint(socket, "HTTP/1.1 400 Bad Request\r\n\r\n")
		}
	}()
	_, err := quorate.Connect(ctx, "quorate://"+listener.Addr().String(), nil)
	is(t, err, quorate.ErrUnavailable, "not the client port", "HTTP/1.1", "this port speaks HTTP; give the client port")
}

// startSecureNode returns the address of a node with TLS, and the URL and options of its admin ops.
func startSecureNode(t *testing.T) (node, url string, trusting *quorate.Options) {
	server, keys := os.Getenv("QUORATE_SERVER_BINARY"), filepath.Join(t.TempDir(), "keys")
	must(exec.Command(server, "init", keys, "--nodes=localhost").Output())
	secret := "--secret-file=" + filepath.Join(keys, "secret")
	node = strings.TrimPrefix(quoratetest.Start(t, secret), "quorate://")
	tool := filepath.Join(filepath.Dir(server), "quorate")
	added := must(exec.Command(tool, "--server="+node, secret, "user", "add", "ops", "--admin").Output())
	url = "quorates://" + string(regexp.MustCompile("ops:[^@]+@").Find(added)) + node
	return node, url, &quorate.Options{CAFile: filepath.Join(keys, "ca.pem")}
}

func TestTLSAndLogin(t *testing.T) {
	t.Parallel()
	node, url, trusting := startSecureNode(t)
	must(connect(t, url, trusting).Do(ctx, "ACL", "SETUSER", "shop", "on", ">a long p@ssword/%", "~shop:*", "+@all"))
	shop := connect(t, "quorates://shop:a%20long%20p@ssword/%@"+node, trusting)
	is(t, shop.Set(ctx, "shop:1", nil, nil), nil)
	is(t, shop.Set(ctx, "other", nil, nil), quorate.ErrAuth, "NOPERM")
	is(t, quorate.NewTopic[int](shop, "other").Work(ctx, pass, nil), quorate.ErrAuth)
	is(t, errOf(quorate.Connect(ctx, url, nil)), quorate.ErrAuth, "certificate")
	is(t, errOf(quorate.Connect(ctx, "quorates://ops:wrong@"+node, trusting)), quorate.ErrAuth, "password")
	is(t, errOf(quorate.Connect(ctx, "quorates://"+node, trusting)), quorate.ErrAuth, "NOAUTH", "user:password@")

	// A job that reports no progress needs no right to that key, also in a later attempt.
	ops := connect(t, url, trusting)
	must(ops.Do(ctx, "ACL", "SETUSER", "narrow", "on", ">a-long-password-too", "~jobs", "~jobs{jobs}:result:*", "+@all"))
	task := quorate.NewTask[int, int](connect(t, "quorates://narrow:a-long-password-too@"+node, trusting), "jobs")
	handle := must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(_ context.Context, j *job) (int, error) {
		if j.Attempt == 1 {
			return 0, quorate.Postpone(0)
		}
		return j.Attempt, nil
	}, untilEmpty), nil)
	equal(t, must(handle.State(ctx)), quorate.JobDone)
	equal(t, must(must(task.Submit(ctx, 1, nil)).Cancel(ctx, nil)), true)
}

func TestACAFileWorksAsWindowsSavesIt(t *testing.T) {
	t.Parallel()
	_, url, trusting := startSecureNode(t)
	pem := "\ufeff" + strings.ReplaceAll(string(must(os.ReadFile(trusting.CAFile))), "\n", "\r\n")
	units := utf16.Encode([]rune(pem))
	for _, text := range [][]byte{
		[]byte(pem), []byte("Zürich\r\n" + pem),
		must(binary.Append(nil, binary.LittleEndian, units)), must(binary.Append(nil, binary.BigEndian, units)),
	} {
		is(t, os.WriteFile(trusting.CAFile, text, 0o600), nil)
		connect(t, url, trusting)
	}
	is(t, os.WriteFile(trusting.CAFile, []byte("\x30\x82\x01"), 0o600), nil)
	is(t, errOf(quorate.New(url, trusting)), quorate.ErrInvalid, "PEM")
}

// It is not parallel, because it looks at all goroutines.
func TestCloseEndsEverythingAndLeavesNothing(t *testing.T) {
	url := quoratetest.Start(t)
	q := connect(t, url, nil)
	lock := must(q.Lock(ctx, "held", nil))
	must(q.Join(ctx, "service", "here", nil))
	task := quorate.NewTask[int, int](q, "jobs")
	handle := must(task.Submit(ctx, 1, nil))
	calls := []func() error{
		func() error { return errOf(q.Lock(ctx, "held", nil)) },
		func() error { return errOf(handle.Result(ctx)) },
		func() error {
			return task.Work(ctx, func(ctx context.Context, j *job) (int, error) {
				must(j.Lock(ctx, "of the job"))
				return 0, errOf(q.Campaign(ctx, "held", "here", nil))
			}, &quorate.WorkOptions{Concurrency: 2, Schedules: []quorate.Schedule{{Name: "s", Cron: "@yearly"}}})
		},
	}
	errs := make(chan error)
	for _, call := range calls {
		go func() { errs <- call() }()
	}
	eventually(t, func() bool { return field(q, "LOCKINFO", "held", "waiting") == 2 })
	q.Close()
	for range calls {
		is(t, <-errs, quorate.ErrClosed)
	}
	is(t, context.Cause(lock.Context()), quorate.ErrLockLost)
	is(t, errOf(q.Get(ctx, "k")), quorate.ErrClosed)
	is(t, task.Topic.Work(ctx, pass, nil), quorate.ErrClosed)
	// A goroutine needs a moment after its last statement.
	eventually(t, func() bool {
		stacks := make([]byte, 1<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "quorate/client/go.")
	})
	other := connect(t, url, nil)
	equal[any](t, must(other.Do(ctx, "LOCKS")), []any{})
	info := must(quorate.NewTopic[int](other, "jobs").Job(ctx, handle.ID()))
	equal(t, []any{info.State, info.Failures}, []any{quorate.JobReady, 0})
}

func TestWritesTakeEffectOnceThroughLostConnections(t *testing.T) {
	q, _, p := withProxy(t, nil)
	atOnce(1500, func(int) {
		if must(q.Increment(ctx, "n", 1))%300 == 0 {
			p.disconnect()
		}
	})
	equal(t, string(must(q.Get(ctx, "n"))), "1500")
}

func TestOnlyAWriteThatWasSentIsInDoubt(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	must(q.Increment(ctx, "n", 1))
	equal(t, errOf(q.Increment(within(t, 0), "n", 1)), context.DeadlineExceeded)
	p.replies.Lock()
	stop := background(t, func(ctx context.Context) error { return errOf(q.Increment(ctx, "n", 1)) })
	eventually(t, func() bool { return string(must(direct.Get(ctx, "n"))) == "2" })
	is(t, stop(), quorate.ErrInDoubt)
	is(t, stop(), context.Canceled)
	equal(t, errors.Is(stop(), quorate.ErrUnavailable), false)
	p.replies.Unlock()
	equal(t, must(q.Increment(ctx, "n", 1)), 3)
}

func TestASlowTransferEndsNoCallAndNoLease(t *testing.T) {
	q, _, p := withProxy(t, &quorate.Options{RetryFor: 4 * time.Second})
	p.bytesPerSecond.Store(100_000)
	lock := must(q.Lock(ctx, "l", &quorate.LockOptions{TTL: 5 * time.Second}))
	task := quorate.NewTask[int, []byte](q, "jobs")
	handle := must(task.Submit(ctx, 1_000_000, nil))
	is(t, task.Work(ctx, func(_ context.Context, j *job) ([]byte, error) { return make([]byte, j.Body/j.Attempt), nil },
		&quorate.WorkOptions{Lease: 5 * time.Second, TimeLimit: 4 * time.Second, UntilEmpty: true}), nil)
	p.bytesPerSecond.Store(200_000)
	equal(t, len(must(handle.Result(ctx))), 1_000_000)
	is(t, lock.Unlock(ctx), nil)
}

func TestAWorkerFetchesFewerJobsOnASlowLink(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	topic := quorate.NewTopic[[]byte](direct, "jobs")
	for range 16 {
		must(topic.Publish(ctx, make([]byte, 50_000), nil))
	}
	// All jobs together need two leases.
	p.bytesPerSecond.Store(200_000)
	is(t, quorate.NewTopic[[]byte](q, "jobs").Work(within(t, patience), func(ctx context.Context, j *quorate.Job[[]byte]) error {
		j.Tx().Increment(fmt.Sprint("attempt ", j.Attempt), 1)
		return j.SetProgress(ctx, 1)
	}, &quorate.WorkOptions{Concurrency: 32, Lease: 2 * time.Second, UntilEmpty: true}), nil)
	equal(t, must(direct.Exists(ctx, "attempt 2")), true)
	equal(t, field(direct, "QINFO", "jobs", "messages"), 0)
}

func TestACancelledCallDoesNotReportTheOutcomeOfAnotherCall(t *testing.T) {
	q := client(t)
	is(t, q.Set(ctx, "text", []byte("a"), nil), nil)
	own := &os.PathError{Err: os.ErrExist}
	for _, cause := range []error{errOf(q.Get(ctx, "missing")), errOf(q.Increment(ctx, "text", 1)), quorate.ErrInDoubt} {
		group, cancel := context.WithCancelCause(ctx)
		cancel(errors.Join(cause, own))
		err := errOf(q.Get(group, "text"))
		is(t, err, context.Canceled, cause.Error())
		is(t, err, os.ErrExist)
		equal(t, errors.As(err, new(*os.PathError)), true)
		equal(t, errors.Is(err, quorate.ErrNotFound) || errors.Is(err, quorate.ErrInDoubt), false)
		equal(t, errors.As(err, new(*quorate.ServerError)), false)
	}
}

// New opens no connection.
func TestAPasswordLeavesTheMachineOnlyWithTLSOrOnRequest(t *testing.T) {
	for _, hosts := range []string{"db.invalid", "127.0.0.1,192.0.2.1", "[2001:db8::1]", "localhost.invalid"} {
		is(t, errOf(quorate.New("quorate://app:word@"+hosts, nil)), quorate.ErrInvalid, "?tls=off")
		must(quorate.New("quorate://app:word@"+hosts+"?tls=off", nil))
		must(quorate.New("quorates://app:word@"+hosts, nil))
		must(quorate.New("quorate://"+hosts, nil))
	}
	must(quorate.New("redis://app:word@LocalHost,127.0.0.2,[::1]", nil))
	is(t, errOf(quorate.New("quorates://localhost?tls=off", nil)), quorate.ErrInvalid, "asks for TLS")
}
