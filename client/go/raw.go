package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Do sends any other command, as in Do(ctx, "REDRIVE", "jobs.dlq"). Arguments are strings, byte
// slices and numbers. The reply is nil, a string such as "OK", an int64, a []byte, a []any or a
// map[string]any.
//
// Do refuses LOCK, and the commands that change the state of a connection. Answer a message of
// FETCH as id@attempt. After a lost reply, a command that is unsafe to repeat ends with
// [ErrInDoubt].
func (c *Client) Do(ctx context.Context, command string, args ...any) (any, error) {
	words, err := toWords(command, args, borrowed)
	if err != nil {
		return nil, err
	}
	if words[0] == "SELECT" && len(words) == 2 && words[1] == decimal(c.target.database) {
		return "OK", nil
	}
	if advice := adviceFor(words[0]); advice != "" {
		return nil, invalid("Do cannot send %s; %s", words[0], advice)
	}
	r := write(words...)
	options := waitOptions(words)
	for option := range wire.WaitOptions[words[0]] {
		r.waits = r.waits || options[option] != ""
	}
	var reply any
	switch {
	case words[0] == "FETCH" && len(words) > 1:
		r.resend, r.lane = freely, jobLane
		reply, err = consumer{source{words[1], options["GROUP"]}, c, &c.work}.fetch(ctx, r)
	case wire.WordsPerKey[words[0]] > 0:
		reply, err = c.sendToShards(ctx, words)
	default:
		if wire.Reads[words[0]] {
			r.resend = freely
		} else if !wire.Writes[words[0]] {
			r.resend = never
		}
		if reply, err = c.send(ctx, r); words[0] == "GETV" && r.waits {
			c.cancelLateFill(r)
		}
	}
	return exported(reply), err
}

func adviceFor(command string) string {
	switch command {
	case "AUTH", "CANCEL", "HELLO", "QUIT", "RESET", "SESSION":
		return "the client manages its connections"
	case "SELECT":
		return "name the database in the URL, as in quorate://host/3"
	case "MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH":
		return "use Tx and Client.Commit"
	case "LOCK":
		return "use Client.Lock"
	case "SUB", "UNSUB":
		return "use Topic.Work"
	case "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE":
		return "use a Redis client for live messages"
	}
	return ""
}

// waitOptions returns the options with a value, if the command can wait.
func waitOptions(words []string) map[string]string {
	if wire.WaitOptions[words[0]] == nil {
		return nil
	}
	options := map[string]string{}
	for i := 2; i+1 < len(words); i++ {
		if name := strings.ToUpper(words[i]); !wire.Flags[name] {
			i++
			options[name] = words[i]
		}
	}
	return options
}

func toWords(command string, args []any, word wordOf) ([]string, error) {
	words := append(make([]string, 0, 1+len(args)), strings.ToUpper(command))
	for i, arg := range args {
		switch arg := arg.(type) {
		case string:
			words = append(words, arg)
		case []byte:
			words = append(words, word(arg))
		case int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64:
			words = append(words, fmt.Sprint(arg))
		case float32:
			words = append(words, strconv.FormatFloat(float64(arg), 'f', -1, 32))
		case float64:
			words = append(words, strconv.FormatFloat(arg, 'f', -1, 64))
		default:
			return nil, invalid("argument %d of %s is a %T; pass a string, a []byte or a number", i+1, command, arg)
		}
	}
	return words, nil
}

// exported replaces the internal types in a reply.
func exported(reply any) any {
	switch typed := reply.(type) {
	case wire.Error:
		return errorIn(reply)
	case []any:
		for i := range typed {
			typed[i] = exported(typed[i])
		}
	case wire.Map:
		fields := make(map[string]any, len(typed))
		for _, field := range typed {
			fields[string(field.Name)] = exported(field.Value)
		}
		return fields
	}
	return reply
}

// sendToShards splits a write with several keys, because a session belongs to one shard.
func (c *Client) sendToShards(ctx context.Context, words []string) (any, error) {
	step := wire.WordsPerKey[words[0]]
	if len(words) <= 1+step || (len(words)-1)%step != 0 {
		return c.send(ctx, write(words...))
	}
	shards, err := c.shardCount(ctx)
	if err != nil {
		return nil, err
	}
	if shards == 1 {
		return c.send(ctx, write(words...))
	}
	parts := map[int][]string{}
	for i := 1; i < len(words); i += step {
		shard := wire.Shard(words[i], shards)
		parts[shard] = append(with(parts[shard], parts[shard] == nil, words[0]), words[i:i+step]...)
	}
	var (
		sending    group
		mu         sync.Mutex
		total      any
		mayHaveRun bool
	)
	for _, part := range parts {
		sending.start(func() {
			reply, failure := c.send(ctx, write(part...))
			mu.Lock()
			defer mu.Unlock()
			if count, ok := reply.(int64); ok {
				reply = count + wire.As[int64](total)
			}
			total, err = reply, cmp.Or(err, failure)
			mayHaveRun = mayHaveRun || failure == nil || errors.Is(failure, ErrInDoubt)
		})
	}
	<-sending.finish()
	switch {
	case err == nil:
		return total, nil
	case !mayHaveRun || errors.Is(err, ErrInDoubt):
		return nil, err
	case errors.Is(err, ErrUnavailable):
		// That error would promise that nothing has changed.
		err = errors.Join(errors.New(detail(err)), contextError(ctx))
	}
	return nil, fmt.Errorf("%w in some shards: %w", ErrInDoubt, err)
}
