package quorate_test

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

// q is the client of the examples.
var q *quorate.Client

// examples stands in for the test that an example lacks.
type examples struct {
	testing.TB
	directory string
	cleanup   func()
}

func (e *examples) Helper()                           {}
func (e *examples) TempDir() string                   { return e.directory }
func (e *examples) Cleanup(cleanup func())            { e.cleanup = cleanup }
func (e *examples) Fatal(args ...any)                 { log.Fatal(args...) }
func (e *examples) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

func TestMain(m *testing.M) {
	log.SetOutput(os.Stderr)
	e := &examples{directory: must(os.MkdirTemp("", "quorate-"))}
	defer os.RemoveAll(e.directory)
	os.Setenv("QUORATE_URL", quoratetest.Start(e))
	defer e.cleanup()
	q = must(quorate.New("", nil))
	defer q.Close()
	m.Run()
}

func codeIn(page string) (blocks []string) {
	for _, match := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllSubmatch(must(os.ReadFile(page)), -1) {
		blocks = append(blocks, string(match[1]))
	}
	return blocks
}

func TestTheCodeOfTheReadmeComesFromTheExamples(t *testing.T) {
	plain := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	examples := plain(string(must(os.ReadFile("example_test.go"))))
	for _, code := range codeIn("README.md")[1:] {
		if !strings.Contains(examples, plain(code)) {
			t.Errorf("no example has this code:\n%s", code)
		}
	}
}

// It is not parallel, because the compiler would slow the nodes of other tests down.
func TestAProgramOutsideGetsTheModuleFromGitAndRunsTheFirstExample(t *testing.T) {
	const repository = "github.com/quorate/quorate"
	clone, program := t.TempDir(), t.TempDir()
	run := func(directory, line string) {
		command := exec.Command("sh", "-ec", line)
		command.Dir = directory
		inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "GIT_") })
		command.Env = append(inherited, "GOPROXY=off", "GONOPROXY="+repository, "GOSUMDB=off", "GOWORK=off",
			"GOFLAGS=-modcacherw", "GOMODCACHE="+t.TempDir(), "GIT_ALLOW_PROTOCOL=file", "GIT_CONFIG_GLOBAL="+os.DevNull,
			"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://"+clone+".insteadOf", "GIT_CONFIG_VALUE_0=https://"+repository)
		if text, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, text)
		}
	}
	is(t, os.CopyFS(filepath.Join(clone, "client", "go"), os.DirFS(".")), nil)
	is(t, os.WriteFile(filepath.Join(program, "main.go"), []byte(codeIn("README.md")[0]), 0o600), nil)
	run(clone, "git init -b main; git add .; git -c user.name=test -c user.email=test@example.com commit -m test")
	run(program, "go mod init shop; go get "+repository+"/client/go@main; go build")

	url := quoratetest.Start(t, "--shards=4")
	q := connect(t, url, nil)
	shop := exec.Command(filepath.Join(program, "shop"))
	shop.Env, shop.Stderr = []string{"QUORATE_URL=" + url}, os.Stderr
	is(t, shop.Start(), nil)
	defer shop.Process.Kill()
	eventually(t, func() bool { return must(q.Exists(ctx, "{images}resized:42.png")) })
	equal(t, string(must(q.Get(ctx, "invoice:7"))), "paid")
	is(t, shop.Process.Signal(os.Interrupt), nil)
	is(t, shop.Wait(), nil)
}
