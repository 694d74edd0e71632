package quorate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Tx collects commands that run as one step. They take effect together or not at all.
// The zero value is empty. Nothing is sent before [Client.Commit], which also reports
// wrong arguments. [Topic.PublishTx] adds a job.
//
// With several shards, all names need the same {tag}.
type Tx struct {
	mu sync.Mutex
	txDraft
	job *Delivery // It is nil unless the worker commits the transaction.
}

// A txDraft is the content of a transaction. Its slices only grow, so a copy can be read without the mutex.
type txDraft struct {
	watched     []string // Keys and versions.
	commands    []txCommand
	tasks       []*topicSetup
	err         error
	step        string  // It is "" outside of a step.
	clientLocks []*Lock // Those of Client.Lock that the handler held during a write.
}

// noteTask reports whether this is the first job with a TTL of the task, so that many jobs need only one set-up.
func (tx *Tx) noteTask(task *topicSetup) bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if task == nil || slices.Contains(tx.tasks, task) {
		return false
	}
	tx.tasks = append(tx.tasks, task)
	return true
}

type txCommand struct {
	words   []string
	toCheck *topicSetup // If it is set, the commit checks the settings of this topic.
}

func (tx *Tx) topicsToCheck() (tasks []*topicSetup) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, command := range tx.commands {
		if command.toCheck != nil && !slices.Contains(tasks, command.toCheck) {
			tasks = append(tasks, command.toCheck)
		}
	}
	return tasks
}

var errNilTx = invalid("the transaction is nil; pass new(quorate.Tx)")

// Watch makes the commit fail with [ErrConflict] unless the key or hash still has this version.
func (tx *Tx) Watch(key string, version int64) {
	_ = tx.change(func() { tx.watched = append(tx.watched, key, decimal(version)) })
}

// Fence makes the commit fail with [ErrFenced] unless the lock is still held. It counts as a
// command.
func (tx *Tx) Fence(lock *Lock) {
	if lock == nil {
		tx.fail(invalid("the lock of Fence is nil; check the error of the call that takes it"))
	} else {
		tx.add(lock.fence()...)
	}
}

// Set is like [Client.Set]. If a condition does not hold, its reply is nil, and the other commands
// take effect.
func (tx *Tx) Set(key string, value []byte, options *SetOptions) {
	tx.addUnless(setWords(key, copied(value), orZero(options)))
}

// Delete deletes a key.
func (tx *Tx) Delete(key string) { tx.add("DEL", key) }

// Increment is like [Client.Increment].
func (tx *Tx) Increment(key string, by int64) { tx.add("INCRBY", key, decimal(by)) }

// Expire is like [Client.Expire].
func (tx *Tx) Expire(key string, ttl time.Duration) {
	tx.addUnless([]string{"PEXPIRE", key, millis(ttl)}, checkUnit("ttl", ttl))
}

// SetFields is like [Client.SetFields]. Without fields, it adds no command.
func (tx *Tx) SetFields(key string, fields map[string][]byte) {
	if len(fields) > 0 {
		tx.add(hsetWords(key, fields, copied)...)
	}
}

// DeleteFields is like [Client.DeleteFields]. Without fields, it adds no command.
func (tx *Tx) DeleteFields(key string, fields ...string) {
	if len(fields) > 0 {
		tx.add(append([]string{"HDEL", key}, fields...)...)
	}
}

// IncrementField is like [Client.IncrementField].
func (tx *Tx) IncrementField(key, field string, by int64) { tx.add("HINCRBY", key, field, decimal(by)) }

// Do adds any other command, with arguments as in [Client.Do]. SELECT holds for the later commands.
func (tx *Tx) Do(command string, args ...any) { tx.addUnless(toWords(command, args, copied)) }

// addUnless adds a command, or makes the commit fail with the error.
func (tx *Tx) addUnless(words []string, err error) {
	if err != nil {
		tx.fail(err)
	} else {
		tx.add(words...)
	}
}

func (tx *Tx) add(words ...string) { _ = tx.addCommand(txCommand{words: words}) }

func (tx *Tx) addCommand(command txCommand) error {
	return tx.change(func() {
		tx.commands = append(tx.commands, command)
		// The fence of job.Lock is no write.
		if tx.job != nil && command.words[0] != "FENCE" {
			tx.clientLocks = tx.job.addClientLocks(tx.clientLocks)
		}
	})
}

