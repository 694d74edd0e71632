package quorate

// The transaction of a job or a step, as the worker sends it.

import (
	"context"
	"slices"
	"strings"
)

// commitRequest checks the transaction for mistakes, and gives each job in it an identity.
func (d *Delivery) commitRequest(ctx context.Context, further ...[]string) (*request, error) {
	d.tx.mu.Lock()
	draft := d.tx.txDraft
	d.tx.mu.Unlock()
	if err := d.checkReleased(draft); err != nil {
		return nil, err
	}
	draft.commands = slices.Clone(draft.commands)
	sizes, numbers := map[[2]string]int{}, map[[3]string]int{}
	for _, command := range draft.commands {
		if words := command.words; isPub(words) {
			sizes[[2]string{words[1], pubOption(words, "NAME")}]++
		}
	}
	for at, command := range draft.commands {
		words := command.words
		if !isPub(words) {
			continue
		}
		if err := d.checkOwnName(ctx, words); err != nil {
			return nil, err
		}
		topic, name := words[1], pubOption(words, "NAME")
		kind, body := [3]string{topic, name}, []string(nil)
		// Several jobs may come in another order next time. A single one may have a new timestamp.
		if sizes[[2]string{topic, name}] > 1 {
			kind[2], body = words[2], words[2:3]
		}
		identity := d.lease.followUpIdentity(draft.step, topic, name, numbers[kind], body...)
		numbers[kind]++
		if !slices.Contains(words[3:], identityHeader) {
			draft.commands[at].words = append(slices.Clip(words), "HEADER", identityHeader, identity)
		}
	}
	return draft.request(further...)
}

func isPub(words []string) bool { return len(words) >= 3 && strings.EqualFold(words[0], "PUB") }

// pubOption returns the value of an option of PUB, or "".
func pubOption(words []string, option string) string {
	for at := 3; at+1 < len(words); at += 2 {
		switch strings.ToUpper(words[at]) {
		case option:
			return words[at+1]
		case "HEADER", "FENCE":
			at++
		case "FULL":
			at--
		}
	}
	return ""
}
