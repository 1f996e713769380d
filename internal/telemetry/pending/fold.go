package pending

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// List is the result of replaying the records of one base and its tail. The zero value is empty.
type List struct {
	histograms []*Histogram // by Number - 1
	siblings   map[sameName]map[stream.Key]int64
}

type sameName struct {
	sender, replica uint64
	group           uint32
}

// All returns every histogram that the records name, even if its scrapes have finished. The caller must not modify it.
func (l *List) All() []*Histogram { return l.histograms }

// Histograms returns the histograms that have waiting scrapes.
func (l *List) Histograms() []*Histogram {
	return slices.DeleteFunc(slices.Clone(l.histograms), func(h *Histogram) bool { return len(h.Scrapes) == 0 })
}

// Apply replays the next record, and retains none of its memory. After an error, l holds the items
// before the invalid one.
func (l *List) Apply(record []byte) error {
	items, err := decompress(record)
	if err == nil {
		err = l.applyItems(items)
	}
	if err != nil {
		return fmt.Errorf("decode a record of pending samples: %w", err)
	}
	return nil
}

func decompress(record []byte) ([]byte, error) {
	if len(record) == 0 || record[0] != version {
		return nil, errors.New("unknown version")
	}
	if size := Size(record); size > maxRecordBytes {
		return nil, fmt.Errorf("%d bytes exceed the limit of %d", size, maxRecordBytes)
	}
	return snappy.Decode(nil, record[1:])
}

func (l *List) applyItems(items []byte) error {
	r := &reader{Reader: binread.Reader{Rest: items}}
	var number int64
	for len(r.Rest) > 0 {
		header := r.Uvarint("item")
		kind := itemKind(header & (1<<kindBits - 1))
		number += unzigzag(header >> kindBits)

		switch {
		case kind == seriesItem && number == int64(len(l.histograms))+1:
			l.addSeries(r)
		case number < 1 || number > int64(len(l.histograms)):
			r.Fail("series %d is not defined", number)
		default:
			l.histograms[number-1].applyItem(kind, r)
		}
	}
	return r.Err
}

func (l *List) addSeries(r *reader) {
	h := new(Histogram)
	h.Stream.Key = r.readKey()
	h.Stream.LegacyKey = h.Stream.Key
	h.Stream.Sender = &stream.Sender{ID: r.Uint64("sender")}
	if group := r.Next("group", 4); group != nil {
		h.Stream.Group = binary.BigEndian.Uint32(group)
	}
	h.Replica = r.Uint64("replica")
	h.Stream.OwnsSeries = r.Number("ownsSeries", 1) == 1
	h.Metric = window.Metric(r.Bytes("metric", len(r.Rest)))
	h.Node = string(r.Bytes("node", len(r.Rest)))
	if r.Err != nil {
		return
	}

	if l.siblings == nil {
		l.siblings = make(map[sameName]map[stream.Key]int64)
	}
	name := sameName{h.Stream.Sender.ID, h.Replica, h.Stream.Group}
	if l.siblings[name] == nil {
		l.siblings[name] = make(map[stream.Key]int64)
	}
	h.Siblings = l.siblings[name]
	l.histograms = append(l.histograms, h)
}

func (h *Histogram) applyItem(kind itemKind, r *reader) {
	switch kind {
	case historyItem:
		history := History{FirstSampleAt: r.readTime(), MayBeOlder: r.Number("mayBeOlder", 1) == 1, LastConflictAt: r.readTime()}
		if r.Err == nil {
			h.History = history
		}
	case scrapeItem:
		sc := r.readScrape()
		if r.Err == nil {
			h.mergeScrape(sc)
		}
	case trimItem:
		i, _ := h.findScrape(r.readTime())
		h.Scrapes = slices.Delete(h.Scrapes, 0, i)
	case finishItem:
		h.Scrapes = nil
	case siblingItem:
		key := r.readKey()
		at := r.readTime()
		if r.Err == nil {
			h.Siblings[key] = at
		}
	default:
		r.Fail("unexpected item of kind %d", kind)
	}
}

func (h *Histogram) findScrape(at int64) (int, bool) {
	return slices.BinarySearchFunc(h.Scrapes, at, func(sc Scrape, at int64) int { return cmp.Compare(sc.At, at) })
}

func (h *Histogram) mergeScrape(sc Scrape) {
	i, found := h.findScrape(sc.At)
	if !found {
		h.Scrapes = slices.Insert(h.Scrapes, i, sc)
		return
	}

	samples := h.Scrapes[i].Samples
	for _, v := range sc.Samples {
		k, found := slices.BinarySearchFunc(samples, v.Edge, func(v Sample, edge float64) int { return cmp.Compare(v.Edge, edge) })
		if found {
			samples[k] = v
		} else {
			samples = slices.Insert(samples, k, v)
		}
	}
	sc.Samples = samples
	h.Scrapes[i] = sc
}

// reader decodes one record.
type reader struct {
	binread.Reader
	previousMs int64
	edges      []float64
}

func (r *reader) readScrape() Scrape {
	sc := Scrape{At: r.readTime()}
	header := r.Uvarint("samples")
	if header&hasStartFlag != 0 {
		sc.Start = r.readTime()
	}
	if header&hasDisagreementFlag != 0 {
		sc.HasDisagreement, sc.MaxDifference = true, r.readFloat()
	}
	if sc.At == 0 {
		r.Fail("a scrape has no time")
	}

	var count int64
	for n := header >> scrapeFlagBits; n > 0 && r.Err == nil; n-- {
		flags := r.Uvarint("sample")
		v := Sample{Edge: r.readEdge(flags >> sampleFlagBits), IsCount: flags&isCountFlag != 0}
		switch flags & formMask {
		case countForm:
			count += r.Varint("count")
			v.Value = float64(count)
		case floatForm:
			v.Value = r.readFloat()
		case staleForm:
			v.IsStale = true
		default:
			r.Fail("a sample has an unknown form")
		}

		isAscending := len(sc.Samples) == 0 || sc.Samples[len(sc.Samples)-1].Edge < v.Edge
		if !isAscending || math.IsNaN(v.Edge) || v.IsCount && !math.IsInf(v.Edge, 1) {
			r.Fail("a sample has the invalid edge %v", v.Edge)
		}
		sc.Samples = append(sc.Samples, v)
	}
	return sc
}

func (r *reader) readEdge(index uint64) float64 {
	if index == uint64(len(r.edges)) {
		r.edges = append(r.edges, r.readFloat())
	}
	if index >= uint64(len(r.edges)) {
		r.Fail("edge %d is not defined", index)
		return 0
	}
	return r.edges[index]
}

func (r *reader) readTime() int64 {
	encoded := r.Uvarint("time")
	if encoded == 0 {
		return 0
	}

	r.previousMs += unzigzag(encoded - 1)
	if r.previousMs <= 0 || r.previousMs > math.MaxInt64/int64(time.Millisecond) {
		r.Fail("the time %d ms is out of range", r.previousMs)
		return 0
	}
	return r.previousMs * int64(time.Millisecond)
}

func (r *reader) readFloat() float64 { return math.Float64frombits(r.Uint64("float")) }

func (r *reader) readKey() (key stream.Key) {
	copy(key[:], r.Next("key", len(key)))
	return key
}
