package storage

import (
	"bytes"
	"strings"
	"testing"
)

func TestParseState_RejectsInconsistentSections(t *testing.T) {
	encode := func(s state) []byte {
		s.initTiers(1)
		return s.append(nil)
	}
	withTokens := func(names ...string) []byte {
		var s state
		for _, name := range names {
			s.tokens = append(s.tokens, Token{Name: name, Role: "read", Secrets: []Secret{{}}})
		}
		return encode(s)
	}

	for name, c := range map[string]struct {
		record  []byte
		wantErr string
	}{
		"sorted tokens":       {withTokens("a", "b", "c"), ""},
		"unsorted tokens":     {withTokens("a", "c", "b"), "tokens are not sorted by name"},
		"repeated token":      {withTokens("a", "a"), "tokens are not sorted by name"},
		"invalid token":       {withTokens("a", ""), "token: "},
		"totals in a set":     {encode(state{numTotalSets: 1, numTotals: 2}), ""},
		"totals without sets": {encode(state{numTotals: 2}), "total sets: section is present but empty"},
		"empty last section":  {append(withTokens("a"), 0), "marks: section is present but empty"},
	} {
		s, err := parseState(c.record)
		switch {
		case c.wantErr == "" && (err != nil || !bytes.Equal(s.append(nil), c.record)):
			t.Errorf("%s: parseState = %x, %v, want %x", name, s.append(nil), err, c.record)
		case c.wantErr != "" && (err == nil || !strings.Contains(err.Error(), c.wantErr)):
			t.Errorf("%s: parseState = %v, want an error with %q", name, err, c.wantErr)
		}
	}
}
