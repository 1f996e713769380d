package stream

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The first byte of a memory: its kind in the high half, the version in the low one.
const (
	deltaVersion      = 0x11
	piecesVersion     = 0x12
	cumulativeVersion = 0x21
	scrapedVersion    = 0x31
	scrapedVersion2   = 0x32
	headerVersion     = 0x41
	senderVersion     = 0x51
)

// reader decodes the checkpoint of a metric stream. Each has exactly one encoding.
type reader struct {
	binread.Reader
	scratch *scratch // may be nil
}

func newReader(b []byte) reader { return reader{Reader: binread.Reader{Rest: b}} }

// scratch holds the bins of a checkpoint while one point is compared with it. A nil scratch
// allocates them.
type scratch struct {
	bins []sketch.ExponentialBin
	used int
}

// reader returns a reader whose bins are valid until the next call.
func (tmp *scratch) reader(b []byte) reader {
	if tmp != nil {
		tmp.used = 0
	}
	return reader{binread.Reader{Rest: b}, tmp}
}

// take returns n bins, which the caller must set.
func (tmp *scratch) take(n int) []sketch.ExponentialBin {
	if tmp == nil {
		return make([]sketch.ExponentialBin, n)
	}
	if tmp.used += n; tmp.used > len(tmp.bins) {
		tmp.bins = make([]sketch.ExponentialBin, 2*tmp.used)
	}
	return tmp.bins[tmp.used-n : tmp.used : tmp.used]
}

func (r *reader) check(ok bool) {
	if !ok {
		r.Fail("invalid value")
	}
}

// time reads a time as the distance to one before it.
func (r *reader) time(before int64) int64 {
	return before + int64(r.Number("time", uint64(math.MaxInt64-before)))
}

func (r *reader) uint32() uint32 {
	b := r.Next("hash", 4)
	if r.Err != nil {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

// float reads a finite number other than -0.
func (r *reader) float() float64 {
	v := math.Float64frombits(r.Uint64("float"))
	r.check(math.Abs(v) <= math.MaxFloat64 && (v != 0 || !math.Signbit(v)))
	return v
}
