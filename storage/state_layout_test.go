package storage

import (
	"encoding/hex"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// These bytes exist in released files, and must not change without a new FormatVersion.
func TestLayout_IsPinned(t *testing.T) {
	f := func(name string, got []byte, want string) {
		t.Helper()
		if hex.EncodeToString(got) != want {
			t.Errorf("%s = %x, want %s", name, got, want)
		}
	}
	s := state{index: 300, term: 2, clockMs: 1000, ingestedValueCount: 5, metricCount: 1, nodeCount: 2, rolledUpUntil: []int64{0, -1}}
	f("state", s.append(nil), "ac02"+"02"+"d00f"+"05"+"01"+"02"+"02"+"00"+"01")
	s.rollupProgress, s.cutoffs, s.expiryClockMs, s.expirySuspendedAtMs = []rows.SeriesKey{{}, {Metric: 7, Node: 3}}, retentionCutoffs{[]int64{60, 0}, []int64{0, -600}}, 900, 1000
	f("state with tiers", s.append(nil), "ac02"+"02"+"d00f"+"05"+"01"+"02"+"02"+"00"+"01"+"0000"+"78"+"00"+"0703"+"00"+"af09"+"880e"+"d00f")
	s.peakClockMs, s.peakExpiryClockMs = 2000, 1500
	f("state with peaks", s.append(nil), "ac02"+"02"+"d00f"+"05"+"01"+"02"+"02"+"00"+"01"+"0000"+"78"+"00"+"0703"+"00"+"af09"+"880e"+"d00f"+"a01f"+"b817")
	s.pendingRemovals = []removal{{
		logIndex: 300, metric: 0, span: window.Span{From: -10, To: 50}, affectedRowsEnd: 20, currentTier: 1, rewrittenUntil: 60, nodeSet: rows.AppendNodeSet(nil, []uint32{1}),
		cutoffs:               retentionCutoffs{nodeRows: []int64{60, 0}},
		bucketsRewrittenEarly: []tierBucket{{1, 120}},
	}}
	f("state with a delete", s.append(nil), "ac02"+"02"+"d00f"+"05"+"01"+"02"+"02"+"00"+"01"+"0000"+"78"+"00"+"0703"+"00"+"af09"+"880e"+"d00f"+"a01f"+"b817"+
		"01"+"ac02"+"00"+"13"+"3c"+"28"+"01"+"78"+"020001"+"02"+"7800"+"01"+"01f001")
	withDelete := s.append(nil)
	s.pendingRemovals[0].isQuarantineOrRelease, s.pendingRemovals[0].destinationMetric, s.pendingRemovals[0].cutoffs = true, 0, retentionCutoffs{[]int64{60, 0}, []int64{0, -600}}
	s.quarantineRules = quarantineRuleList{{
		Quarantine: Quarantine{Deletion: Deletion{Metric: "m", Nodes: []string{"a*"}, Span: window.Span{From: -10, To: 50}}, Release: true, Reason: "why", By: "me"},
		Index:      300, AtMs: 1000, Ended: 301, EndedMs: 1500,
	}}
	f("state with a quarantine", s.append(nil)[len(withDelete):], "01"+"00"+"af09"+
		"01"+"016d"+"13"+"3c"+"01"+"02612a"+"01"+"03776879"+"026d65"+"ac02"+"d00f"+"ad02"+"b817")
	withRuling := s.append(nil)
	s.markCount = 300
	f("state with marks", s.append(nil)[len(withRuling):], "00"+"00"+"ac02") // neither coarse spans nor tokens
	if got, want := MarkHash([]byte("xy")), uint64(0x769a4e6d0003189c); got != want {
		t.Errorf("MarkHash = %#x, want %#x", got, want)
	}
	c := Cluster{ID: "ab", Precision: 7, Tiers: window.Tiers{{Width: 10, KeepNode: 60}, {Width: 60}}}
	f("cluster", c.append(nil), "026162"+"07"+"02"+"0a3c00"+"3c0000")
	conf := raftConfiguration{300, []byte("xy")}
	f("configuration", conf.append(nil), "ac02"+"7879")
}

func FuzzMeta(f *testing.F) {
	s := state{index: 300, rolledUpUntil: []int64{window.MinTime}}
	f.Add(s.append(nil))
	f.Add(testCluster().append(nil))
	count := rows.Counters{Count: 300, Buckets: 2, First: -10, Last: 10}
	f.Add(count.Append(nil))
	m := rows.MetricRow{Name: "m", Nodes: 2, Counters: count}
	f.Add(m.Append(nil))
	s.initTiers(1)
	f.Add(s.append(nil))
	s.peakClockMs, s.peakExpiryClockMs = 2000, 1500
	f.Add(s.append(nil))
	m.Ends = []rows.Ends{{Exists: true, First: -10, Last: 10}, {}}
	f.Add(m.Append(nil))
	m.LowResolutionSpans = []rows.LowResolutionSpan{{Span: window.Span{From: -600, To: 600}, Tier: 1}}
	f.Add(m.Append(nil))
	s.metricCount, s.nodeCount = 1, 2
	s.pendingRemovals = []removal{{span: window.Span{From: -10, To: 50}, nodeSet: rows.AppendNodeSet(nil, []uint32{1}), cutoffs: retentionCutoffs{nodeRows: []int64{60}},
		bucketsRewrittenEarly: []tierBucket{{0, 120}}}}
	f.Add(s.append(nil))
	s.pendingRemovals[0].isQuarantineOrRelease, s.pendingRemovals[0].cutoffs.fleetRows = true, []int64{60}
	f.Add(s.append(nil))
	s.pendingRemovals, s.peakClockMs = nil, 0
	s.quarantineRules = quarantineRuleList{{Quarantine: Quarantine{Deletion: Deletion{Metric: "m", Span: allTime}, Reason: "why"}, Index: 9}}
	f.Add(s.append(nil))
	s.coarseSpans = coarseSpanList{{"m", window.Hour, window.Span{From: -3600, To: 7200}}}
	f.Add(s.append(nil))
	s.quarantineRules = nil
	f.Add(s.append(nil))
	s.unfinishedRemovals = unfinishedRemovalList{sampleUnfinishedRemoval()}
	f.Add(s.append(nil))
	s.tokens = tokenList{{Name: "ci", Role: "write", Metrics: []string{"lat*"}, Secrets: []Secret{{ExpiresMs: 7}}}}
	f.Add(s.append(nil))
	s.coarseSpans = nil
	f.Add(s.append(nil))
	s.markCount = 300
	f.Add(s.append(nil))
	s.tokens = nil
	f.Add(s.append(nil))
	s.markCount, s.numTotalSets, s.numTotals = 0, 2, 300
	f.Add(s.append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		same := func(name string, again []byte, err error) {
			if err == nil && string(again) != string(b) {
				t.Errorf("%x is accepted as a %s and encodes to %x", b, name, again)
			}
		}
		s, err := parseState(b)
		if len(s.rolledUpUntil) > 0 { // TestState_BeforeInit covers the other case
			same("state", s.append(nil), err)
		}
		c, err := parseCluster(b)
		same("cluster", c.append(nil), err)
		conf, err := parseConfiguration(b)
		same("configuration", conf.append(nil), err)
		count, err := rows.ParseCounters(b)
		same("counters", count.Append(nil), err)
		m, err := rows.ParseMetricRow(b)
		same("metric", m.Append(nil), err)
		id, err := rows.ParseNodeRow(b)
		same("node", []byte(id), err)
	})
}
