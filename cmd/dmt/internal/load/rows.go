package load

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"math"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// row is a valid row of a file.
type row struct {
	number       int // among the valid rows, from 1
	line         int
	unix         int64
	node, metric int // indexes into the file's rowNames
	value        sketch.Number
	count        uint64 // of its values
	lineHash     uint64 // of the whole line and the column of the value

	// These are set for a row of an export.
	width  int64
	sketch []byte
}

func (r *row) span() window.Span { return window.Span{From: r.unix, To: r.unix + max(1, r.width)} }

// addTo adds the values of the row to s, which must be empty for a row of an export.
func (r *row) addTo(s *sketch.Sketch) error {
	if r.sketch != nil {
		return s.UnmarshalBinary(r.sketch)
	}
	if n, whole := r.value.Int64(); whole {
		s.AddIntN(n, r.count)
		return nil
	}
	return s.AddN(r.value.Float64(), r.count)
}

// nodeKey stands for all label sets of a name on one node.
type nodeKey struct{ name, node string }

// rowNames holds the nodes and metrics of a file, in the order of their first rows.
type rowNames struct {
	metric  string // that of --metric
	nodes   []nodeKey
	metrics []string // empty for that of --metric
	retryID string   // of all rows; see datafile.Exported

	metricIndexes map[string]int
	nodeIndexes   map[string]map[string]int // by name and node

	// These spare most rows a lookup.
	lastMetric int
	lastName   string
	lastNodes  map[string]int
}

func (n *rowNames) metricOf(r *row) string { return cmp.Or(n.metrics[r.metric], n.metric) }

// convert returns a parsed row with the indexes of its names, which it adds if they are new.
func (n *rowNames) convert(parsed *datafile.Row) row {
	r := row{line: parsed.Line, unix: parsed.Unix, value: parsed.Value, count: parsed.ValueCount()}
	metric := parsed.Metric
	if e := parsed.Exported; e != nil {
		metric, n.retryID = e.Metric, e.RetryID
		r.width = int64(e.Width)
		r.sketch, _ = e.Sketch.AppendBinary(nil) // AppendBinary never fails
	}

	if len(n.metrics) == 0 {
		n.metricIndexes, n.nodeIndexes = make(map[string]int), make(map[string]map[string]int)
	}
	if len(n.metrics) == 0 || n.metrics[n.lastMetric] != metric {
		n.lastMetric = intern(&n.metrics, n.metricIndexes, metric, metric)
		n.switchName(window.Metric(cmp.Or(metric, n.metric)).Name())
	}

	r.metric = n.lastMetric
	var isKnown bool
	if r.node, isKnown = n.lastNodes[parsed.Node]; !isKnown {
		node := strings.Clone(parsed.Node) // it is a part of the whole line
		r.node = intern(&n.nodes, n.lastNodes, node, nodeKey{n.lastName, node})
	}
	return r
}

func (n *rowNames) switchName(name string) {
	if name == n.lastName && n.lastNodes != nil {
		return
	}
	if n.nodeIndexes[name] == nil {
		n.nodeIndexes[name] = make(map[string]int)
	}
	n.lastName, n.lastNodes = name, n.nodeIndexes[name]
}

// intern returns the index of a key. If that is new, it appends the item.
func intern[K comparable, T any](list *[]T, indexes map[K]int, key K, item T) int {
	i, ok := indexes[key]
	if !ok {
		i, indexes[key] = len(*list), len(*list)
		*list = append(*list, item)
	}
	return i
}

