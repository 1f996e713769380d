package storage

import (
	"strings"
	"testing"
)

// A token that passes Check is stored, and must be readable at the next start.
func TestToken_CheckBoundsItsFields(t *testing.T) {
	f := func(desc string, token Token, wantValid bool) {
		t.Helper()
		token.Name = "name"
		if err := token.Check(); (err == nil) != wantValid {
			t.Errorf("Check of a token with %s = %v, want valid: %v", desc, err, wantValid)
		}
	}

	f("the longest role", Token{Role: strings.Repeat("r", maxRoleBytes)}, true)
	f("a longer role", Token{Role: strings.Repeat("r", maxRoleBytes+1)}, false)
	f("no role", Token{}, false)
	f("the most secrets", Token{Role: "read", Secrets: make([]Secret, MaxSecrets)}, true)
	f("more secrets", Token{Role: "read", Secrets: make([]Secret, MaxSecrets+1)}, false)
	f("a pattern", Token{Role: "read", Metrics: []string{"web*"}}, true)
	f("an invalid pattern", Token{Role: "read", Metrics: []string{"web["}}, false)
}
