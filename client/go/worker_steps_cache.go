package quorate

// The entries of jobs in the memory of a worker. This file sends nothing.
//
// Invariant: a knownEntries has exactly the closed entries that its mark stands for. So only a reply
// to QSTEPS with this mark may add to it, and it is outside of the cache until this reply has come.

import (
	"bytes"
	"cmp"
	"container/list"
	"maps"
	"slices"
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	cacheBytesMax = 32 << 20
	// About the memory of an entry without its name, value and topic.
	entryBytes = 256
)

func (e *JobEntry) isClosed() bool { return e.State != "" && e.State != "open" }

// countedBytes is what the cluster counts for an entry toward the limit of its job.
func (e *JobEntry) countedBytes() int {
	switch e.Kind {
	case "child":
		return len(e.Name) + max(len(e.Value), childBytesMin)
	case "message": // Its value may have moved to a receive meanwhile.
		return len(e.Name)
	}
	return len(e.Name) + len(e.Value)
}

var noEntry = new(JobEntry)

// entries are those of one job. They are replaced and never changed, and their values must be copied for a handler.
type entries struct {
	mu        sync.Mutex
	byName    map[[2]string]*JobEntry // The kind comes first.
	sizeBytes int                     // As the cluster counts them.
}

func (e *entries) add(found JobEntry) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if found.Kind == "sleep" {
		found.Kind = "signal"
	}
	key := [2]string{found.Kind, found.Name}
	e.sizeBytes += found.countedBytes() - cmp.Or(e.byName[key], noEntry).countedBytes()
	e.byName[key] = &found
}

func (e *entries) remove(kind, name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	key := [2]string{kind, name}
	e.sizeBytes -= cmp.Or(e.byName[key], noEntry).countedBytes()
	delete(e.byName, key)
}

func (e *entries) all() []*JobEntry {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Values(e.byName))
}

func (e *entries) usage() (count, sizeBytes int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.byName), e.sizeBytes
}

func (e *entries) get(kind, name string) *JobEntry {
	e.mu.Lock()
	defer e.mu.Unlock()
	return cmp.Or(e.byName[[2]string{kind, name}], noEntry)
}

func newEntries() *entries { return &entries{byName: map[[2]string]*JobEntry{}} }

// A jobRef names a job among those of all topics.
type jobRef struct {
	topic string
	id    int64
}

// knownEntries are the closed entries of one job, which QSTEPS with KNOWN need not send again.
type knownEntries struct {
	job       jobRef
	mark      string
	sizeBytes int
	entries   *entries // The handler of an earlier delivery may still read them.
}

func newKnownEntries(job jobRef) *knownEntries {
	return &knownEntries{job: job, mark: "0", entries: newEntries()}
}

// after takes the reply to QSTEPS with k.mark. It returns what is known then, and the rows of open entries.
func (k *knownEntries) after(reply wire.Map) (known *knownEntries, open []any) {
	if known = k; reply.Int("skipped") == 0 {
		known = newKnownEntries(k.job)
	}
	known.mark = reply.Text("mark")
	for _, row := range wire.As[[]any](reply.Get("entries")) {
		found := jobEntry(row)
		if found.State == "open" {
			open = append(open, row)
			continue
		}
		// A part of a reply would keep the whole reply in memory.
		found.Value = bytes.Clone(found.Value)
		known.entries.add(found)
		known.sizeBytes += entryBytes + len(found.Name) + len(found.Value) + len(found.Topic)
	}
	return known, open
}

// entryCache has what a worker or an app knows of its jobs that wait.
type entryCache struct {
	mu        sync.Mutex
	jobs      map[jobRef]*list.Element
	byUse     list.List // Of *knownEntries. The least recently used comes first.
	sizeBytes int
	bytesMax  int // Only tests set it.
}

// take removes a job. It returns nil if that is unknown.
func (c *entryCache) take(job jobRef) *knownEntries {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.takeLocked(job)
}

func (c *entryCache) takeLocked(job jobRef) *knownEntries {
	element := c.jobs[job]
	if element == nil {
		return nil
	}
	delete(c.jobs, job)
	known := c.byUse.Remove(element).(*knownEntries)
	c.sizeBytes -= known.sizeBytes
	return known
}

func (c *entryCache) put(known *knownEntries) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.takeLocked(known.job); known.sizeBytes == 0 {
		return
	}
	if c.jobs == nil {
		c.jobs = map[jobRef]*list.Element{}
	}
	c.jobs[known.job] = c.byUse.PushBack(known)
	c.sizeBytes += known.sizeBytes
	for c.sizeBytes > cmp.Or(c.bytesMax, cacheBytesMax) {
		c.takeLocked(c.byUse.Front().Value.(*knownEntries).job)
	}
}
