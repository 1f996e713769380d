package storage

import (
	"crypto/sha256"
	"encoding/hex"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func TestState_OmitsOnlyTrailingUnusedSections(t *testing.T) {
	d := Deletion{Metric: "m", Span: allTime}
	uses := []func(*state){
		func(s *state) { s.peakClockMs = 1 },
		func(s *state) {
			s.pendingRemovals = []removal{{cutoffs: retentionCutoffs{nodeRows: []int64{0}}}}
		},
		func(s *state) { s.quarantineRules = quarantineRuleList{{Quarantine: Quarantine{Deletion: d}}} },
		func(s *state) { s.coarseSpans = coarseSpanList{{Width: 60, Span: spanOf(0, 60)}} },
		func(s *state) { s.tokens = tokenList{{Name: "ci", Role: "write"}} },
		func(s *state) { s.markCount = 1 },
		func(s *state) { s.livenessEnabledAt = 1 },
		func(s *state) { s.numTotalSets = 1 },
		func(s *state) { s.gapRowCount = 1 },
		func(s *state) { s.oldDeletes = oldDeleteList{d} },
	}
	all := sha256.New()
	for mask := range uint64(1) << len(uses) {
		s := state{metricCount: 1}
		s.initTiers(1)
		for i := range rows.SetBits(mask) {
			uses[i](&s)
		}
		b := s.append(nil)
		all.Write(b)
		if got, err := parseState(b); err != nil || !reflect.DeepEqual(got, s) {
			t.Fatalf("parseState(%x) = %+v, %v, want %+v", b, got, err, s)
		}
		for range 14 {
			b = append(b, 0)
			if _, err := parseState(b); err == nil {
				t.Fatalf("parseState(%x) accepts trailing zeros", b)
			}
		}
	}
	if got, want := hex.EncodeToString(all.Sum(nil)[:8]), "e66beb69446f4350"; got != want {
		t.Errorf("hash of all encodings = %s, want %s", got, want)
	}
}
