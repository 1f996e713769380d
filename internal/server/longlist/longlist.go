// Package longlist sends a response with a long list without holding that response in memory.
//
// Connect takes a whole message, and encodes it into one buffer. For a long list, these need several times the memory
// of the list itself. The buffer also needs contiguous addresses, which a busy heap may lack although it has the room.
// So a handler gives Connect only a placeholder, and the middleware replaces that by the real message, which it
// converts and encodes part by part. Clients receive the same message either way.
package longlist

import (
	"bytes"
	"context"
	"io"
	"iter"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

const (
	// maxWholeBytes is the memory up to which Connect encodes a response. Beyond it, a message of gRPC or of a
	// stream is encoded twice, since its length precedes it.
	maxWholeBytes = 16 << 20

	// partBytes is the memory of one part. Smaller parts cost more time.
	partBytes = 512 << 10
)

// Field describes the list of a message of type M, which is built from elements of type E. Its methods take the
// elements in consecutive slices, of which only a single one may be empty.
type Field[M proto.Message, E any] struct {
	// Key is the name of the list in JSON. No key before it may have that name.
	Key string
	// SizeOf estimates the memory that an element needs in a response.
	SizeOf func(*E) int
	// Set converts elements, and makes them the list of a message.
	Set func(M, []E)
}

func (f Field[M, E]) sizeOfAll(elements [][]E) (size int) {
	for _, slice := range elements {
		for i := range slice {
			size += f.SizeOf(&slice[i])
		}
	}
	return size
}

// Declare declares the memory that Attach and the response will need.
func (f Field[M, E]) Declare(ctx context.Context, elements [][]E) error {
	size := f.sizeOfAll(elements)
	if size > maxWholeBytes {
		size = 2 * (partBytes + f.SizeOf(&elements[0][0])) // a part may exceed its size by one element
	}
	return querymem.From(ctx).Need(querymem.Response, 1, size)
}

// Attach gives m its list, and returns the message to pass to Connect. That may be a placeholder, so the caller must
// send it next, and unchanged. Outside of Wrap, it is always m.
func (f Field[M, E]) Attach(ctx context.Context, m M, elements [][]E) (M, error) {
	w, isWrapped := ctx.Value(writerKey{}).(*replacingWriter)
	if !isWrapped || f.sizeOfAll(elements) <= maxWholeBytes {
		f.Set(m, slices.Concat(elements...))
		return m, nil
	}

	// Connect would write nothing for an empty message.
	placeholder := f.newMessage(nil)
	placeholder.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, protowire.MaxValidNumber, protowire.VarintType), 0))

	encode := f.writeProtobuf
	if w.isJSON() {
		encode = f.writeJSON
	}
	return placeholder, w.replaceNext(func(to io.Writer) error { return encode(to, m, elements) })
}

// Parts yields messages that have only a part of the list each.
func (f Field[M, E]) Parts(elements [][]E) iter.Seq[M] {
	return func(yield func(M) bool) {
		for _, rest := range elements {
			for len(rest) > 0 {
				n := 0
				for size := 0; n < len(rest) && size < partBytes; n++ {
					size += f.SizeOf(&rest[n])
				}
				if !yield(f.newMessage(rest[:n])) {
					return
				}
				rest = rest[n:]
			}
		}
	}
}

func (f Field[M, E]) newMessage(elements []E) M {
	var none M
	m := none.ProtoReflect().New().Interface().(M) // New keeps the type
	f.Set(m, elements)
	return m
}

// writeProtobuf relies on the rule that concatenated messages are merged, and their lists are joined. It sorts
// maps, because their order changes the compressed length.
func (f Field[M, E]) writeProtobuf(to io.Writer, head M, elements [][]E) error {
	var buffer []byte
	write := func(m M) (err error) {
		if buffer, err = (proto.MarshalOptions{Deterministic: true}).MarshalAppend(buffer[:0], m); err == nil {
			_, err = to.Write(buffer)
		}
		return err
	}

	if err := write(head); err != nil {
		return err
	}
	for part := range f.Parts(elements) {
		if err := write(part); err != nil {
			return err
		}
	}
	return nil
}

// writeJSON inserts the elements of the parts into the empty list of the head.
func (f Field[M, E]) writeJSON(to io.Writer, head M, elements [][]E) error {
	before, after, err := f.cutJSON(head)
	if err != nil {
		return err
	}
	_, partEnd, err := f.cutJSON(f.newMessage(nil))
	if err != nil {
		return err
	}

	for part := range f.Parts(elements) {
		_, list, err := f.cutJSON(part)
		if err != nil {
			return err
		}
		if _, err := to.Write(append(before, bytes.TrimSuffix(list, partEnd)...)); err != nil {
			return err
		}
		before = []byte(",")
	}

	_, err = to.Write(after)
	return err
}

// cutJSON encodes m, and cuts the text after the bracket that opens the list.
func (f Field[M, E]) cutJSON(m M) (before, after []byte, _ error) {
	text, err := api.MarshalJSON(m)
	if err != nil {
		return nil, nil, err
	}

	// Quotes within strings are escaped, so only a key matches.
	opening := []byte(`"` + f.Key + `":[`)
	at := bytes.Index(text, opening) + len(opening)
	return text[:at:at], text[at:], nil
}
