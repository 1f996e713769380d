package promapi

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
)

// A read does not declare the memory of this cache.
func TestResultWriter_CachesOnlyShortLabels(t *testing.T) {
	w := resultWriter{Writer: bufio.NewWriter(io.Discard), labelTexts: make(map[labels.Label]string)}
	w.beginSeries(labels.FromStrings("job", "pay", "long", strings.Repeat("x", maxCachedTextBytes)), "value")

	if got := w.labelTexts[labels.Label{Name: "job", Value: "pay"}]; got != `"job":"pay"` || len(w.labelTexts) != 1 {
		t.Errorf("the cache has %d texts, and %s for the job; want only that of the job", len(w.labelTexts), got)
	}
}
