package assembly

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// checkpointsPerRead bounds the checkpoints that are read at once, because their size is unknown
// until they are read.
const checkpointsPerRead = 64

// Store is the replicated state, from which an Assembler learns about histograms that it has not
// seen. Only Read may need the disk.
type Store interface {
	// Read and StreamGroup are those of stream.Store.
	Read(keys []stream.Key) ([][]byte, error)
	StreamGroup(sender uint64, group uint32, limit int) ([]stream.Ref, int)
	// Has reports whether a key has a value.
	Has(stream.Key) bool
}

// Stored holds the replicated state of the histograms that an Input adds to memory.
type Stored struct {
	// HasHistograms is false if the Input has only series of summaries and counters.
	HasHistograms bool

	streams map[stream.Key]storedStream
}

type storedStream struct {
	stream.Layout // of the stream's own checkpoint
	hasCheckpoint bool

	// siblingReplica is the replica in a checkpoint of the same target and metric name, or 0.
	siblingReplica uint64
	// isClassic is true if the stream, a sibling or the same metric of another node has had explicit buckets.
	isClassic bool
}

// ReadStored returns the argument that Add needs for an Input.
func (a *Assembler) ReadStored(in Input, store Store) (Stored, error) {
	unknown, hasHistograms := a.findUnknownSeries(in)
	streams, err := readStreams(unknown, store)
	for _, s := range streams {
		hasHistograms = hasHistograms || s.isClassic
	}
	return Stored{hasHistograms, streams}, err
}

// findUnknownSeries lists the series of in whose histograms are not in memory, once for each stream.
// It also reports whether any sample certainly belongs to a histogram.
func (a *Assembler) findUnknownSeries(in Input) (unknown []*Series, hasHistograms bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	isListed := make(map[stream.Key]bool)
	var last *Series
	for i := range in.Samples {
		s := &in.Samples[i]
		hasHistograms = hasHistograms || s.Part == Bucket
		if s.Series == last {
			continue
		}
		last = s.Series

		if a.findHistogram(last) != nil {
			hasHistograms = true
		} else if !isListed[last.Stream.Key] {
			unknown, isListed[last.Stream.Key] = append(unknown, last), true
			hasHistograms = hasHistograms || a.sameNameHistogramsByID[last.targetAndMetricName()] != nil
		}
	}
	return unknown, hasHistograms
}

// readStreams reads the checkpoint of each series, or else that of a sibling. A summary has neither,
// and costs no read.
func readStreams(unknown []*Series, store Store) (map[stream.Key]storedStream, error) {
	streams := make(map[stream.Key]storedStream)
	var keys []stream.Key
	var owners []*Series
	for _, s := range unknown {
		if store.Has(s.Stream.Key) {
			keys, owners = append(keys, s.Stream.Key), append(owners, s)
		} else if siblings, _ := store.StreamGroup(s.Stream.Sender.ID, s.Stream.Group, 1); len(siblings) > 0 {
			keys, owners = append(keys, siblings[0].Key), append(owners, s)
		} else if store.Has(layout.Key(s.Metric)) {
			streams[s.Stream.Key] = storedStream{isClassic: true}
		}
	}

	for chunk := range slices.Chunk(keys, checkpointsPerRead) {
		checkpoints, err := store.Read(chunk)
		if err != nil {
			return nil, err
		}

		for i, checkpoint := range checkpoints {
			key, l := owners[i].Stream.Key, stream.LayoutOf(checkpoint)
			s := storedStream{siblingReplica: l.Replica, isClassic: len(l.Edges) > 0 || l.HasSum}
			if chunk[i] == key && checkpoint != nil {
				s.Layout, s.hasCheckpoint = l, true
			}
			streams[key] = s
		}
		owners = owners[len(chunk):]
	}
	return streams, nil
}
