package quorate_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
)

// cluster has three real nodes, by their ids.
type cluster struct {
	url   string
	nodes map[int64]*exec.Cmd
}

// startCluster must not be called by a parallel test, because another one could get the free ports.
func startCluster(t *testing.T, flags ...string) *cluster {
	var sockets []net.Listener
	for range 6 {
		sockets = append(sockets, must(net.Listen("tcp", "127.0.0.1:0")))
	}
	var addresses []string
	for _, socket := range sockets {
		addresses = append(addresses, socket.Addr().String())
		socket.Close()
	}
	clients, peers := addresses[:3], addresses[3:]
	c := &cluster{url: "quorate://" + strings.Join(clients, ","), nodes: map[int64]*exec.Cmd{}}
	for at := range 3 {
		node := exec.Command(os.Getenv("QUORATE_SERVER_BINARY"), fmt.Sprint("--node-id=", at+1),
			"--data-dir="+filepath.Join(t.TempDir(), "data"), "--listen="+clients[at], "--peer-listen="+peers[at],
			"--admin-listen=127.0.0.1:0", fmt.Sprintf("--initial-cluster=1=%s,2=%s,3=%s", peers[0], peers[1], peers[2]))
		node.Args, node.Env = append(node.Args, flags...), []string{}
		is(t, node.Start(), nil)
		c.nodes[int64(at+1)] = node
		t.Cleanup(func() { node.Process.Kill(); node.Wait() })
	}
	return c
}

// leaderOf returns the node that leads shard 0, or 0.
func leaderOf(q *quorate.Client) int64 {
	if leader, isKnown := must(q.Do(ctx, "LEADER")).([]any); isKnown {
		return leader[0].(int64)
	}
	return 0
}
