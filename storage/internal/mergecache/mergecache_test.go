package mergecache

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

var span = window.Span{From: 10, To: 20}

func (c *Cache) put(txID int, metric uint32, s window.Span) {
	c.Put(txID, metric, Merge{Span: s, RowCount: 1}, window.Span{})
}

func (c *Cache) has(txID int, metric uint32, s window.Span) bool {
	return c.Get(txID, metric, s).RowCount > 0
}

func TestCache_ChangesRemoveOnlyTheirMerges(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Cache)
		isKept bool
	}{
		"first row":     {func(c *Cache) { c.InvalidateRow(2, 0, 10) }, false},
		"next row":      {func(c *Cache) { c.InvalidateRow(2, 0, 20) }, true},
		"other metric":  {func(c *Cache) { c.InvalidateRow(2, 1, 10) }, true},
		"expiry within": {func(c *Cache) { c.InvalidateBefore(2, 11) }, false},
		"expiry before": {func(c *Cache) { c.InvalidateBefore(2, 10) }, true},
	} {
		c := &Cache{limitBytes: 1 << 20}
		c.put(1, 0, span)
		test.change(c)
		c.put(1, 0, span) // from a reader that does not see the change

		if got := c.has(2, 0, span); got != test.isKept {
			t.Errorf("%s: the merge is kept: %v, want %v", name, got, test.isKept)
		}
	}
}

func TestCache_GetReturnsOnlyPrefixes(t *testing.T) {
	c := &Cache{limitBytes: 1 << 20}
	c.put(1, 0, span)

	for s, want := range map[window.Span]bool{{From: 10, To: 30}: true, {From: 10, To: 19}: false, {From: 9, To: 20}: false, {From: 11, To: 20}: false} {
		if got := c.has(1, 0, s); got != want {
			t.Errorf("Get(%v) finds the merge of %v: %v, want %v", s, span, got, want)
		}
	}
}

func TestCache_StaysWithinItsLimits(t *testing.T) {
	var c Cache
	c.SetLimit(2 * overheadBytes)
	c.put(1, 0, span)
	c.put(1, 1, span)
	c.put(1, 1, span)
	c.Get(1, 0, span)
	c.put(1, 2, span)
	c.Put(1, 3, Merge{Span: span, RowCount: 1, Sketch: make([]byte, 2*overheadBytes)}, window.Span{})

	for metric, want := range []bool{true, false, true, false} {
		if got := c.has(1, uint32(metric), span); got != want {
			t.Errorf("metric %d is cached: %v, want %v", metric, got, want)
		}
	}

	c.SetLimit(0)
	c.SetLimit(1 << 20)
	for i := range int64(2 * maxMergesPerMetric) {
		c.put(1, 0, window.Span{From: i, To: 100})
	}
	if got, want := c.SizeBytes(), int64(maxMergesPerMetric*overheadBytes); got != want {
		t.Errorf("SizeBytes with many spans of one metric = %d, want %d", got, want)
	}
}

func TestCache_HidesAMergeFromOlderReaders(t *testing.T) {
	c := &Cache{limitBytes: 1 << 20}
	c.InvalidateRow(2, 0, 10)
	c.put(2, 0, span)

	if before, after := c.has(1, 0, span), c.has(2, 0, span); before || !after {
		t.Errorf("readers from before and after the change find the merge: %v and %v, want false and true", before, after)
	}
}