func (tx *Tx) fail(err error) {
	if err != nil {
		_ = tx.change(func() { tx.err = cmp.Or(tx.err, err) })
	}
}

// change checks under the mutex whether the handler has returned. So each change is either committed or reported.
func (tx *Tx) change(apply func()) error {
	tx.mu.Lock()
	isLate := tx.job != nil && tx.job.hasSucceeded.Load()
	if !isLate {
		apply()
	}
	tx.mu.Unlock()
	if isLate {
		return tx.job.checkNotLate("a command for job.Tx")
	}
	return nil
}

// setAside empties the transaction for a step. The returned function makes it as it was before.
func (tx *Tx) setAside(step string) (restore func()) {
	other := txDraft{step: step}
	swap := func() {
		tx.mu.Lock()
		defer tx.mu.Unlock()
		tx.txDraft, other = other, tx.txDraft
	}
	swap()
	return swap
}

// length is 0 only if there is nothing to commit or report.
func (tx *Tx) length() int {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.err != nil {
		return -1
	}
	return len(tx.watched) + len(tx.commands)
}

func (tx *Tx) commandCount() int {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return len(tx.commands)
}

// firstRecipient returns the topic of the first job or signal that the transaction sends, or "".
func (tx *Tx) firstRecipient() string {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, command := range tx.commands {
		if words := command.words; len(words) > 1 && (words[0] == "PUB" || words[0] == "QSIGNAL") {
			return words[1]
		}
	}
	return ""
}

// request returns an EXEC without a session, with further commands at its end.
func (tx *txDraft) request(further ...[]string) (*request, error) {
	r := read(append([]string{"EXEC", decimal(len(tx.watched) / 2)}, tx.watched...)...)
	count := 2 // For STRICT.
	for _, command := range tx.commands {
		count += 1 + len(command.words)
	}
	r.words = slices.Grow(r.words, count)
	if len(tx.watched) > 0 {
		r.name = tx.watched[0]
	}
	add := func(words []string) {
		r.words = append(append(r.words, decimal(len(words))), words...)
		r.name = cmp.Or(r.name, wire.NameIn(words))
	}
	for _, command := range tx.commands {
		add(command.words)
	}
	for _, words := range further {
		add(words)
	}
	return r, tx.err
}

// Commit executes a transaction, and returns the reply to each command, as [Client.Do] does.
//
// A command can fail on its key's value, such as an increment of a text. Nothing then takes
// effect, and the error is a [*ServerError] that names the command.
func (c *Client) Commit(ctx context.Context, tx *Tx) ([]any, error) {
	return c.commit(ctx, tx, true)
}

func (c *Client) commit(ctx context.Context, tx *Tx, isStrict bool) ([]any, error) {
	if tx == nil {
		return nil, errNilTx
	}
	if tx.job != nil {
		return nil, invalid("the worker commits the transaction of a job; return nil from the handler instead")
	}
	tx.mu.Lock()
	draft := tx.txDraft
	tx.mu.Unlock()
	r, err := draft.request()
	if err != nil || tx.length() == 0 {
		return nil, err
	}
	if job := c.jobIn(ctx); job != nil {
		for _, command := range draft.commands {
			if err := job.checkOwnName(ctx, command.words); err != nil {
				return nil, err
			}
		}
	}
	if r.resend = inSession; r.name == "" {
		r.resend = never
	}
	defer checkDuringWrite(ctx, tx.topicsToCheck()...)()
	if !isStrict {
		return c.exec(ctx, r)
	}
	// STRICT comes last, so that errors have the numbers of the program's commands.
	r.words = append(r.words, "1", "STRICT")
	replies, err := c.exec(ctx, r)
	return replies[:max(len(replies)-1, 0)], err
}

// execOwn sends a transaction of the library, and also returns the error of a single command.
func (c *Client) execOwn(ctx context.Context, r *request) error {
	replies, err := c.exec(ctx, r.shared())
	for _, reply := range replies {
		err = cmp.Or(err, wire.As[error](reply))
	}
	return err
}

func (c *Client) exec(ctx context.Context, r *request) ([]any, error) {
	reply, err := c.send(ctx, r)
	if err == nil && reply == nil {
		return nil, ErrConflict
	}
	return wire.As[[]any](exported(reply)), err
}
