// Package quoratetest starts a real node for a test. That takes about 0.1 s.
//
// The program is QUORATE_SERVER_BINARY, or quorate-server in PATH or in a Python environment
// (.venv or venv) in or above the working directory.
package quoratetest

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

var started = regexp.MustCompile(`(?s)clients (127\.0\.0\.1:\d+).*the cluster has feature level`)

// guard stops the node at the end of its input, which also comes if the test's process is killed.
const guard = `exec 3<&0; "$@" & node=$!; (read -r line <&3; kill -9 $node) & wait $node; kill $! 2>/dev/null; wait`

// Client starts an empty node, and returns a client for it. Both end with the test. For a client
// with options, such as Hooks, connect to the URL of [Start].
func Client(t testing.TB) *quorate.Client {
	t.Helper()
	client, err := quorate.Connect(context.Background(), Start(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Start starts an empty node that ends with the test, and returns its URL. The flags are further
// ones of quorate-server, such as "--shards=4".
func Start(t testing.TB, flags ...string) string {
	t.Helper()
	program, err := findServer()
	if err != nil {
		t.Fatalf("%v; put quorate-server into PATH, or its path into QUORATE_SERVER_BINARY", err)
	}
	directory := t.TempDir()
	log, err := os.Create(filepath.Join(directory, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	node := exec.Command("/bin/sh", "-c", guard, "sh", program, "--data-dir="+filepath.Join(directory, "data"),
		"--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0")
	node.Args, node.Stdout, node.Stderr = append(node.Args, flags...), log, log
	// The node would take these variables as its settings.
	node.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "QUORATE_") || strings.HasPrefix(variable, "RUST_LOG")
	})
	input, err := node.StdinPipe()
	if err = cmp.Or(err, node.Start()); err != nil {
		t.Fatal(err)
	}
	running, ended := context.WithCancel(context.Background())
	go func() {
		node.Wait()
		ended()
	}()
	t.Cleanup(func() {
		input.Close()
		<-running.Done()
	})
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		isOver := running.Err() != nil || time.Now().After(deadline)
		text, _ := os.ReadFile(log.Name())
		if isOver {
			t.Fatalf("%s failed to start:\n%s", program, text)
		}
		if match := started.FindSubmatch(text); match != nil {
			return "quorate://" + string(match[1])
		}
	}
}

func findServer() (string, error) {
	const name = "quorate-server"
	chosen := os.Getenv("QUORATE_SERVER_BINARY")
	program, missing := exec.LookPath(cmp.Or(chosen, name))
	if missing == nil || chosen != "" {
		return program, missing
	}
	directory, _ := os.Getwd()
	for last := ""; directory != last; last, directory = directory, filepath.Dir(directory) {
		// The search ends at a directory such as /tmp, where any user could have put a program.
		if info, err := os.Stat(directory); err != nil || info.Mode()&0o002 != 0 {
			break
		}
		for _, venv := range []string{".venv", "venv"} {
			if program, err := exec.LookPath(filepath.Join(directory, venv, "bin", name)); err == nil {
				return program, nil
			}
		}
	}
	return "", missing
}
