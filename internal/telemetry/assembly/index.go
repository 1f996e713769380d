package assembly

import (
	"encoding/binary"
	"hash/maphash"
	"sync"
)

// LabelsHash identifies the labels of a histogram as they were sent. It has more bits than a stream key,
// so it adds no risk of confusing two histograms. It differs between processes, and must not be stored or sent.
type LabelsHash [16]byte

// labelSeeds are random, so that a sender cannot choose labels that collide.
var labelSeeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// HashLabels returns the hash of labels in any unambiguous encoding.
func HashLabels(encoded []byte) LabelsHash {
	var h LabelsHash
	binary.LittleEndian.PutUint64(h[:8], maphash.Bytes(labelSeeds[0], encoded))
	binary.LittleEndian.PutUint64(h[8:], maphash.Bytes(labelSeeds[1], encoded))
	return h
}

// labelIndex finds the histograms in memory by their Series.Labels. It has its own lock, so that
// requests are decoded while another is added. Assembler.mu is taken first.
type labelIndex struct {
	mu         sync.RWMutex
	histograms map[LabelsHash]*histogram
}

// Lookup returns the Series of the histogram whose last samples had the given Series.Labels, or nil.
// A decoder thus resolves each identity once. The result must not be modified. It remains valid for
// Add after the histogram has left memory, but must not be passed to another Assembler.
func (a *Assembler) Lookup(labels LabelsHash) *Series {
	a.index.mu.RLock()
	defer a.index.mu.RUnlock()
	if h := a.index.histograms[labels]; h != nil {
		return &h.Series
	}
	return nil
}

// set replaces the entry of h. A zero hash only removes it.
func (x *labelIndex) set(h *histogram, labels LabelsHash) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.histograms == nil {
		x.histograms = make(map[LabelsHash]*histogram)
	}
	delete(x.histograms, h.indexedLabels)
	h.indexedLabels = labels
	if labels != (LabelsHash{}) {
		x.histograms[labels] = h
	}
}

// findHistogram returns the histogram of s, or nil if it is not in memory.
func (a *Assembler) findHistogram(s *Series) *histogram {
	if h := s.histogram; h != nil && h.list != nil {
		return h
	}
	return a.histogramsByID[s.id()]
}
