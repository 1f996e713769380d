package storage

import (
	"hash/maphash"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// NeededReports returns the reports that are worth a place in the log: those that the
// applied state does not already cover. A series that only reports needs one about every
// 40 s. Below ClusterFormat2 none is needed. It reuses list.
func (db *DB) NeededReports(list []SeriesReport) []SeriesReport {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.Format < ClusterFormat2 {
		return list[:0]
	}
	base := db.cluster.Tiers.Base()
	return slices.DeleteFunc(list, func(r SeriesReport) bool {
		m := db.names.metricNumbers[r.Metric]
		node, ok := db.names.nodeNumber(r.Node)
		if m == nil || !ok {
			// The first values of the series may be in the same request.
			return !r.Ended && db.unknownReports.isRepeat(r, base)
		}
		s := m.activity.find(node)
		switch {
		case s == nil || r.At < s.First:
			return false
		case r.Ended:
			return r.At < s.Last || r.At == s.Last && s.Signal == rows.SignalEnd
		}
		return r.At < liveTime(s.LiveSpan, base).To
	})
}

// maxUnknownReports bounds a reportThrottle, at about 35 bytes each. With more series than
// this, more of their reports enter the log.
const maxUnknownReports = 1 << 19

// reportThrottle thins out the reports of series whose metric or node has never had a value.
// The state does not record those, so it cannot tell that one is a repeat. The zero value is
// ready for concurrent use.
type reportThrottle struct {
	mu     sync.Mutex       // guards the fields below; taken after DB.mu
	seed   maphash.Seed     // valid if passed is not nil
	passed map[uint64]int64 // time of the last report that passed, by hash of the series
}

// isRepeat reports whether r closely follows a report that passed. A retry of that report
// passes again, since its first attempt may have failed.
func (t *reportThrottle) isRepeat(r SeriesReport, base window.Width) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.passed == nil || len(t.passed) >= maxUnknownReports {
		t.seed, t.passed = maphash.MakeSeed(), make(map[uint64]int64)
	}
	key := maphash.Comparable(t.seed, [2]string{r.Metric, r.Node})
	if last, ok := t.passed[key]; ok && last < r.At && r.At < last+int64(base)+reportCover {
		return true
	}
	t.passed[key] = r.At
	return false
}
