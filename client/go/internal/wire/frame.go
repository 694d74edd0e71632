// Package wire has the frames of the binary protocol, the lists of commands and the shards of
// names.
package wire

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// The kinds of frames.
const (
	KindRequest = 1 + iota
	KindReply
	KindPush
	KindGoodbye
	KindError
)

const (
	magic        = 0xB5
	version      = 1
	headerBytes  = 24
	bodyBytesMax = 33_816_576
	flagSession  = 1
	flagDatabase = 4
)

var le = binary.LittleEndian

// Stamp is the place of a request in a client session. Sequence numbers begin with 1.
type Stamp struct{ Session, Sequence, Lowest uint64 }

// Request is a frame to a node. With Opcode 0, the first word names the command.
type Request struct {
	ID          uint64
	Opcode      uint16
	Stamp       Stamp
	InDatabase0 bool
	Words       []string
}

// OverheadMax returns the most bytes that the frame has beside its words.
func (r *Request) OverheadMax() int { return headerBytes + 3*8 + 1 + 4 + 4*len(r.Words) }

// Append appends the frame to out.
func (r *Request) Append(out []byte) []byte {
	start := len(out)
	out = append(out, make([]byte, headerBytes)...)
	var flags byte
	if r.Stamp.Sequence != 0 {
		flags |= flagSession
		out = le.AppendUint64(out, r.Stamp.Session)
		out = le.AppendUint64(out, r.Stamp.Sequence)
		out = le.AppendUint64(out, r.Stamp.Lowest)
	}
	if r.InDatabase0 {
		flags |= flagDatabase
		out = append(out, 0)
	}
	out = le.AppendUint32(out, uint32(len(r.Words)))
	for _, word := range r.Words {
		out = append(le.AppendUint32(out, uint32(len(word))), word...)
	}
	frame := out[start:]
	frame[0], frame[1], frame[2], frame[3] = magic, version, KindRequest, flags
	le.PutUint32(frame[4:], uint32(len(frame)-headerBytes))
	le.PutUint64(frame[8:], r.ID)
	le.PutUint16(frame[16:], r.Opcode)
	le.PutUint32(frame[20:], crc32.ChecksumIEEE(frame))
	return out
}

// Frame is a frame from a node.
type Frame struct {
	Kind byte
	ID   uint64
	// Reply is nil, a string (a word such as OK), an int64, a []byte, an Error, a []any or a Map.
	Reply any
}

// Read reads the next frame.
func Read(in *bufio.Reader) (Frame, error) {
	if first, err := in.Peek(1); err == nil && first[0] != magic {
		// A node with too many clients answers with a line of text.
		text, _ := in.Peek(min(in.Buffered(), 120))
		if text[0] == '-' {
			return Frame{}, fmt.Errorf("the reply is not a Quorate frame: %q", text)
		}
		wrongPort := fmt.Errorf("this is not the client port of a node: it answers %.24q", text)
		if bytes.HasPrefix(text, []byte("HTTP/")) {
			return Frame{}, fmt.Errorf("%w; this port speaks HTTP; give the client port of a node", wrongPort)
		}
		return Frame{}, wrongPort
	}
	header, err := in.Peek(headerBytes)
	if err != nil {
		return Frame{}, err
	}
	frame, size := Frame{Kind: header[2], ID: le.Uint64(header[8:])}, le.Uint32(header[4:])
	if header[1] != version || frame.Kind < KindReply || frame.Kind > KindError || header[3] != 0 ||
		le.Uint16(header[18:]) != 0 || size > bodyBytesMax {
		return Frame{}, fmt.Errorf("a frame has the invalid header %x", header)
	}
	whole := make([]byte, headerBytes+size)
	if _, err := io.ReadFull(in, whole); err != nil {
		return Frame{}, err
	}
	checksum := le.Uint32(whole[20:])
	clear(whole[20:headerBytes])
	if crc32.ChecksumIEEE(whole) != checksum {
		return Frame{}, errors.New("a frame was corrupted in transit")
	}
	frame.Reply, err = decode(whole[headerBytes:])
	return frame, err
}
