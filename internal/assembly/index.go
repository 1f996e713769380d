package assembly

import "sync"

// labelIndex finds the histograms in memory by their Series.Labels. It has its own lock, so that
// requests are decoded while another is added. Assembler.mu is taken first.
type labelIndex struct {
	mu         sync.RWMutex
	histograms map[string]*histogram
}

// Lookup returns the Series of the histogram whose last samples had the given Series.Labels, or nil.
// A decoder thus resolves each identity once. The result must not be modified. It remains valid for
// Add after the histogram has left memory.
func (a *Assembler) Lookup(labels []byte) *Series {
	a.index.mu.RLock()
	defer a.index.mu.RUnlock()
	if h := a.index.histograms[string(labels)]; h != nil {
		return &h.Series
	}
	return nil
}

// set replaces the entry of h. Empty labels only remove it.
func (x *labelIndex) set(h *histogram, labels string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.histograms == nil {
		x.histograms = make(map[string]*histogram)
	}
	delete(x.histograms, h.indexedLabels)
	if h.indexedLabels = labels; labels != "" {
		x.histograms[labels] = h
	}
}

func (x *labelIndex) reset() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.histograms = nil
}

// findHistogram returns the histogram of s, or nil if it is not in memory.
func (a *Assembler) findHistogram(s *Series) *histogram {
	if h := s.histogram; h != nil && h.list != nil {
		return h
	}
	return a.histogramsByID[s.id()]
}
