package quorate

// Converts the bytes of callers into the words of requests.

import (
	"maps"
	"slices"
	"unsafe"
)

// No name is this long, so nothing that outlasts a call keeps a borrowed word.
const borrowedBytesMin = 4 << 10

// A wordOf is copied or borrowed.
type wordOf func([]byte) string

// copied is for a word that outlasts its call, as in a Tx.
func copied(value []byte) string { return string(value) }

// borrowed saves the copy of a large value, which costs more than sending it. The word is valid only
// until the caller's call returns. That is enough for send: see conn.encodeBatch.
func borrowed(value []byte) string {
	if len(value) < borrowedBytesMin {
		return string(value)
	}
	return unsafe.String(unsafe.SliceData(value), len(value))
}

// hsetWords sorts the names, because a hash keeps the order of insertion.
func hsetWords(key string, fields map[string][]byte, word wordOf) []string {
	names := slices.AppendSeq(make([]string, 0, len(fields)), maps.Keys(fields))
	slices.Sort(names)
	words := append(make([]string, 0, 2+2*len(fields)), "HSET", key)
	for _, name := range names {
		words = append(words, name, word(fields[name]))
	}
	return words
}
