package quorate_test

// Programs match phrases in error texts, so a reworded text keeps the phrases of each release.

import (
	"testing"

	quorate "github.com/quorate/quorate/client/go"
)

func TestThePhrasesOfWrongArguments(t *testing.T) {
	q := client(t)
	is(t, errOf(quorate.NewTask[int, int](q, "a{}").Submit(ctx, 1, nil)), quorate.ErrInvalid, "proper {tag}", "valid {tag}")
	task := quorate.DefineTask[int, string]("t", quorate.TaskOptions{Keep: day}).On(q)
	is(t, errOf(task.Submit(ctx, 1, &quorate.PublishOptions{ID: "a"})), quorate.ErrInvalid, "can have no ID", "cannot have an ID")
	is(t, task.Work(ctx, repeatX, &quorate.WorkOptions{Group: "a"}), quorate.ErrInvalid, "can have no Group", "cannot have a Group")
	is(t, new(quorate.Delivery).Sleep(ctx, "a", day), quorate.ErrInvalid, "comes from no worker", "not delivered by a worker")
}

func TestThePhrasesOfUnreadableValues(t *testing.T) {
	q := client(t)
	texts := quorate.NewTask[int, string](q, "t")
	id := must(texts.Submit(ctx, 1, nil)).ID()
	wrong := quorate.NewTask[bool, int](q, "t")
	dead := must(wrong.Submit(ctx, true, nil))
	is(t, texts.Work(ctx, repeatX, &quorate.WorkOptions{UntilEmpty: true}), nil)
	is(t, errOf(wrong.Handle(id).Result(ctx)), quorate.ErrInvalid, "the result is no int", "cannot read the result as int")
	is(t, errOf(dead.Result(ctx)), quorate.ErrJobFailed, "is not JSON of a int", "is not JSON that fits int")

	is(t, q.Set(ctx, "t{t}:schedule:s", []byte("text"), nil), nil)
	options := quorate.WorkOptions{Schedules: []quorate.Schedule{{Name: "s", Every: day, Body: 1}}}
	is(t, texts.Work(ctx, repeatX, &options), quorate.ErrInvalid, "has no schedule; delete it", "other than a schedule; delete it")
}

func TestThePhrasesOfALostLock(t *testing.T) {
	q := client(t)
	lock := must(q.Lock(ctx, "l", nil))
	must(q.Do(ctx, "LOCKFORCE", "l"))
	is(t, lock.Unlock(ctx), quorate.ErrLockLost, "its lease has ended", "its lease expired")
}