// appendRow appends the encoding of a row that its hashes are made of. The ledger and the markers of 0.11.0 have such
// hashes, so it must not change. The numbers are little-endian:
//
//	every row:           node, byte 0, time (int64)
//	an integer value:    byte 1, value (int64)
//	a float value:       byte 0, value (float64 bits)
//	an exported sketch:  byte 2, bucket width (int64), metric, byte 0, encoded sketch
//	with label columns:  byte 3, metric, byte 0
//	a count above 1:     byte 4, count (uint64)
//	with a retry ID:     byte 5, retry ID, byte 0
func (n *rowNames) appendRow(b []byte, r *row) []byte {
	metric := n.metrics[r.metric]
	b = append(append(b, n.nodes[r.node].node...), 0)
	b = binary.LittleEndian.AppendUint64(b, uint64(r.unix))

	if r.sketch != nil {
		b = binary.LittleEndian.AppendUint64(append(b, 2), uint64(r.width))
		b = append(append(append(b, metric...), 0), r.sketch...)
		if n.retryID != "" {
			b = append(append(append(b, 5), n.retryID...), 0)
		}
		return b
	}

	if v, whole := r.value.Int64(); whole {
		b = binary.LittleEndian.AppendUint64(append(b, 1), uint64(v))
	} else {
		b = binary.LittleEndian.AppendUint64(append(b, 0), math.Float64bits(r.value.Float64()))
	}
	if metric != "" {
		b = append(append(append(b, 3), metric...), 0)
	}
	if r.count > 1 {
		b = binary.LittleEndian.AppendUint64(append(b, 4), r.count)
	}
	return b
}

func (n *rowNames) hashRow(r *row) uint32 { return uint32(xxhash.Sum64(n.appendRow(nil, r))) }

// contentID identifies a metric and some rows. Flags affect it only if they change the rows.
type contentID = [16]byte

// contentHash computes the contentID of the first rows of a file.
type contentHash struct {
	names *rowNames
	hash  hash.Hash
	rows  []byte // not yet hashed; a call for each row would take longer than the hashing
}

func newContentHash(names *rowNames, metric string) *contentHash {
	return &contentHash{names: names, hash: sha256.New(), rows: []byte("dmt load\x00" + metric + "\x00")}
}

func (h *contentHash) add(r *row) {
	h.rows = h.names.appendRow(h.rows, r)
	if len(h.rows) >= 4096 {
		h.flush()
	}
}

func (h *contentHash) flush() {
	h.hash.Write(h.rows)
	h.rows = h.rows[:0]
}

func (h *contentHash) id() contentID {
	h.flush()
	return contentID(h.hash.Sum(nil))
}

// deriveID returns an ID for one use of another.
func deriveID(use string, id contentID) contentID {
	sum := sha256.Sum256(append([]byte("dmt load "+use+"\x00"), id[:]...))
	return contentID(sum[:16])
}

func shortID(id contentID) uint64 { return binary.BigEndian.Uint64(id[:]) }

// rowSet is a set of row numbers.
type rowSet struct {
	start int // the number before the lowest, if there are any
	end   int // the highest
	words []uint64
}

// add adds a number above all others.
func (s *rowSet) add(number int) {
	if s.end == 0 {
		s.start = number - 1
	}
	s.end = number

	bit := number - 1 - s.start
	for len(s.words) <= bit/64 {
		s.words = append(s.words, 0)
	}
	s.words[bit/64] |= 1 << (bit % 64)
}

func (s *rowSet) has(number int) bool {
	bit := number - 1 - s.start
	return s.start < number && number <= s.end && s.words[bit/64]&(1<<(bit%64)) != 0
}

// runs returns the lengths of the runs of numbers that are in the set and that are not, in turn.
func (s *rowSet) runs() (runs []uint64) {
	for number := s.start + 1; number <= s.end; number++ {
		if s.has(number) == (len(runs)%2 == 0) {
			runs = append(runs, 0)
		}
		runs[len(runs)-1]++
	}
	return runs
}

// rowSetOfRuns undoes rowSet.runs. It leaves out the numbers above limit.
func rowSetOfRuns(start int, runs []uint64, limit int) (s rowSet) {
	for i, length := range runs {
		end := start + int(min(length, uint64(max(0, limit-start))))
		for ; i%2 == 0 && start < end; start++ {
			s.add(start + 1)
		}
		start = end
	}
	return s
}
